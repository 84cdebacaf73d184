// The figures beside the findings: requests, failed requests, size against the quota, and the backup's age.

import { cluster, members, onChange } from "./cluster.js";
import { $, classes, make, percent, soft, svg, update } from "./dom.js";
import { SEVERITY_CLASSES } from "./findings.js";
import { bytes, number, seconds, share } from "./units.js";

const FAILURES_SHOWN = 2;
const sum = (list, figure) => list.reduce((total, one) => total + figure(one), 0);
export const failedOf = vitals => sum(vitals.requests.failed, one => one.count);
export const quotaShare = ({ space }) => space.quota_bytes > 0 ? space.db_bytes / space.quota_bytes : 0;

// A figure takes the colour of the worst finding about it, so that the page has no thresholds of its own.
const colour = kinds => SEVERITY_CLASSES[cluster.overview.findings.find(one => one.severity !== "info" && kinds.test(one.kind))?.severity];
const tile = (id, title, figure, details, kind) =>
  make("div", [soft(title, "div"), make("b", figure), make("div", details, { class: "note" })], { id, class: classes("vital", kind) });

function requests(reporting) {
  const rate = sum(reporting, ({ vitals: { requests } }) => requests.seconds ? requests.total / requests.seconds : 0);
  return tile("vital-requests", "Requests", `${number(Math.round(rate))} /s`, `on ${reporting.length} of ${members().length} members`);
}

// Failures are usually symptoms beneath a finding of another kind.
const hasFailuresInTrouble = ({ severity, vitals }) => ["warning", "critical"].includes(severity) && failedOf(vitals) > 0;

function failures(reporting) {
  const counts = new Map(), window = Math.max(...reporting.map(({ vitals }) => vitals.requests.seconds));
  for (const { method, code, count } of reporting.flatMap(({ vitals }) => vitals.requests.failed))
    counts.set(`${method} ${code}`, (counts.get(`${method} ${code}`) ?? 0) + count);
  const lines = [...counts].sort((a, b) => b[1] - a[1]).map(([name, count]) => `${number(count)} ${name}`), rest = lines.length - FAILURES_SHOWN;
  const details = make("div", lines.slice(0, FAILURES_SHOWN).map((line, i) =>
    make("div", line + (rest > 0 && i === FAILURES_SHOWN - 1 ? `, ${rest} more` : ""))), { title: lines.join("\n") });
  const figure = [number(sum(reporting, ({ vitals }) => failedOf(vitals))), " ", make("small", `in ${Math.round(window)} s`)];
  return tile("vital-failures", "Failed requests", figure, details, colour(/requests-failing/) ?? (reporting.some(hasFailuresInTrouble) && "warn"));
}

function space(reporting) {
  const { name, vitals } = reporting.reduce((a, b) => quotaShare(b.vitals) > quotaShare(a.vitals) ? b : a), { db_bytes, quota_bytes } = vitals.space;
  const meter = svg("svg", { class: "meter" }, svg("rect", { width: percent(Math.min(1, quotaShare(vitals))), height: "100%" }));
  const details = quota_bytes > 0 ? [meter, `${share(quotaShare(vitals))} of ${bytes(quota_bytes)}, on `, make("span", name)] : "no quota";
  return tile("vital-space", "Size against quota", bytes(db_bytes), details, colour(/quota/));
}

function backup(reporting) {
  const configured = reporting.map(({ vitals }) => vitals.backup).filter(Boolean);
  const known = configured.find(one => one.lag_seconds !== null || one.snapshot_age_seconds !== null);
  const age = value => value === null ? "unknown" : value < 1 ? "< 1 s" : seconds(value);
  const [figure, details] = !configured.length ? ["off", "no --backup-url"] : !known ? ["unknown", "the leader reports no backup"]
    : [age(known.lag_seconds), known.snapshot_age_seconds === null ? "no snapshot yet" : `last snapshot ${age(known.snapshot_age_seconds)} ago`];
  return tile("vital-backup", "Backup age", figure, details, colour(/backup/));
}

onChange(() => {
  const reporting = members().filter(member => !member.problem && member.vitals?.requests);  // a frozen gateway reports none
  update($("vitals"), reporting.length > 0 && [requests, failures, space, backup].map(draw => draw(reporting)));
});
