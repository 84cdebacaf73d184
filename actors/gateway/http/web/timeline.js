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

export function timeline(trace) {
  const total = Math.max(1, trace.total_ns), ticks = [0, 0.25, 0.5, 0.75, 1].map(part => soft(part ? duration(Math.round(part * total)) : "0"));
  return [
    make("p", [make("b", trace.verdict), soft(` · ${when(trace.ts)}`)]),
    make("div", [make("h4", `The request on ${trace.member}`), make("div", ticks, { class: "axis" })], { class: "timeline-row" }),
    trace.spans.map(span => stage(span, total)),
    trace.members.map(member => activity(member, total)),
  ];
}
