// Sets a breakpoint in the selected actor, and steps it while it is suspended.

import { sender } from "./actor-views.js";
import { at, cluster, memberOf, onChange } from "./cluster.js";
import { refreshView, setView } from "./detail.js";
import { $, make, soft, update } from "./dom.js";
import { post } from "./faults.js";

const BREAK_SECONDS = 60, STEPS_SHOWN = 20;
let shownFor = null, lines = [];

function show(...more) {
  lines = [...lines, ...more.filter(Boolean)].slice(-STEPS_SHOWN);
  $("steps").replaceChildren(...lines);
  $("steps").scrollTop = $("steps").scrollHeight;
}

const stepLine = ({ handled, sent, left_out: leftOut, changes }) => make("li", [
  make("b", `◀ ${sender(handled)} ${handled.summary}`),
  sent.map(one => make("div", `▶ ${sender(one, "receiver")} ${one.summary}`)), leftOut > 0 && make("div", `▶ and ${leftOut} more`),
  Object.entries(changes).map(([name, [old, now]]) => soft(`${name}: ${old ?? "–"} → ${now ?? "–"}`, "div")),
]);

async function order(body, describe) {
  const { selected } = cluster;
  setView("peek");
  const answer = await post(`faults${at(selected.member)}`, { ...body, target: selected.target }).then(
    found => [...describe(found), found.notice && make("li", found.notice, { class: "warn" })],
    error => [make("li", error.message, { class: "bad" })]);
  if (selected !== cluster.selected) return;
  show(...answer);
  await refreshView();
}

$("debugger").onsubmit = event => {
  event.preventDefault();
  const match = Object.fromEntries(["type", "from", "prefix"].map(name => [name, $(`break-${name}`).value]));
  order({ verb: "break", for: Math.max(BREAK_SECONDS, Number($("seconds").value)), ...match },
    found => [soft(`The breakpoint is set. It and its pause expire in ${found.for} s.`, "li")]);
};
$("step").onclick = () => order({ verb: "step" },
  ({ steps }) => steps.length ? steps.map(stepLine) : [soft("No step was taken, because the mailbox is empty.", "li")]);

onChange(() => {
  const { selected } = cluster, actor = selected?.subject === "actor" && memberOf(selected.member)?.actors?.find(one => one.name === selected.target);
  if (selected !== shownFor) { lines = []; update($("steps"), null); }
  shownFor = selected;
  $("debugger").hidden = !actor;
  $("step").disabled = actor?.state !== "suspended";
});
