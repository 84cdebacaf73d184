// The tables of one member's actors, edges, peer links, events, slow requests and crashes, and the detail panel.

import { TIMEOUT_MAX_MS, ask, every, fetchJson, follow, onSignIn, onSignOut, session } from "./api.js";
import { $, grid, make } from "./dom.js";
import { bytes, clock, counted, duration, when } from "./units.js";

const HISTORY = 60, EVENTS = 60, TAPPED = 300, VIEWS = ["state", "peek", "recorder", "tap"];
const past = new Map();
let chosen = "", open = "", view = "state";

function spark(values, kind) {
  const ns = "http://www.w3.org/2000/svg", svg = document.createElementNS(ns, "svg");
  svg.setAttribute("class", "spark " + kind); svg.setAttribute("viewBox", "0 0 96 22"); svg.setAttribute("preserveAspectRatio", "none");
  svg.setAttribute("role", "img");
  const most = Math.max(...values, 1), last = values[values.length - 1] || 0;
  svg.setAttribute("aria-label", `${kind}, now ${kind === "wait" ? duration(last) || "none" : last}, maximum ${
    kind === "wait" ? duration(most) : most} in the last minute`);
  const points = values.map((v, i) => [96 - (values.length - 1 - i) * 96 / (HISTORY - 1), 20 - 18 * v / most]);
  const path = points.map(([x, y], i) => (i ? "L" : "M") + x.toFixed(1) + " " + y.toFixed(1)).join("");
  svg.append(make("title", svg.getAttribute("aria-label")));
  for (const [name, d] of [["base", "M0 21L96 21"], ["area", `${path}L96 21L${points[0][0].toFixed(1)} 21Z`], ["line", path]]) {
    const one = document.createElementNS(ns, "path");
    one.setAttribute("class", name); one.setAttribute("d", d); svg.append(one);
  }
  return svg;
}

function remember(row) {
  const kept = past.get(row.name) || { depth: [], wait: [] };
  kept.depth.push(row.mailbox_depth); kept.wait.push(row.wait_p99_ns || 0);
  for (const list of [kept.depth, kept.wait]) while (list.length > HISTORY) list.shift();
  past.set(row.name, kept);
  return kept;
}

function restartsTooltip(child) {
  if (typeof child.used !== "number") return "";  // only the supervisor knows the count and the limit
  const limit = child.unlimited ? "no limit" : `limit ${child.allowed}`;
  return `${counted(child.used, "restart")} in the last ${child.period} s (${limit})${child.last_exit ? `. Last exit: ${child.last_exit}` : ""}`;
}

function showActors(top, tree) {
  $("version").textContent = `trouped ${top.version}`;
  $("member").textContent = top.member; document.title = `Actors of ${top.member}`;
  const children = new Map((tree ? tree.children : []).map(child => [child.name, child]));
  const focused = document.activeElement?.dataset.actor;
  if (!chosen && top.actors.length) chosen = top.actors[0].name;
  $("rows").replaceChildren(...top.actors.map(row => {
    const kept = remember(row), child = children.get(row.name) || {}, line = make("tr");
    if (row.name === chosen) line.className = "chosen";
    const name = make("button", row.name, { "data-actor": row.name, "aria-expanded": row.name === open,
      title: child.reason || "" });
    name.onclick = () => { chosen = row.name; openDetail(open === row.name ? "" : row.name); };
    const cell = (content, className = "", label = "") => {
      const made = make("td"); made.className = className; if (label) made.dataset.label = label;
      made.append(content instanceof Node ? content : String(content)); line.append(made);
      return made;
    };
    const trend = (kind, now, label) => {
      const both = make("div"); both.append(spark(kept[kind], kind), make("b", now)); cell(both, "trend " + kind, label);
    };
    cell(name);
    cell(make("span", row.state, { class: "state " + row.state }));
    cell(row.pid || "–", "n", "pid");
    cell(row.restarts, child.used ? "n backoff" : "n", "restarts").title = restartsTooltip(child);
    trend("depth", row.mailbox_depth, "depth");
    cell(Math.round(row.handled_per_second), "n", "in/s"); cell(Math.round(row.sent_per_second), "n more", "out/s");
    trend("wait", duration(row.wait_p99_ns) || "–", "wait");
    cell(duration(row.work_p99_ns) || "–", "n", "work");
    cell(Math.round(row.busy * 100) + " %", "n more", "busy"); cell(Math.round(row.cpu * 100) + " %", "n", "cpu");
    cell(row.pss_bytes < 0 ? "–" : (row.pss_bytes / 2 ** 20).toFixed(1), "n", "PSS MiB");
    cell(row.doing ? `${row.doing} ${duration(Math.round(row.doing_seconds * 1e9))}` : "", "", row.doing ? "handling" : "");
    return line;
  }));
  if (focused) document.querySelector(`[data-actor="${focused}"]`)?.focus({ preventScroll: true });
}

function showEdges(rows) {
  const most = Math.max(1, ...rows.map(row => row.per_second));
  const kept = rows.filter(row => row.per_second || row.depth || row.dropped || row.lost)
    .sort((a, b) => b.per_second - a.per_second || b.sent - a.sent);
  const quiet = make("tr"), words = counted(rows.length - kept.length, "idle edge");
  quiet.append(make("td", words, { colspan: 7, class: "soft" }));
  $("edges").replaceChildren(...kept.map(row => {
    const line = make("tr"), rate = make("td", "", { class: "more" }), bar = make("span", "", { class: "bar" });
    bar.style.width = 6 * row.per_second / most + "rem"; rate.append(bar);
    const named = end => row.peer && end !== "raft-node" ? row.peer : end;
    line.append(make("td", `${named(row.sender)} → ${named(row.receiver)}`), make("td", row.per_second ? row.per_second.toFixed(1) : "–", { class: "n" }), rate);
    line.append(make("td", row.batch_mean === null ? "–" : row.batch_mean.toFixed(1), { class: "n more" }));
    for (const value of [row.depth, row.dropped, row.lost]) line.append(make("td", value, { class: "n" }));
    return line;
  }), quiet);
}

function showPeers(rows) {
  $("links").hidden = !rows.length;
  $("peers").replaceChildren(...rows.map(row => {
    const line = make("tr"), state = make("td");
    state.append(make("span", row.state, { class: "state " + (row.state === "active" ? "running" : "failed") }));
    line.append(make("td", row.name || row.id, { title: row.id }), state, make("td", duration(row.round_trip_ns) || "–", { class: "n" }));
    for (const rate of [row.sent_bytes_per_second, row.received_bytes_per_second]) line.append(make("td", bytes(rate), { class: "n" }));
    for (const count of [row.dropped, row.failures, row.disconnected]) line.append(make("td", count, { class: "n more" }));
    return line;
  }));
}

function showEvents(events) {
  $("events").replaceChildren(...events.slice(-EVENTS).reverse().map(event => {
    const { ts, event: what, actor, ...rest } = event, item = make("li");
    const more = Object.entries(rest).filter(([, v]) => v !== "").map(([k, v]) => ["reason", "decision"].includes(k) ? v : `${k} ${v}`).join(", ");
    item.append(make("time", when(ts)), make("b", `${actor} ${what}`), make("span", more ? " · " + more : "", { class: "soft" }));
    return item;
  }));
}

function showSlow(found) {
  $("slow").replaceChildren(...found.slowest.slice(0, 6).map(one => {
    const box = make("div", null, { class: "waterfall" }), bar = make("div");
    const verdict = make("p", one.verdict), many = one.requests > 1 ? `, ${one.requests} requests in one batch` : "";
    verdict.append(make("span", ` · ${when(one.ts)}, ${one.gateway}${many}`, { class: "soft" }));
    box.append(verdict, bar);
    for (const span of one.spans) {
      const part = make("i", "", { title: `${span.actor} ${span.what}: ${duration(span.length_ns)}` });
      part.className = span.what === "in the mailbox" ? "box" : "work";
      part.style.width = 100 * span.length_ns / Math.max(1, one.total_ns) + "%"; bar.append(part);
    }
    return box;
  }), ...(found.slowest.length ? [] : [make("p", "none", { class: "soft" })]));
}

function showCrashes(rows) {
  $("crashes").replaceChildren(...(rows.length ? rows.slice().reverse().map(row => {
    const item = make("li");
    item.append(make("time", when(Date.parse(row.time) / 1000)), make("b", `${row.actor} ${row.incarnation}`),
      ` ${row.reason}${row.doing ? " in " + row.doing : ""} · ${row.decision}`);
    return item;
  }) : [make("li", "none", { class: "soft" })]));
}

const recorderTable = rows => grid(["time", "", "peer", "type", "items.", "wait.", "work.", "seq.", "bytes."],
  rows.slice(-80).reverse().map(row => [clock(row.ts, true), { in: "◀", out: "▶" }[row.direction] || "", row.peer, row.type,
    row.direction === "local" ? "" : row.items, duration(row.wait_ns), row.unfinished ? "unfinished" : duration(row.work_ns),
    ...row.direction === "local" ? ["", ""] : [row.sequence, row.bytes]]));

// Flattens nested maps and lists into dotted names, like cli/render/state.py.
function flat(value, prefix = "") {
  if (value === null || typeof value !== "object")
    return [[prefix, { true: "yes", false: "no", null: "–", "": "–" }[value] ?? String(value)]];
  const pairs = Array.isArray(value) ? value.map((one, i) => [one?.name || one?.id || i, one]) : Object.entries(value);
  return pairs.flatMap(([key, one]) => flat(one, prefix ? `${prefix}.${key}` : String(key)));
}
function summary(value) {
  const list = make("dl");
  for (const [name, text] of flat(value)) {
    const line = make("div"), named = make("dt");
    named.append(...name.split(/(?<=\.)/).flatMap(part => [part, make("wbr")]));
    line.append(named, make("dd", text)); list.append(line);
  }
  return list;
}
const SILENT = "is not responding: it is frozen, dead or still starting";
const titled = (title, content) => [make("h3", title), content];
function peeked(found) {
  const { actor, waiting, messages, queued, stats } = found, heads = ["from", "type", "items.", "age.", "seq.", "bytes."];
  const senders = Object.entries(waiting).map(([name, count]) => `${count} from ${name}`).join(", ");
  const doing = actor.doing ? `handling ${actor.doing} for ${duration(Math.round(actor.doing_seconds * 1e9))}` : "idle";
  const cells = (one, ms) => [one.sender, one.type, one.items, duration(Math.round(ms * 1e6)), one.sequence, one.bytes];
  return [make("p", `${actor.state}, ${doing}. In the mailbox: ${senders || "nothing"}.`),
    ...messages.length ? titled("Queued messages, as recorded by their senders", grid(heads, messages.map(one => cells(one, one.age_seconds * 1e3)))) : [],
    ...queued?.queued?.length ? titled("Received but not yet handled", grid(heads, queued.queued.map(one => cells(one, one.age_ms)))) : [],
    ...stats ? titled("State reported by the actor", summary(stats)) : [make("p", `The actor ${SILENT}.`, { class: "soft" })]];
}

const happened = new Map();
let listening = null;
function listen() {
  let due = 0;
  listening = follow("events?stream", { message: message => {
    happened.set(message.lastEventId, JSON.parse(message.data));
    for (const id of happened.keys()) { if (happened.size <= EVENTS) break; happened.delete(id); }
    due ||= setTimeout(() => { due = 0; showEvents([...happened.values()]); }, 50);
  } });
}

let tap = null;
function endTap() { if (tap) tap.close(); tap = null; }
function startTap(actor) {
  endTap();
  const lines = [], shown = make("pre", "no messages yet", { "aria-live": "off" });
  let missed = 0, due = 0;
  const show = () => {
    due = 0;
    shown.textContent = (missed ? `${missed} messages were skipped because the tap fell behind\n` : "") + lines.slice().reverse().join("\n");
  };
  tap = follow(`tap/${encodeURIComponent(actor)}?stream`, {
    message: message => {
      lines.push(tapLine(JSON.parse(message.data)));
      if (lines.length > TAPPED) lines.splice(0, lines.length - TAPPED);
      due ||= setTimeout(show, 200);
    },
    missed: message => { missed = JSON.parse(message.data).messages; due ||= setTimeout(show, 200); },
    failed: message => { endTap(); shown.textContent = JSON.parse(message.data).error; },
    error: () => { if (tap && tap.readyState === EventSource.CLOSED) shown.textContent = "the tap was refused; too many may be open"; },
  });
  $("inside").replaceChildren(shown);
}
const tapLine = one => `${clock(one.ts, true)} ${one.direction === "in" ? "◀" : "▶"} ${one.peer.padEnd(11)}  ${one.type} #${
  one.sequence}  ${counted(one.items, "item")}, ${counted(one.bytes, "byte")}  ${JSON.stringify(one.fields)}`;

let faults = { enabled: false, verbs: [] };
const carried = new URLSearchParams(location.hash.slice(1)).get("key");
if (carried) {
  sessionStorage.setItem("key", carried);
  history.replaceState(null, "", location.pathname + location.search);
}
$("key").value = sessionStorage.getItem("key") || "";
$("key").onchange = () => sessionStorage.setItem("key", $("key").value);

async function inject(verb) {
  const target = verb === "heal" ? "" : open, body = { verb, target, for: Number($("seconds").value) };
  if (verb === "slow") body.p99_ms = 200;
  $("outcome").className = ""; $("outcome").textContent = `${verb} ${target} …`;
  try {
    const headers = { "Fault-Key": $("key").value };
    const found = await fetchJson("faults", { method: "POST", body: JSON.stringify(body), headers }, TIMEOUT_MAX_MS);
    $("outcome").textContent = `${verb} ${target}: done${verb === "heal" || !found.for ? "" : `, for ${found.for} s`}`;
  } catch (error) { $("outcome").className = "bad"; $("outcome").textContent = `${verb} ${target}: ${error.message}`; }
}

async function offerFaults() {
  faults = await ask("faults");
  $("faults").hidden = $("faultkeys").hidden = !faults.enabled;
  $("verbs").replaceChildren(...[...faults.verbs, "heal"].map(verb => {
    const button = make("button", verb, { "data-verb": verb, title: verb === "slow"
      ? "delay one message in 50 by 200 ms" : verb === "heal" ? "clear all faults on this member" : "" });
    if (verb === "heal") button.className = "heal";
    button.onclick = () => inject(verb);
    return button;
  }));
}

async function showInside() {
  if (!open || view === "tap") return;
  const actor = open, asked = view;
  const found = await ask(`${asked}/${actor}.json`, TIMEOUT_MAX_MS).catch(error => ({ error: error.message }));
  const marked = getSelection();
  if (actor !== open || asked !== view || (!marked.isCollapsed && $("inside").contains(marked.anchorNode))) return;
  let content;
  if (found.error) content = [make("p", found.error, { class: "soft" })];
  else if (asked === "recorder") content = [found.length ? recorderTable(found) : make("p", "no messages are recorded", { class: "soft" })];
  else if (asked === "peek") content = peeked(found);
  else content = [found.answers ? summary(found.state) : make("p", `${actor} ${SILENT}`, { class: "soft" })];
  $("inside").replaceChildren(...content);
}

function openDetail(actor) {
  const opened = actor && !open, tabbed = document.activeElement?.getAttribute("role") === "tab";
  open = actor; $("detail").hidden = !actor; $("h-detail").textContent = actor;
  $("tabs").replaceChildren(...(actor ? VIEWS : []).map((name, i) => {
    const tab = make("button", name, { role: "tab", "aria-selected": name === view, title: `key ${i + 1}` });
    tab.onclick = () => { view = name; openDetail(open); };
    return tab;
  }));
  $("inside").replaceChildren(make("p", "…", { class: "soft" }));
  for (const button of document.querySelectorAll("[data-actor]"))
    button.setAttribute("aria-expanded", button.dataset.actor === actor);
  if (tabbed) document.querySelector("[aria-selected=true]")?.focus();
  if (opened && $("detail").getBoundingClientRect().top > innerHeight - 150) $("detail").scrollIntoView();
  endTap();
  if (open && view === "tap") startTap(open);
  showInside();
}
$("close").onclick = () => { openDetail(""); choose(0); };

function choose(step) {
  const names = [...document.querySelectorAll("[data-actor]")].map(button => button.dataset.actor);
  if (!names.length) return;
  chosen = names[(names.indexOf(chosen) + step + names.length) % names.length];
  for (const button of document.querySelectorAll("[data-actor]")) {
    button.closest("tr").classList.toggle("chosen", button.dataset.actor === chosen);
    if (button.dataset.actor === chosen) button.focus();
  }
}

addEventListener("keydown", event => {
  if (session.locked || event.ctrlKey || event.metaKey || event.altKey) return;
  const at = document.activeElement, scrolls = at && at.matches("[tabindex]");
  if (at && at.matches("input") && event.key !== "Escape") return;
  if (event.key === "j" || (event.key === "ArrowDown" && !scrolls)) { choose(1); event.preventDefault(); }
  else if (event.key === "k" || (event.key === "ArrowUp" && !scrolls)) { choose(-1); event.preventDefault(); }
  else if (at?.getAttribute("role") === "tab" && ["ArrowLeft", "ArrowRight"].includes(event.key)) {
    view = VIEWS[(VIEWS.indexOf(view) + (event.key === "ArrowLeft" ? VIEWS.length - 1 : 1)) % VIEWS.length]; openDetail(open);
  } else if (event.key === "Escape") { openDetail(""); choose(0); }
  else if (event.key === "Enter" && (!at || at === document.body)) openDetail(chosen);
  else if (event.key === "f" && open && faults.enabled) { document.querySelector("[data-verb]").focus(); event.preventDefault(); }
  else if (open && VIEWS[event.key - 1]) { view = VIEWS[event.key - 1]; openDetail(open); }
});

every(900, async () => {
  try {
    const [top, tree] = await Promise.all([ask("top.json"), ask("tree.json").catch(() => null)]);
    if (session.locked) return;
    showActors(top, tree); session.failing = 0;
    $("status").className = tree && tree.state === "running" ? "" : "bad";
    $("status").textContent = `${tree ? "supervisor " + tree.state : "supervisor not responding"} · ${clock(Date.now() / 1000)}`;
  } catch (error) {
    if (!session.locked && ++session.failing > 1) { $("status").className = "bad"; $("status").textContent = "no response: " + error.message; }
    throw error;
  }
});
listen();
every(2000, async () => {  // poll if the stream was refused, because too many are open
  if (listening.readyState === EventSource.CLOSED) showEvents(await ask("events.json"));
});
function offer() { if (!session.locked) offerFaults().catch(() => setTimeout(offer, 1000)); }
offer();
every(1500, async () => { showEdges(await ask("edges.json")); showPeers(await ask("peers.json")); });
every(3000, async () => { showSlow(await ask("explain.json")); showCrashes(await ask("crashes.json")); });
every(1500, async () => showInside());

onSignOut(() => {
  listening.close(); openDetail("");
  for (const id of ["rows", "edges", "peers", "events", "slow", "crashes"]) $(id).replaceChildren();
});
onSignIn(() => { listening.close(); listen(); offer(); });
