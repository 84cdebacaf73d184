// The header's figures of the cluster, the members' names in the bar, and the table of members.

import { cluster, colourOf, memberOf, members, nameOf, onChange, selects } from "./cluster.js";
import { $, classes, make, soft, update, visible } from "./dom.js";
import { SEVERITY_CLASSES, severityMark } from "./findings.js";
import { explainedTable } from "./table.js";
import { bytes, clock, number, share, shortened } from "./units.js";
import { failedOf, quotaShare } from "./vitals.js";

const CHIP_CHARACTERS = 16;
const live = figure => member => member.problem ? "–" : number(figure(member));
const vital = describe => member => member.problem || !member.vitals?.requests ? "–" : describe(member.vitals);
const isInTrouble = member => ["warning", "critical"].includes(member.severity);
export const health = member => isInTrouble(member) ? SEVERITY_CLASSES[member.severity] : "";
export const roleOf = member => make("span", member.role, { class: classes("role", member.role === "leader" && "leads") });

function condition(member) {
  const text = member.problem ? member.problem + (member.seenAt ? ` since ${clock(member.seenAt)}` : "") : member.troubles.join(", ") || "healthy";
  return make("span", text, { class: SEVERITY_CLASSES[member.severity] });
}

const unapplied = member => Math.max(0, member.raft.commit_index - member.raft.applied_index);

// Members are measured at different moments, so only one that is known to lag is compared with the others.
function lag(member) {
  if (member.problem) return member.lag;
  if (!member.troubles.includes("lags")) return member.lag === null ? null : member.lag + unapplied(member);
  return Math.max(1, ...members().filter(one => !one.problem).map(one => one.raft.commit_index - member.raft.applied_index));
}

const showMembers = explainedTable($("members"), "member-rows", [
  { head: "member", help: "The member's --name.",
    cell: member => make("button", [make("i", null, { class: `swatch ${colourOf(member.id)}` }), member.name], { title: `ID ${member.id}`, ...selects("member", member.id) }) },
  { head: "role", help: "The member's role in Raft. A deposed leader has not yet learned of the newer term. A replica serves clients, but does not vote.", cell: roleOf },
  { head: "term", kind: "n", help: "The member's Raft term, which each election increases.", cell: live(member => member.raft.term) },
  { head: "revision", kind: "n", cell: live(member => member.raft.revision),
    help: "The revision of the member's database. Members are measured at slightly different moments." },
  { head: "lag", kind: "n", cell: member => number(lag(member)),
    help: "Committed Raft entries that the member has yet to receive or to apply. A follower that the leader does not need for a quorum gets its entries in batches, a little later." },
  { head: "unapplied", kind: "n", cell: live(unapplied),
    help: "Entries that the member knows to be committed, but that its applier has not applied yet." },
  { head: "writes/s", kind: "n", help: "Requests that the member's applier executes per second.", cell: live(member => member.writes_per_second) },
  { head: "failed", kind: "n", help: "Requests to the member that ended with an error in the last seconds.", cell: vital(vitals => number(failedOf(vitals))) },
  { head: "size", kind: "n", help: "The size of the member's database, and its share of the quota.",
    cell: vital(vitals => [bytes(vitals.space.db_bytes), vitals.space.quota_bytes > 0 && soft(` (${share(quotaShare(vitals))})`)]) },
  { head: "condition", kind: "text", help: "The findings about the member in a few words, or why its figures are missing.", cell: condition },
]);

const fact = (label, value, kind) => make("span", [soft(label), " ", make("b", value, { class: kind })]);

const chip = member => make("button", [
  isInTrouble(member) ? severityMark(member.severity) : make("i", null, { class: `swatch ${colourOf(member.id)}` }),
  make("span", shortened(visible(member.name), CHIP_CHARACTERS)), member.role === "leader" && make("small", "leader"), member.is_replica && make("small", "replica"),
], { class: health(member), title: `${member.name}: ${member.problem || member.role}`, ...selects("member", member.id) });

onChange(() => {
  const { overview, error } = cluster;
  document.body.classList.toggle("unanswered", Boolean(error));
  if (error) update($("status"), make("b", `no response: ${error}`, { class: "bad" }));
  if (!overview || error) return;
  const local = memberOf(overview.local), replicas = members().filter(member => member.is_replica).length;
  const size = members().length - replicas, serving = overview.serving - overview.serving_replicas;
  update($("facts"), [
    overview.leader ? fact("leader", nameOf(overview.leader)) : fact("leader", "none", "bad"),
    fact("term", number(overview.term)), fact("revision", number(overview.revision)),
    fact("members", `${serving} of ${size}`, serving === size ? undefined : 2 * serving > size ? "warn" : "bad"),
    replicas > 0 && fact("replicas", `${overview.serving_replicas} of ${replicas}`, overview.serving_replicas < replicas ? "warn" : undefined),
  ]);
  update($("version"), `trouped ${local.version}`);
  update($("status"), `through ${local.name} · ${clock(Date.now() / 1000)}`);
  update($("chips"), members().map(chip));
  showMembers(members());
});
