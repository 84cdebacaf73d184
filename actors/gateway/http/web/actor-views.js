// Formats what the detail panel shows about an actor: its state, its mailbox and its flight recorder.

import { make, soft } from "./dom.js";
import { plainTable } from "./table.js";
import { clock, duration, seconds } from "./units.js";

const SILENT = "The actor is not responding: it is frozen, dead or still starting.", RECORDS_SHOWN = 80;

// Flattens nested maps and lists into dotted names, like cli/render/state.py.
function flat(value, prefix = "") {
  if (value === null || typeof value !== "object")
    return [[prefix, value === null || value === "" ? "–" : typeof value === "boolean" ? (value ? "yes" : "no") : String(value)]];
  const pairs = Array.isArray(value) ? value.map((one, i) => [one?.name || one?.id || i, one]) : Object.entries(value);
  return pairs.flatMap(([key, one]) => flat(one, prefix ? `${prefix}.${key}` : String(key)));
}

export const fields = value => make("dl", flat(value).map(([name, text]) =>
  make("div", [make("dt", name.split(/(?<=\.)/).map(part => [part, make("wbr")])), make("dd", text)])), { class: "fields" });

// A message's sender or receiver, with the members for which it is relayed.
export const sender = (row, field = "sender") => row[field] + (row.members?.length ? ` (${row.members.join(", ")})` : "");

const raftNumbers = row => ["term", "index"].filter(name => row[name]).map(name => `, ${name} ${row[name]}`).join("");
const TYPE = { head: "type", help: "the message's class.", cell: row => row.type + raftNumbers(row) };
const SIZES = [
  { head: "items", kind: "n", help: "the requests or entries in it.", cell: row => row.direction !== "local" && row.items },
  { head: "seq", kind: "n", help: "its number on its edge.", cell: row => row.direction !== "local" && !("term" in row) && row.sequence },
  { head: "bytes", kind: "n", help: "its encoded size.", cell: row => row.direction !== "local" && row.bytes },
];
const QUEUED = [
  { head: "from", help: "the sender.", cell: row => sender(row) },
  { head: "message", kind: "text", help: "decoded if the actor has read it, as a suspended one has.", cell: row => row.summary ?? row.type },
  { head: "age", kind: "n", help: "the time since it was sent.", cell: row => row.age_seconds === null ? "unknown" : seconds(row.age_seconds) }, ...SIZES,
];
const RECORDED = [
  { head: "time", help: "when the message was sent or its handler began.", cell: row => clock(row.ts, true) },
  { head: "peer", help: "the sender (◀) or receiver (▶).", cell: row => `${{ in: "◀", out: "▶" }[row.direction] ?? ""} ${row.peer}` }, TYPE,
  { head: "wait", kind: "n", help: "its time in the mailbox.", cell: row => row.direction === "in" && row.wait_ns === null ? "unknown" : duration(row.wait_ns) },
  { head: "work", kind: "n", help: "its time in the handler.", cell: row => row.unfinished ? "unfinished" : duration(row.work_ns) }, ...SIZES,
];

function peek({ actor, waiting, messages, stats, handling = [], unread_bytes: unread = {}, notice }) {
  const senders = [...Object.entries(waiting).map(([name, count]) => `${count} from ${name}`),
    ...Object.entries(unread).map(([name, size]) => `${size} unread bytes from ${name}`),
    ...actor.name === "raft-node" && !stats ? ["an unknown amount from its peers"] : []].join(", ");
  const doing = actor.doing ? `, handling ${actor.doing} for ${seconds(actor.doing_seconds)}` : actor.state === "suspended" ? "" : ", idle";
  const leftOut = Object.values(waiting).reduce((sum, count) => sum + count, -messages.length);
  return [
    make("p", `${actor.state}${doing}. In the mailbox: ${senders || "nothing"}.${leftOut > 0 ? ` Of these, ${leftOut} are not listed.` : ""}`),
    Boolean(notice) && make("p", notice, { class: "warn" }),
    handling.map(one => make("p", `In progress: ${one.summary}, from ${sender(one)}`)),
    messages.length > 0 && plainTable(QUEUED, messages),
    stats ? [make("h3", "State reported by the actor"), fields(stats)] : soft(SILENT, "p"),
  ];
}

// For each debug route about an actor, the function that formats its response.
export const ACTOR_VIEWS = {
  state: found => found.answers ? fields(found.state) : soft(SILENT, "p"),
  peek,
  recorder: rows => rows.length ? plainTable(RECORDED, rows.slice(-RECORDS_SHOWN).reverse()) : soft("No messages are recorded.", "p"),
};
