// The diagram of the members and the links between them.

import { colourOf, members, onChange, selects } from "./cluster.js";
import { $, classes, svg, update, visible } from "./dom.js";
import { health } from "./summary.js";
import { duration, shortened } from "./units.js";

const WIDTH = 340, HEIGHT = 230;

// Combines what the two ends of a link report about it. An end that does not answer reports nothing.
export function linkBetween(one, other) {
  const ends = [[one, other], [other, one]].filter(([from]) => !from.problem);
  const reports = ends.flatMap(([from, to]) => from.peers.filter(peer => peer.id === to.id));
  const edges = ends.slice(0, 1).flatMap(([from, to]) => from.edges.filter(edge => [edge.sender, edge.receiver].includes(to.id)));
  const faults = [...new Set(reports.flatMap(report => report.faults ?? []))];
  const state = !reports.length ? "unknown" : reports.some(report => report.state !== "active") ? "silent" : "active";
  const rate = edges.reduce((sum, edge) => sum + edge.sent_per_second, 0), roundTrip = duration(reports[0]?.round_trip_ns);
  const words = faults.length ? faults.join(", ") : state === "active" ? [rate && `${rate}/s`, roundTrip].filter(Boolean).join(" · ") : state;
  return { state, faults, rate, words };
}

function places(count) {
  if (count === 1) return [[WIDTH / 2, HEIGHT / 2]];
  const start = count === 2 ? Math.PI : -Math.PI / 2;
  const angles = Array.from({ length: count }, (_, i) => start + 2 * Math.PI * i / count);
  const lowest = Math.max(...angles.map(Math.sin)), y = angle => 40 + (HEIGHT - 80) * (Math.sin(angle) + 1) / (lowest + 1);
  return angles.map(angle => [WIDTH / 2 + (WIDTH / 2 - 42) * Math.cos(angle), count === 2 ? HEIGHT / 2 : y(angle)]);
}

function link(one, other, [x1, y1], [x2, y2], isCrowded) {
  const { state, faults, rate, words } = linkBetween(one, other), ends = { x1, y1, x2, y2 };
  const isBroken = state === "silent" || faults.includes("cut"), label = `link between ${one.name} and ${other.name}: ${words}`;
  const kind = isBroken ? "broken" : faults.length ? "backlog" : state === "unknown" ? "idle" : "";
  return svg("g", { class: classes("edge", kind), role: "button", tabindex: 0, "aria-label": label, ...selects("link", one.id, other.id) }, [
    svg("title", {}, label), svg("line", { ...ends, class: "hit" }),
    svg("line", { ...ends, class: "wire", "stroke-width": 1.5 + Math.log10(1 + rate) }),
    (!isCrowded || faults.length > 0) && svg("g", { transform: `translate(${(x1 + x2) / 2} ${(y1 + y2) / 2})` }, [
      svg("rect", { x: -3.3 * words.length, y: -8, width: 6.6 * words.length, height: 16 }), svg("text", { y: 4 }, words)]),
  ]);
}

function node(member, [x, y], radius) {
  const state = member.problem && member.role !== "leader" ? "no figures" : member.role.split(" ")[0];
  const label = `${member.name}: ${member.problem || member.role}`;
  return svg("g", { class: classes("node", colourOf(member.id), member.role === "leader" && "leads", health(member)), transform: `translate(${x} ${y})`,
    role: "button", tabindex: 0, "aria-label": label, ...selects("member", member.id) }, [
    svg("title", {}, label), svg("circle", { r: radius }),
    svg("text", { y: -1, class: "name" }, shortened(visible(member.name), radius / 4)), svg("text", { y: 13, class: "detail" }, state),
  ]);
}

onChange(() => {
  const all = members(), at = places(all.length), isCrowded = all.length > 3;
  const links = all.flatMap((one, i) => all.slice(0, i).map((other, j) => link(other, one, at[j], at[i], isCrowded)));
  const nodes = all.map((member, i) => node(member, at[i], all.length > 5 ? 28 : 36));
  update($("ring"), all.length > 0 && svg("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, class: "diagram" }, [links, nodes]));
});
