// Reads keys through etcd's JSON API with the viewer's own token or certificate, so the member checks the
// permissions as for any client. Keys and values are byte strings (bytes.js); a range is { from, to }, without `to`.

import { fetchWithRetries, onSignIn, onSignOut, session, signOut } from "./api.js";
import { END } from "./bytes.js";

const base = location.pathname.replace(/debug\/actors$/, "v3/page/");  // see json_routes.py
const TIMEOUT_MS = 15000;
export const CODES = { permissionDenied: 7, outOfRange: 11, unavailable: 14, unauthenticated: 16 };
const EVERYTHING = [{ from: "", to: END }];
let login = null, token = "";

onSignIn(given => { login = given; token = given.token; });
onSignOut(() => { login = null; token = ""; });

async function failure(answer) {
  const text = await answer.text();
  if (answer.status === 404) return new Error("This URL does not serve the JSON API. Open the page on a client URL of a member that runs with --enable-grpc-gateway");
  const found = text.startsWith("{") ? JSON.parse(text) : { message: text || answer.statusText };
  return Object.assign(new Error((found.error ?? found).message), { code: found.code });
}

// Posts one or more requests, and returns the HTTP response.
async function post(path, requests, signal, authorization = token) {
  const answer = await fetchWithRetries(base + path, {
    method: "POST", body: requests.map(one => JSON.stringify(one)).join("\n"), headers: { "Trouped-Page": "1", ...authorization && { Authorization: authorization } },
    signal: AbortSignal.any([signal, AbortSignal.timeout(TIMEOUT_MS)]),
  });
  if (!answer.ok) throw await failure(answer);
  return answer;
}

async function renewToken(signal) {
  try {
    token = (await (await post("auth/authenticate", [{ name: login.name, password: login.password }], signal, "")).json()).token;
  } catch (error) {
    if (error.message.includes("authentication failed")) signOut("These credentials are no longer accepted.");
    if (!error.message.includes("authentication is not enabled")) throw error;
    token = "";
  }
}

// A token expires, and may be revoked by a change of users or roles. A password gets a new one.
async function call(path, request, signal) {
  const attempt = async () => (await post(path, [request], signal)).json();
  if (login && !login.byCertificate && !token) await renewToken(signal);
  try {
    return await attempt();
  } catch (error) {
    if (error.code !== CODES.unauthenticated && !error.message.includes("revision of auth store is old")) throw error;
    if (!login || login.byCertificate) throw error;
    if (login.token) { signOut("This token is no longer accepted."); throw error; }
    await renewToken(signal);
    return attempt();
  }
}

const pair = ({ key, value = "", create_revision, mod_revision, version, lease }) =>
  ({ key: atob(key), value: atob(value), created: Number(create_revision), modified: Number(mod_revision), version: Number(version), lease });

// Reads a range, or one key if there is no `to`. `options` are fields of etcd's RangeRequest.
export async function read({ from, to }, options, signal) {
  const ends = { key: btoa(from || "\0"), range_end: to && btoa(to === END ? "\0" : to) };
  const { header, kvs = [], count = 0, more = false } = await call("kv/range", { ...ends, ...options }, signal);
  return { pairs: kvs.map(pair), count: Number(count), more, revision: options.revision || Number(header.revision) };
}

export async function leaseOf(id, signal) {
  const { TTL = 0, grantedTTL = 0 } = await call("lease/timetolive", { ID: id }, signal);
  return { left: Number(TTL), granted: Number(grantedTTL) };
}

// Returns the ranges that the viewer may read, in order and without overlaps. The member refuses a
// whole request if it covers any other key. Without the user's name, the roles are unknown.
export async function readableRanges(signal) {
  if (!session.keysOnly) return EVERYTHING;
  const user = await call("auth/user/get", { name: login.name }, signal).catch(error => { if (!login?.token || !error.code) throw error; });
  if (!user) return EVERYTHING;
  const roles = await Promise.all((user.roles ?? []).map(role => call("auth/role/get", { role }, signal)));
  const granted = roles.flatMap(role => role.perm ?? []).filter(one => one.permType !== "WRITE").map(({ key = "", range_end = "" }) => {
    const from = atob(key), to = atob(range_end);
    return { from, to: to === "\0" ? END : to || from + "\0" };
  });
  const merged = [];
  for (const range of granted.sort((a, b) => a.from < b.from ? -1 : 1)) {
    const last = merged.at(-1);
    if (!last || last.to < range.from) merged.push(range);
    else if (last.to < range.to) last.to = range.to;
  }
  return merged;
}

async function* lines(body) {
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  try {
    for (let rest = "", chunk; !(chunk = await reader.read()).done;) {
      const complete = (rest + chunk.value).split("\n");
      rest = complete.pop();
      yield* complete;
    }
  } finally { await reader.cancel(); }
}

// Returns the revisions at which a key was deleted, oldest first, and whether some history is
// compacted. Only a watch reports deletions. Its progress response marks the end of the history.
export async function deletionsOf(key, signal, oldest = 1) {
  const create_request = { key: btoa(key), start_revision: oldest, filters: ["NOPUT"] }, revisions = [];
  const answer = await post("watch", [{ create_request }, { progress_request: {} }], signal);
  for await (const line of lines(answer.body)) {
    const { result, error } = JSON.parse(line);
    if (result?.compact_revision) return deletionsOf(key, signal, Number(result.compact_revision));
    if (error || result.canceled) throw new Error(error?.message ?? result.cancel_reason ?? "the watch was cancelled");
    for (const event of result.events ?? []) revisions.push(Number(event.kv.mod_revision));
    if (result.watch_id === "-1") return { revisions, isCompacted: oldest > 1 };
  }
  throw new Error("the member closed the connection");
}

// Describes the error of any function above to the viewer.
export function explain(error) {
  if (["TimeoutError", "AbortError"].includes(error.name)) return `The member did not answer within ${TIMEOUT_MS / 1000} s.`;
  return error.code === CODES.permissionDenied ? "Permission denied: your roles do not allow this read." : `${error.message}.`;
}
