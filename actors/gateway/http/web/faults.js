// The buttons that inject a fault into the selected member, actor, edge or link.

import { TIMEOUT_MAX_MS, fetchJson } from "./api.js";
import { at, cluster, memberOf, members, nameOf, onChange } from "./cluster.js";
import { $, make, onClick, update } from "./dom.js";

const DELAY_MS = 200, SLOW_MS = 100;
// For each subject, its buttons: the label, what the fault does, and the fields of the request.
const FAULTS = {
  actor: {
    kill: ["send SIGKILL"], freeze: ["send SIGSTOP"], slow: [`delay every message by ${SLOW_MS} ms`, { ms: SLOW_MS }],
    suspend: ["stop handling messages, without alarming the watchdog"], crash: ["raise an exception"], hang: ["spin in a handler"],
    resume: ["end a freeze, suspension or hang"],
  },
  edge: { cut: ["drop every message", { verb: "drop" }], slow: [`delay messages by ${DELAY_MS} ms`, { verb: "delay", ms: DELAY_MS }], duplicate: ["send every message twice"] },
  link: {
    cut: ["drop all traffic, in both directions"], slow: [`delay one direction by ${DELAY_MS} ms`, { verb: "delay", ms: DELAY_MS }],
    lossy: ["drop half of the messages in one direction", { verb: "drop", ratio: 0.5 }], mend: ["clear the link's faults"],
  },
  member: { isolate: ["cut the links to all peers", { verb: "cut" }], "slow disk": [`delay every sync by ${DELAY_MS} ms`, { verb: "fsync-slow", ms: DELAY_MS }] },
};
const HEAL = "heal", REPAIRS = ["resume", "mend", HEAL];

// `troupectl page` prints the key in the URL's fragment, which is never sent to a server.
const carried = new URLSearchParams(location.hash.slice(1)).get("key");
if (carried) {
  sessionStorage.setItem("key", carried);
  history.replaceState(null, "", location.pathname + location.search);
}
$("key").value = sessionStorage.getItem("key") || "";
$("key").onchange = () => sessionStorage.setItem("key", $("key").value);

const takesFaults = id => memberOf(id)?.faults_enabled && !memberOf(id).problem;

// Returns the [member, target] pairs that can inject a fault into the selection. Either end can break a link.
function injectors({ subject, member, target }) {
  const pairs = subject === "link" ? [[member, target], [target, member]] : [[member, target]];
  return pairs.filter(([id]) => takesFaults(id));
}

function post(member, body) {
  const options = { method: "POST", body: JSON.stringify(body), headers: { "Fault-Key": $("key").value } };
  return fetchJson(`faults${at(member)}`, options, 2 * TIMEOUT_MAX_MS);
}

function requestsFor(label, selected) {
  if (label === HEAL) return members().filter(member => takesFaults(member.id)).map(member => post(member.id, { verb: HEAL }));
  const body = { verb: label, for: Number($("seconds").value), ...FAULTS[selected.subject][label][1] };
  return injectors(selected).slice(0, label === "mend" ? 2 : 1).map(([member, target]) => post(member, { ...body, target }));
}

async function inject(label) {
  const { selected } = cluster, name = nameOf(selected.target || selected.member);
  const what = label === HEAL ? HEAL : `${label} ${selected.subject === "link" ? "link" : name}`;
  const report = (text, kind) => update($("outcome"), make("span", `${what}: ${text}`, { class: kind }));
  report("…");
  await Promise.all(requestsFor(label, selected)).then(
    ([found]) => report(found?.for && !REPAIRS.includes(label) ? `done, for ${found.for} s` : "done"),
    error => report(error.message, "bad"));
}

let offeredFor = null;
onChange(() => {
  const { selected, overview } = cluster, isEnabled = Boolean(memberOf(overview?.local)?.faults_enabled);
  $("faults").hidden = !isEnabled;
  for (const hint of document.querySelectorAll(".with-faults")) hint.hidden = !isEnabled;
  if (selected !== offeredFor) $("outcome").replaceChildren();
  offeredFor = selected;
  if (!selected || !isEnabled) return;
  const isPossible = injectors(selected).length > 0, offered = { ...FAULTS[selected.subject], [HEAL]: ["clear all faults on all members"] };
  update($("verbs"), Object.entries(offered).map(([label, [help]]) => make("button", label, {
    "data-verb": label, class: REPAIRS.includes(label) ? "good" : "bad", disabled: isPossible || label === HEAL ? undefined : "",
    title: isPossible || label === HEAL ? help : "the member does not answer, or runs without --enable-faults",
  })));
});
onClick("[data-verb]", ({ verb }) => inject(verb));
