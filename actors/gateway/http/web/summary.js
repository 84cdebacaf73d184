// The header's summary of the cluster, and the table of its members.

import { cluster, colourOf, memberOf, members, nameOf, onChange, selects } from "./cluster.js";
import { $, classes, make, soft, update } from "./dom.js";
import { explainedTable } from "./table.js";
import { clock, number } from "./units.js";

const live = figure => member => member.problem ? "–" : number(figure(member));
export const health = member => member.problem ? "bad" : ["leader", "follower"].includes(member.role) ? "" : "warn";
export const roleOf = member => make("span", member.role, { class: classes("role", member.role === "leader" && "leads", health(member)) });

function condition(member) {
  if (member.problem) return make("span", member.problem + (member.seenAt ? ` since ${clock(member.seenAt)}` : ""), { class: "bad" });
  const { troubles } = member;
  return make("span", troubles.join(", ") || "healthy", { class: troubles.length ? "warn" : "good" });
}

const showMembers = explainedTable($("members"), "member-rows", [
  { head: "member", help: "The member's --name.",
    cell: member => make("button", [make("i", null, { class: `swatch ${colourOf(member.id)}` }), member.name], { title: `ID ${member.id}`, ...selects("member", member.id) }) },
  { head: "role", help: "The member's role in Raft. A deposed leader has not yet learned of the newer term.", cell: roleOf },
  { head: "term", kind: "n", help: "The member's Raft term, which each election increases.", cell: live(member => member.raft.term) },
  { head: "revision", kind: "n", cell: live(member => member.raft.revision),
    help: "The revision of the member's database. Members are measured at slightly different moments." },
  { head: "lag", kind: "n", cell: member => number(member.lag),
    help: "Committed Raft entries that the member has not acknowledged, as the leader counts them. A follower that the leader does not need for a quorum gets its entries in batches, a little later." },
  { head: "unapplied", kind: "n", cell: live(member => Math.max(0, member.raft.commit_index - member.raft.applied_index)),
    help: "Entries that the member knows to be committed, but that its applier has not applied yet." },
  { head: "writes/s", kind: "n", help: "Requests that the member's applier executes per second.", cell: live(member => member.writes_per_second) },
  { head: "condition", kind: "text", help: "Actors that are not running or have a backlog, peers that do not answer, or why the member's figures are missing.", cell: condition },
]);

const fact = (label, value, kind) => make("span", [soft(label), " ", make("b", value, { class: kind })]);

onChange(() => {
  const { overview, error } = cluster;
  document.querySelector("main").classList.toggle("stale", Boolean(error));
  if (error) update($("status"), make("b", `no response: ${error}`, { class: "bad" }));
  document.title = overview ? `trouped: ${nameOf(overview.local)}` : "trouped";
  if (!overview || error) return;
  const answering = members().filter(member => !member.problem).length, local = memberOf(overview.local);
  update($("facts"), [
    overview.leader ? fact("leader", nameOf(overview.leader)) : fact("leader", "none", "bad"),
    fact("term", number(overview.term)), fact("revision", number(overview.revision)),
    fact("members", `${answering} of ${members().length}`, answering < members().length ? "bad" : undefined),
  ]);
  update($("version"), `trouped ${local.version}`);
  update($("status"), `through ${local.name} · ${clock(Date.now() / 1000)}`);
  showMembers(members());
});
