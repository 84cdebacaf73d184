// Requests to the member's debug routes: credentials, timeouts, polling and event streams.

const base = location.pathname + "/";

// A timeout may mean a stuck gateway. Abort the request: a new connection reaches a healthy gateway.
export const TIMEOUT_MAX_MS = 5000;
const TIMEOUT_MS = 1200, STREAM_IDLE_MS = 1500, READ_TRIES = 4, timedOut = new Error("request timed out");
// Credentials live only in memory: reloading the page signs out.
let credentials = {};
// A user without the root role may not use the debug routes, and gets only the key browser (`keysOnly`).
export const session = { locked: false, keysOnly: false, failing: 0, certificateUser: "" };

const signOutListeners = [], signInListeners = [];
// Signing out empties the elements marked data-private. A listener removes any other data.
export const onSignOut = listener => signOutListeners.push(listener);
export const onSignIn = listener => signInListeners.push(listener);
export function signOut(reason) {
  credentials = {}; session.locked = true; session.keysOnly = false;
  for (const node of document.querySelectorAll("[data-private]")) node.replaceChildren();
  for (const listener of signOutListeners) listener(reason);
}
export function signIn(headers, login, keysOnly) {
  credentials = headers; session.locked = false; session.keysOnly = keysOnly;
  for (const listener of signInListeners) listener(login);
}

// A `fetch` for requests that are safe to repeat. The debug routes close their connection after a response,
// and Chromium then fails any request that it has just assigned to that HTTP/2 connection.
export async function fetchWithRetries(url, options, tries = READ_TRIES) {
  try {
    return await fetch(url, options);
  } catch (error) {
    if (tries === 1 || options.signal.aborted) throw error;
    return fetchWithRetries(url, options, tries - 1);
  }
}

// If the body is cut off, this throws, so that the request is repeated. A proxy's refusal is not JSON.
async function refusedUser(answer) {
  const text = await answer.clone().text();
  return text.startsWith("{") && JSON.parse(text).user || "";
}

async function request(path, { headers, ...options }) {
  const used = credentials, send = options.method === "POST" ? fetch : fetchWithRetries;
  const answer = await send(base + path, { cache: "no-store", ...options, headers: { ...used, ...headers } });
  const refused = answer.status === 401 || (answer.status === 403 && !/^(faults|demo|key\.json)/.test(path));
  if (refused && !used.Authorization && !headers?.Authorization) session.certificateUser = await refusedUser(answer);
  if (refused && used === credentials && !session.locked) {
    const signedIn = Object.keys(used).length > 0;
    signOut(signedIn ? "These credentials are no longer accepted." : "");
  }
  return answer;
}
// Integers beyond 2^53, such as IDs, would be rounded as numbers, so they are kept as text.
const exactly = (_, value, context) => Number.isInteger(value) && !Number.isSafeInteger(value) && context ? context.source : value;
export const parseJson = text => JSON.parse(text, /\d{16}/.test(text) ? exactly : undefined);
export const fetchJson = async (path, options, milliseconds) => {
  const controller = new AbortController(), timer = setTimeout(() => controller.abort(), milliseconds);
  try {
    const answer = await request(path, { signal: controller.signal, ...options });
    const text = await answer.text();
    // The port itself refuses a foreign Origin or Host, in plain text that names the remedy.
    if ([403, 421].includes(answer.status) && !text.startsWith("{")) throw new Error(text);
    const found = await Promise.resolve(text).then(parseJson).catch(error => { if (answer.ok) throw error; return {}; });
    if (!answer.ok) throw Object.assign(new Error(found.error || answer.statusText), { status: answer.status });
    if ((session.locked || session.keysOnly) && !options.headers?.Authorization) throw new Error("signed out");
    return found;
  } catch (error) {
    throw controller.signal.aborted ? timedOut : error;
  } finally { clearTimeout(timer); }
};
const timeout = () => Math.min(TIMEOUT_MAX_MS, TIMEOUT_MS * 2 ** Math.max(0, session.failing - 1));
export const ask = (path, milliseconds = timeout()) => fetchJson(path, {}, milliseconds);
export const sleep = milliseconds => new Promise(done => setTimeout(done, milliseconds));

// Server-sent events, read with fetch because an EventSource cannot send credentials.
async function readEvents(body, listeners, resetIdleTimer) {
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = "", chunk; !(chunk = await reader.read()).done;) {
    resetIdleTimer();
    const blocks = (rest + chunk.value).split("\n\n");
    rest = blocks.pop();
    for (const block of blocks) {
      const fields = Object.fromEntries(block.split("\n").map(line => line.split(/: (.*)/s, 2)));
      if (fields.data) listeners[fields.event || "message"]?.({ data: fields.data, lastEventId: fields.id });
    }
  }
}
export function subscribe(path, listeners) {
  let attempt, timer;
  const { CONNECTING, OPEN, CLOSED } = EventSource;
  const stream = { readyState: CONNECTING, close() { stream.readyState = CLOSED; attempt.abort(); } };
  const resetIdleTimer = () => { clearTimeout(timer); timer = setTimeout(() => attempt.abort(), STREAM_IDLE_MS); };
  const connect = async () => {
    const answer = await request(path, { signal: attempt.signal });
    if (!answer.ok) { stream.readyState = CLOSED; listeners.error?.(); return; }
    if (stream.readyState !== CLOSED) stream.readyState = OPEN;
    await readEvents(answer.body, listeners, resetIdleTimer);
  };
  (async () => {
    while (stream.readyState !== CLOSED) {
      attempt = new AbortController(); resetIdleTimer();
      await connect().catch(error => console.debug(`stream ${path}: ${error}`));
      clearTimeout(timer);
      if (stream.readyState === CLOSED) return;
      stream.readyState = CONNECTING;
      if (!attempt.signal.aborted) await sleep(1000);
    }
  })();
  return stream;
}

// Runs `work` repeatedly, but only while the page is visible and may use the debug routes.
export async function every(milliseconds, work) {
  for (;;) {
    const failed = document.hidden || session.locked || session.keysOnly ? null : await work().catch(error => error);
    if (failed !== timedOut) await sleep(milliseconds);
  }
}
