// The verdict in the bar, and the list of findings. The member's health model decides both.

import { cluster, nameOf, onChange } from "./cluster.js";
import { $, make, update, visible } from "./dom.js";
import { clock, counted } from "./units.js";

const SHOWN_AT_FIRST = 3;
// The class that colours a severity. Only trouble is red or amber.
export const SEVERITY_CLASSES = { ok: "good", info: "notice", warning: "warn", critical: "bad" };
const MARKS = { ok: "✓", info: "i", warning: "!", critical: "✕" };
let showsAll = false;

export const severityMark = severity =>
  make("i", MARKS[severity], { class: `severity ${SEVERITY_CLASSES[severity]}`, role: "img", "aria-label": severity, title: severity });
const withCode = text => text.split(/`([^`]*)`/).map((part, i) => i % 2 ? make("code", part) : part);

const bar = ({ done, total }) => make("progress", null, { value: done, max: total, "aria-label": "Catch-up" });

const item = ({ severity, effect, cause, remedy, manual, progress, symptoms = [] }) => make("li", [
  severityMark(severity),
  make("div", [make("b", effect, { class: SEVERITY_CLASSES[severity] }), ": ", make("span", cause), progress && bar(progress)]),
  make("div", symptoms.map(symptom => make("div", withCode(symptom))), { class: "symptoms" }),
  make("div", [withCode(remedy), " ", manual && make("a", "Manual", { href: `actors/${manual}`, target: "_blank" })], { class: "remedy" }),
], { class: SEVERITY_CLASSES[severity] });

// Old findings must not pass for current ones, so a missing response is itself the verdict.
function unanswered({ overview, error, answeredAt }) {
  const source = overview ? `${nameOf(overview.local)} since ${clock(answeredAt)}` : "the member";
  return { severity: "critical", effect: "The cluster's state is unknown", cause: `no response from ${source} (${error})`,
    remedy: "Open the page of another member, or run `troupectl doctor`.", manual: "" };
}

function tally(findings) {
  const count = severity => findings.filter(one => one.severity === severity).length;
  return [count("critical") && `${count("critical")} critical`, count("warning") && counted(count("warning"), "warning"),
    count("info") && counted(count("info"), "notice")].filter(Boolean).join(", ");
}

const sentences = (title, list) => list.length > 0 && [make("h3", title), make("ul", list.map(one => make("li", withCode(one))))];

function drawCoverage({ checked = [], unchecked = [] }) {
  $("coverage").hidden = !checked.length && !unchecked.length;
  update($("coverage-summary"), `What was checked${unchecked.length ? `, and ${counted(unchecked.length, "thing")} that could not be` : ""}`);
  update($("coverage-lists"), [sentences("Checked", checked), sentences("Not checked", unchecked),
    make("p", withCode("These are the members' own figures. `troupectl doctor` also probes each member as a client."))]);
}

function draw() {
  const { overview, error } = cluster;
  if (!overview && !error) { document.title = "trouped"; return; }
  const findings = error ? [unanswered(cluster)] : overview.findings;
  const { severity, text } = error ? { severity: "critical", text: `${findings[0].effect}: ${findings[0].cause}` } : overview.verdict;
  document.title = visible(`${severity === "ok" ? "" : `[${severity}] `}trouped${overview ? `: ${nameOf(overview.local)}` : ""}`);
  update($("verdict"), make("a", [severityMark(severity), make("span", text)], { href: "#overview", class: SEVERITY_CLASSES[severity], title: text }));
  update($("tally"), tally(findings));
  update($("findings"), findings.length ? findings.slice(0, showsAll ? Infinity : SHOWN_AT_FIRST).map(item) : make("li", [severityMark("ok"), make("b", "No trouble found")], { class: "good" }));
  $("cluster").classList.toggle("no-findings", !findings.length);
  drawCoverage(error ? {} : overview);
  $("all-findings").hidden = findings.length <= SHOWN_AT_FIRST;
  $("all-findings").textContent = showsAll ? "Show fewer" : `Show all ${findings.length}`;
}

$("all-findings").onclick = () => { showsAll = !showsAll; draw(); };
onChange(draw);
