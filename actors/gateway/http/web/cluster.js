// The state that the page's parts share: the cluster's latest figures, and what the user has selected.

import { ask, every, onSignOut, session } from "./api.js";
import { onClick } from "./dom.js";

const POLL_MS = 900, PAST_MAX = 60, RESTART_SHOWN_MS = 10000;

export const cluster = {
  overview: null,  // cluster.json. A member with a `problem` keeps its last figures, if it had any.
  error: "",       // why the last poll failed
  answeredAt: 0,   // when the last poll succeeded
  shown: "",       // the ID of the member whose tables are shown
  selected: null,  // { subject: "member" | "actor" | "edge" | "link", member, target }
};
const listeners = [], past = new Map();
export const onChange = listener => listeners.push(listener);
const notify = () => listeners.forEach(listener => listener());

export const members = () => cluster.overview?.members ?? [];
export const memberOf = id => members().find(member => member.id === id);
export const nameOf = id => memberOf(id)?.name ?? id;
export const shownMember = () => memberOf(cluster.shown) ?? memberOf(cluster.overview?.local);
// The class that gives a member the same colour throughout the page.
export const colourOf = id => `member-${members().findIndex(member => member.id === id) % 7}`;
// The query string that directs a request to a member.
export const at = id => id === cluster.overview?.local ? "" : `?member=${encodeURIComponent(id)}`;
// An actor's last minute: { depth: [], wait: [], restartedAt }.
export const pastOf = (member, actor) => past.get(`${member.id} ${actor.name}`);
export const justRestarted = (member, actor) => Date.now() - pastOf(member, actor).restartedAt < RESTART_SHOWN_MS;

export function select(selected) {
  cluster.selected = selected;
  if (selected && selected.subject !== "link") cluster.shown = selected.member;
  notify();
}
export function isSelected(subject, member, target) {
  const now = cluster.selected;
  return now?.subject === subject && now.member === member && now.target === target;
}
// The attributes that make an element select something when it is clicked.
export const selects = (subject, member, target = "") => ({
  "data-subject": subject, "data-member": member, "data-target": target, "aria-expanded": isSelected(subject, member, target),
});
onClick("[data-subject]", ({ subject, member, target }) => select(isSelected(subject, member, target) ? null : { subject, member, target }));
onClick("[data-show]", ({ show }) => { cluster.shown = show; notify(); });

function remember(member, actor) {
  const kept = pastOf(member, actor) ?? { depth: [], wait: [], restarts: actor.restarts, restartedAt: 0 };
  kept.depth = [...kept.depth, actor.mailbox_depth].slice(-PAST_MAX);
  kept.wait = [...kept.wait, actor.wait_p99_ns ?? 0].slice(-PAST_MAX);
  if (actor.restarts > kept.restarts) kept.restartedAt = Date.now();
  kept.restarts = actor.restarts;
  past.set(`${member.id} ${actor.name}`, kept);
}

every(POLL_MS, async () => {
  try {
    const overview = await ask("cluster.json");
    overview.members = overview.members.map(member => {
      if (member.problem) return { ...memberOf(member.id), ...member };
      for (const actor of member.actors) remember(member, actor);
      return { ...member, seenAt: Date.now() / 1000 };
    });
    Object.assign(cluster, { overview, error: "", answeredAt: Date.now() / 1000 });
    session.failing = 0;
  } catch (error) {
    if (!session.locked && !session.keysOnly && ++session.failing > 1) { cluster.error = error.message; notify(); }
    throw error;
  }
  notify();
});

onSignOut(() => {
  Object.assign(cluster, { overview: null, error: "", selected: null });
  past.clear();
  notify();
});
