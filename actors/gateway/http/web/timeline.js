// Draws one request's trace (observe/cluster/traces.py): its stages, then what each member did meanwhile.

import { make, percent, soft, svg } from "./dom.js";
import { duration, when } from "./units.js";

const LANES = ["raft-node", "disk", "applier"];

export const stageClass = ({ what }) =>
  what === "in the mailbox" ? "waiting" : what === "syncing the log" ? "syncing" : what.startsWith("waiting for") ? "remote" : "working";

// One bar on an axis of `total` nanoseconds. The nested <svg> clips its label.
export function bar({ start_ns: start, length_ns: length, what }, total, kind, label) {
  const from = Math.max(0, start) / total, to = Math.min(total, start + length) / total;
  return svg("svg", { x: percent(from), width: percent(Math.max(to - from, 0.002)), class: kind }, [
    svg("title", {}, `${what}: ${duration(length)}`), svg("rect", { width: "100%", height: "100%" }),
    label && to - from > 0.08 && svg("text", { x: 4, y: 12 }, label),
  ]);
}

const row = (label, bars) => make("div", [make("span", label), svg("svg", { class: "lane" }, bars)], { class: "timeline-row" });

function stage(span, total) {
  const cause = span.behind && ` (${span.behind})`;
  return row([make("b", span.actor), ` ${span.what}`, soft(cause), " ", soft(duration(span.length_ns))], bar(span, total, stageClass(span)));
}

function activity(member, total) {
  const lanes = LANES.filter(actor => member.lanes[actor]);
  const notes = [member.problem || (!lanes.length && "idle during this request"), member.clock_error_ns && `clock aligned to ±${duration(member.clock_error_ns)}`];
  return [
    make("h4", [`Meanwhile on ${member.name} `, soft(notes.filter(Boolean).join(", "))]),
    lanes.map(actor => row(actor, member.lanes[actor].map(piece => bar(piece, total, actor === "disk" ? "syncing" : "working", piece.what)))),
  ];
}

function axis(title, total) {
  const ticks = [0, 0.25, 0.5, 0.75, 1].map(part => soft(part ? duration(Math.round(part * total)) : "0"));
  return make("div", [make("h4", title), make("div", ticks, { class: "axis" })], { class: "timeline-row" });
}

export const callTitle = call => `${call.method} ${call.key ?? ""}: ${call.error || `revision ${call.revision}`}, ${duration(call.total_ns)}`;

function hop({ member, actor, message, from, start_ns: start, wait_ns: wait, work_ns: work }, total) {
  const isRemote = message.startsWith("Msg"), times = from && ` wait ${duration(wait) || "unknown"}, work ${duration(work) || "unknown"}`;
  return row([make("b", `${member} ${actor}`), ` ${message}${from && ` from ${from}`}`, soft(times)], start > total
    ? svg("text", { x: "99%", y: 12, "text-anchor": "end", class: "later" }, `at ${duration(start)} →`) : [
    wait > 0 && bar({ start_ns: start - wait, length_ns: wait, what: "wait" }, total, isRemote ? "remote" : "waiting"),
    bar({ start_ns: start, length_ns: work ?? 0, what: "work" }, total, "working"),
  ]);
}

// The path of a call that asked to be traced (observe/cluster/call_path.py).
export function callTimeline(call) {
  // A follower may apply a write long after its response, and must not squeeze the rest.
  const total = Math.min(2 * call.total_ns + 1, Math.max(1, ...call.path.map(one => one.start_ns + one.work_ns)));
  return [
    make("p", [make("b", callTitle(call)), soft(` · ${when(call.ts)}`), call.clock_error_ns > 0 && soft(`, clocks aligned to ±${duration(call.clock_error_ns)}`)]),
    axis("The messages for this call", total), call.path.map(one => hop(one, total)),
    call.missing.map(gap => make("p", `Incomplete: ${gap}`, { class: "warn" })),
  ];
}

export function timeline(trace) {
  const total = Math.max(1, trace.total_ns);
  return [
    make("p", [make("b", trace.verdict), soft(` · ${when(trace.ts)}`)]),
    axis(`The request on ${trace.member}`, total),
    trace.spans.map(span => stage(span, total)),
    trace.members.map(member => activity(member, total)),
  ];
}
