// The buttons that inject a fault into the selected member, actor, edge or link, and what became of it.

import { TIMEOUT_MAX_MS, ask, every, fetchJson } from "./api.js";
import { at, cluster, memberOf, members, nameOf, onChange, select } from "./cluster.js";
import { $, make, onClick, update } from "./dom.js";
import { CLIENT_FAULTS, DEMO_VERBS, FAULTS } from "./fault-verbs.js";
import { counted } from "./units.js";

const HEAL = "heal", REPAIRS = ["resume", "mend", "start", HEAL], STOPPING = ["freeze", "hang"], INSTANT = ["kill", "crash", "resume", "mend"];
let demoMembers = null;
// Until the last fault's outcome is final, a function that reports it once the cluster's figures show it.
let follow = null, attempts = 0;

// `troupectl page` prints the key in the URL's fragment, which is never sent to a server.
function takeKey() {
  const carried = new URLSearchParams(location.hash.slice(1)).get("key");
  if (carried) {
    sessionStorage.setItem("key", carried);
    history.replaceState(null, "", location.pathname + location.search);
  }
  $("key").value = sessionStorage.getItem("key") || "";
}
takeKey();
addEventListener("hashchange", takeKey);
$("key").onchange = () => sessionStorage.setItem("key", $("key").value);

const isEnabled = () => Boolean(memberOf(cluster.overview?.local)?.faults_enabled);
const takesFaults = id => memberOf(id)?.faults_enabled && !memberOf(id).problem;

// Returns the [member, target] pairs that can inject a fault into the selection. Either end can break a link.
function injectors({ subject, member, target }) {
  const pairs = subject === "link" ? [[member, target], [target, member]] : [[member, target]];
  return pairs.filter(([id]) => takesFaults(id));
}

export function post(route, body) {
  const options = { method: "POST", body: JSON.stringify(body), headers: { "Fault-Key": $("key").value } };
  return fetchJson(route, options, 2 * TIMEOUT_MAX_MS);
}

function requestsFor(label, selected) {
  const fault = (member, body) => post(`faults${at(member)}`, body), form = { for: Number($("seconds").value), prefix: $("fault-prefix").value };
  if (label === HEAL) return members().filter(member => takesFaults(member.id)).map(member => fault(member.id, { verb: HEAL }));
  if (label in DEMO_VERBS) return [post("demo", { verb: label, target: nameOf(selected.member) })];
  if (label in CLIENT_FAULTS) {
    const [, fields, more] = CLIENT_FAULTS[label];
    return [fault(selected.member, { verb: label, ...Object.fromEntries(fields.map(name => [name, form[name]])), ...more })];
  }
  const body = { verb: label, ...!INSTANT.includes(label) && { for: form.for }, ...FAULTS[selected.subject][label][1] };
  return injectors(selected).slice(0, label === "mend" ? 2 : 1).map(([member, target]) => fault(member, { ...body, target }));
}

// Returns how a timed fault in an actor has ended, if the actor's process was replaced before its time.
function earlyEnd({ member, target }, since, duration) {
  const event = memberOf(member)?.events?.find(one => one.ts > since && one.actor === target && ["stuck", "exited"].includes(one.event));
  if (event?.event !== "stuck") return event && `ended early: the actor exited (${event.reason})`;
  return `the watchdog ended it early: it killed the actor after ${event.seconds.toFixed(1)} s of the ${duration} s`;
}

// Returns the first words about an accepted fault, and a function that returns the final ones when they are known.
function outcomeOf(label, selected, found, since) {
  if (label in DEMO_VERBS) return ["requested", () => Boolean(memberOf(selected.member)?.problem) === (label === "stop") && "done"];
  if (!found?.for || REPAIRS.includes(label)) return [found?.watchers === undefined ? "done" : `done, ${counted(found.watchers, "watcher")}`];
  const ends = Date.now() + 1000 * found.for;
  return [`done, for ${found.for} s`, () => (selected.subject === "actor" && earlyEnd(selected, since, found.for))
    || (memberOf(selected.member)?.seenAt * 1000 > ends + 1000 && `done, and over after ${found.for} s`)];
}

async function inject(label) {
  const { selected } = cluster, name = nameOf(selected.target || selected.member), attempt = ++attempts;
  const what = label === HEAL ? HEAL : `${label} ${selected.subject === "link" ? "link" : name}`;
  const report = (text, kind) => update($("outcome"), make("span", `${what}: ${text}`, { class: kind }));
  const since = memberOf(selected.member).events?.at(-1)?.ts ?? 0;  // by the member's clock
  const duration = Number($("seconds").value);
  const reportLater = final => { follow = () => { const text = final(); if (text) { report(text); follow = null; } }; };
  follow = null;
  report("…");
  try {
    const [found] = await Promise.all(requestsFor(label, selected)), [first, final] = outcomeOf(label, selected, found, since);
    if (attempt !== attempts) return;
    report(found?.notice ? `${first}. ${found.notice}` : first, found?.notice && "warn");
    if (final) reportLater(final);
  } catch (error) {
    if (attempt !== attempts) return;
    report(error.message, "bad");
    // The response is lost if the fault stops an actor that should have carried it.
    if (STOPPING.includes(label) && (error.status ?? 503) === 503) reportLater(() => earlyEnd(selected, since, duration));
  }
}

const buttons = (offered, isPossible) => Object.entries(offered).map(([label, [help]]) => make("button", label, {
  "data-verb": label, class: REPAIRS.includes(label) ? "good" : undefined, disabled: isPossible ? undefined : "",
  title: isPossible ? help : "the member does not answer, or runs without --enable-faults",
}));

function showActive(member) {
  const active = member.problem ? [] : member.vitals?.faults ?? [];
  update($("active-faults"), active.map(({ verb, target, hits, seconds_left }) => make("span", [make("b", `${verb} ${target ?? ""}`), " ",
    [Number.isInteger(hits) && counted(hits, "hit"), seconds_left && `${Math.ceil(seconds_left)} s left`].filter(Boolean).join(", ")])));
}

// An actor's faults take the place of its breakpoint, so that kill is never next to break.
export function showFaults(isShown) {
  $("faults").hidden = !isShown;
  $("debugger").hidden = $("toggle-faults").ariaPressed = isShown;
}
$("toggle-faults").onclick = () => showFaults($("faults").hidden);

let offeredFor = null;
onChange(() => {
  const { selected } = cluster, member = selected && memberOf(selected.member);
  for (const part of document.querySelectorAll(".with-faults")) part.hidden = !isEnabled();
  if (selected !== offeredFor) { $("outcome").replaceChildren(); follow = null; attempts++; showFaults(selected?.subject !== "actor"); }
  offeredFor = selected;
  if (!member || !isEnabled()) return;
  const isPossible = injectors(selected).length > 0, isMember = selected.subject === "member";
  const { resume, ...faults } = FAULTS[selected.subject], heal = buttons({ [HEAL]: ["end all faults and breakpoints on all members"] }, true);
  update($("repairs"), resume && [buttons({ resume }, isPossible), heal]);
  update($("verbs"), [buttons(faults, isPossible), isMember && demoMembers?.includes(member.name) && buttons(DEMO_VERBS, true), !resume && heal]);
  $("client-faults").hidden = !isMember;
  update($("client-verbs"), isMember && buttons(CLIENT_FAULTS, isPossible));
  showActive(member);
  follow?.();
});
onClick("[data-verb]", ({ verb }) => inject(verb));
$("open-faults").onclick = () => select({ subject: "member", member: cluster.overview.local, target: "" });
every(500, async () => { if (isEnabled()) demoMembers ??= (await ask("demo")).members; });
