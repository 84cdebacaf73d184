// The tables of one member's actors, edges and peer links.

import { colourOf, isSelected, members, nameOf, onChange, pastOf, selects, shownMember } from "./cluster.js";
import { $, make, svg, update } from "./dom.js";
import { explainedTable } from "./table.js";
import { bytes, counted, duration, number, seconds, share } from "./units.js";

const SPARK_POINTS = 60;

function trend(values, format, kind) {
  const most = Math.max(...values, 1), label = `at most ${format(Math.max(...values))} in the last minute`;
  const points = values.map((value, i) => `${SPARK_POINTS - values.length + i} ${(20 - 18 * value / most).toFixed(1)}`);
  const graph = svg("svg", { class: `spark ${kind}`, viewBox: `0 0 ${SPARK_POINTS - 1} 22`, preserveAspectRatio: "none", role: "img" }, [
    svg("title", {}, label), svg("path", { class: "base", d: `M0 21H${SPARK_POINTS}` }), svg("path", { class: "line", d: `M${points.join("L")}` })]);
  return make("div", [graph, make("b", format(values.at(-1)))]);
}

function restarts(actor) {
  // Only the supervisor knows the recent restarts, so they are missing while it does not respond.
  const limit = actor.unlimited ? "no limit" : `limit ${actor.allowed}`, exit = actor.last_exit ? `. Last exit: ${actor.last_exit}` : "";
  const title = actor.used === null ? undefined : `${counted(actor.used, "restart")} in the last ${actor.period} s (${limit})${exit}`;
  return make("span", actor.restarts, { title, class: actor.used ? "warn" : undefined });
}

const time = ns => ns ? duration(ns) : "–";
const stateClass = state => ["running", "active"].includes(state) ? "good" : ["stopped", "failed", "silent"].includes(state) ? "bad" : "warn";
const state = row => make("b", row.state, { class: `state ${stateClass(row.state)}` });

const showActors = explainedTable($("actors"), "rows", [
  { head: "actor", help: "One process of the member. Select it to see its state, mailbox and messages.",
    cell: actor => make("button", actor.name, { title: actor.reason, ...selects("actor", shownMember().id, actor.name) }) },
  { head: "state", help: "Running, starting, stopping, stopped, frozen by a signal, in backoff before a restart, or failed for good.", cell: state },
  { head: "pid", kind: "n", help: "The process ID, in the member's own PID namespace.", cell: actor => actor.pid || "–" },
  { head: "restarts", kind: "n", help: "Restarts since the member started. Too many in a short time stop the member.", cell: restarts },
  { head: "mailbox", kind: "trend", help: "Messages sent to the actor that it has not handled yet. The graph covers the last minute.",
    cell: actor => trend(pastOf(shownMember(), actor).depth, number, "depth") },
  { head: "in/s", kind: "n", help: "Messages and clients' calls handled per second: the sum of handled/s over the edges to the actor.", cell: actor => number(actor.handled_per_second) },
  { head: "out/s", kind: "n", help: "Messages sent per second: the sum of sent/s over the edges from the actor.", cell: actor => number(actor.sent_per_second) },
  { head: "wait p99", kind: "trend", help: "The time within which 99 % of messages left the mailbox. The graph covers the last minute.",
    cell: actor => trend(pastOf(shownMember(), actor).wait, time, "wait") },
  { head: "work p99", kind: "n", help: "The time within which the actor handled 99 % of messages.", cell: actor => time(actor.work_p99_ns) },
  { head: "call p99", kind: "n", help: "The time within which a gateway answered 99 % of key and lease calls.", cell: actor => time(actor.call_p99_ns ?? null) },
  { head: "busy", kind: "n", help: "The share of time spent on messages, timers and flushes, including waits for the disk.", cell: actor => share(actor.busy) },
  { head: "cpu", kind: "n", help: "The process's CPU use, where 100 % is one core. A gateway's includes its work for clients.", cell: actor => share(actor.cpu) },
  { head: "memory", kind: "n", help: "Proportional set size (PSS): shared pages count in equal parts for each process. Up to 30 s old.",
    cell: actor => actor.pss_bytes < 0 ? "–" : bytes(actor.pss_bytes) },
  { head: "handling", kind: "text", help: "The message that the actor is handling, and for how long.",
    cell: actor => actor.doing && `${actor.doing} ${seconds(actor.doing_seconds)}` },
]);

function ends(edge) {
  const member = shownMember(), names = `${nameOf(edge.sender)} → ${nameOf(edge.receiver)}`;
  const peer = [edge.sender, edge.receiver].find(end => member.peers.some(one => one.id === end));
  return make("button", names, peer ? selects("link", member.id, peer) : selects("edge", member.id, `${edge.sender}:${edge.receiver}`));
}

const showEdges = explainedTable($("edge-table"), "edges", [
  { head: "edge", kind: "text", help: "A sender and a receiver. Another member's name stands for its raft node. Idle edges are omitted.", cell: ends },
  { head: "sent/s", kind: "n", help: "Messages sent per second.", cell: edge => number(edge.sent_per_second) },
  { head: "handled/s", kind: "n", help: "Messages handled per second. It is below sent/s while a backlog grows.", cell: edge => number(edge.handled_per_second) },
  { head: "batch", kind: "n more", help: "The mean number of requests or entries in a message.", cell: edge => edge.batch_mean?.toFixed(1) ?? "–" },
  { head: "waiting", kind: "n", help: "This sender's messages in the receiver's mailbox.", cell: edge => number(edge.depth) },
  { head: "dropped", kind: "n more", help: "Messages not sent because the queue was full, since the member started.", cell: edge => number(edge.dropped) },
  { head: "lost", kind: "n more", help: "Messages sent but never handled, usually because the receiver restarted.", cell: edge => number(edge.lost) },
]);

const showPeers = explainedTable($("peer-table"), "peers", [
  { head: "peer", kind: "text", help: "Another member.", cell: peer => make("button", peer.name || peer.id, selects("link", shownMember().id, peer.id)) },
  { head: "state", help: "Active while the peer answers pings, and otherwise silent.", cell: state },
  { head: "round trip", kind: "n", help: "The smoothed round-trip time of pings.", cell: peer => time(peer.round_trip_ns) },
  { head: "out/s", kind: "n", help: "Bytes sent to the peer per second, including this page's queries.", cell: peer => bytes(peer.sent_bytes_per_second) },
  { head: "in/s", kind: "n", help: "Bytes received per second, including the figures for this page.", cell: peer => bytes(peer.received_bytes_per_second) },
  { head: "dropped", kind: "n more", help: "Messages for the peer that could not be sent in time.", cell: peer => number(peer.dropped) },
  { head: "failures", kind: "n more", help: "Connections that broke or could not be made.", cell: peer => number(peer.failures) },
  { head: "disconnects", kind: "n more", help: "How often the peer has stopped answering pings.", cell: peer => number(peer.disconnected) },
]);

const isUsed = edge => edge.sent_per_second || edge.handled_per_second || edge.depth || edge.dropped || edge.lost;

onChange(() => {
  const shown = shownMember();
  if (!shown) return;
  update($("member-tabs"), members().map(member => make("button", [make("i", null, { class: `swatch ${colourOf(member.id)}` }), member.name],
    { "data-show": member.id, "aria-pressed": member === shown })));
  update($("member-problem"), shown.problem && `${shown.name}: ${shown.problem}.${shown.actors ? " These are its last figures." : ""}`);
  $("member-figures").classList.toggle("stale", Boolean(shown.problem));
  showActors(shown.actors ?? [], actor => isSelected("actor", shown.id, actor.name) && "chosen");
  showEdges((shown.edges ?? []).filter(isUsed));
  showPeers(shown.peers ?? []);
  $("peer-table").hidden = !shown.peers?.length;
});
