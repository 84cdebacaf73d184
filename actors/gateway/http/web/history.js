// The last hour of every member's load and marks (supervisor/load_history.py), fetched in increments.
// A member's past stays here while that member is down, and after it has restarted without it.

import { ask, every, onSignOut } from "./api.js";
import { cluster, members, nameOf } from "./cluster.js";

export const HOUR = 3600, SAMPLE_SECONDS = 5;
const byMember = new Map(), listeners = [];
let fetchedAt = 0, situation = "", changedAt = 0;

export const onHistory = listener => listeners.push(listener);
// A member's samples, oldest first. Each is an object with `ts` and the other columns.
export const samplesOf = id => [...byMember.get(id)?.samples.values() ?? []];

const WORDS = {
  start: (mark, name) => `${name} started`,
  restart: (mark, name) => `${mark.actor} of ${name} exited: ${mark.reason}`,
  election: mark => `${nameOf(mark.leader)} became leader in term ${mark.term}`,
  "no leader": (mark, name) => `${name} lost its leader`,
  "peer lost": (mark, name) => `${name} lost contact with ${nameOf(mark.peer)}`,
  "peer back": (mark, name) => `${name} reached ${nameOf(mark.peer)} again`,
};
// All members' marks, oldest first. Every member reports an election, but it is listed once.
export function marks() {
  const all = [...byMember].flatMap(([id, kept]) => [...kept.marks.values()].map(mark =>
    ({ ...mark, words: WORDS[mark.kind]?.(mark, nameOf(id)) ?? mark.kind })));
  const terms = new Set();
  return all.sort((a, b) => a.ts - b.ts).filter(mark => mark.kind !== "election" || (!terms.has(mark.term) && terms.add(mark.term)));
}

function merge({ id, columns, samples, marks: added }) {
  const kept = byMember.get(id) ?? { samples: new Map(), marks: new Map() };
  for (const values of samples) kept.samples.set(values[0], Object.fromEntries(columns.map((name, i) => [name, values[i]])));
  for (const mark of added) kept.marks.set(JSON.stringify(mark), mark);
  const oldest = (samples.at(-1)?.[0] ?? 0) - HOUR;
  for (const list of [kept.samples, kept.marks]) for (const [key, one] of list) if (one.ts < oldest) list.delete(key);
  byMember.set(id, { ...kept, fetchedAt });
}

every(500, async () => {
  if (!cluster.overview) return;
  const now = Date.now() / 1000, answering = members().filter(member => !member.problem);
  const current = JSON.stringify([cluster.overview.leader, cluster.overview.term, answering.map(member => member.actors.map(actor => actor.pid))]);
  if (current !== situation) { situation = current; changedAt = now; }
  if (now - fetchedAt < (now - changedAt < 2 ? 1 : SAMPLE_SECONDS)) return;  // an event's mark follows within moments
  const since = Math.min(now, ...answering.map(member => byMember.get(member.id)?.fetchedAt ?? 0));
  const answers = await ask(`history.json?seconds=${Math.min(HOUR, Math.ceil(now - since) + SAMPLE_SECONDS)}`);
  fetchedAt = now;
  answers.filter(answer => !answer.problem).forEach(merge);
  listeners.forEach(listener => listener());
});

onSignOut(() => { byMember.clear(); fetchedAt = 0; });
