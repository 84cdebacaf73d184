// The cluster's events (elections, leader moves, lost peers, and the starts and exits of actors), and one member's crash reports.

import { ask, every, onSignOut } from "./api.js";
import { at, members, onChange, shownMember } from "./cluster.js";
import { $, make, soft, update } from "./dom.js";
import { marks, onHistory } from "./history.js";
import { when } from "./units.js";

const EVENTS_MAX = 150, SELF_EXPLAINING = ["reason", "decision"];

function supervisorEvent(member, { ts, event, actor, ...rest }) {
  const details = Object.entries(rest).filter(([, value]) => value !== "").map(([name, value]) => SELF_EXPLAINING.includes(name) ? value : `${name} ${value}`);
  return { ts, words: `${actor} of ${member.name} ${event === "stuck" ? "was stuck, so the watchdog killed it" : event}`, details: details.join(", "), kind: event };
}

function moveEvent(member, { ts, to, reason }) {
  const successor = members().find(other => other.id === to)?.name ?? to;
  return { ts, words: `${member.name} began to hand leadership to ${successor}`, details: reason, kind: "move" };
}

function showEvents() {
  const ofActors = members().flatMap(member => (member.events ?? []).map(event => supervisorEvent(member, event)));
  const moves = members().flatMap(member => (member.vitals?.moves ?? []).map(move => moveEvent(member, move)));
  const all = [...ofActors, ...moves, ...marks().filter(mark => mark.kind !== "restart")].sort((a, b) => b.ts - a.ts).slice(0, EVENTS_MAX);
  update($("events"), !all.length ? soft("No election or restart has been recorded.", "li") : all.map(({ ts, words, details, kind }) =>
    make("li", [make("time", when(ts)), make(kind === "started" ? "span" : "b", words), details && soft(` · ${details}`)], { "data-kind": kind })));
}
onChange(showEvents);
onHistory(showEvents);

const crash = row => make("li", [make("time", when(Date.parse(row.time) / 1000)), make("b", `${row.actor} ${row.incarnation}`),
  ` ${row.reason}${row.doing ? " in " + row.doing : ""} · ${row.decision}`,
  row.fatal?.map(one => soft(`${one.summary}, from ${one.sender}`, "div"))]);

// Reading the reports is costly, so they are fetched only when a new one may exist.
let fetchedFor = "";
every(500, async () => {
  const member = shownMember();
  const current = member ? JSON.stringify([member.id, member.problem, member.events?.at(-1)]) : "";
  if (current === fetchedFor || !member) return;
  const rows = member.problem ? [] : await ask(`crashes.json${at(member.id)}`);
  update($("crashes"), rows.length ? rows.reverse().map(crash) : soft(member.problem ? "The member does not answer." : "No actor has crashed.", "li"));
  fetchedFor = current;
});
onSignOut(() => { fetchedFor = ""; });
