// Formats what the detail panel shows about an actor: its state, its mailbox and its flight recorder.

import { make, soft } from "./dom.js";
import { ARROWS, SILENT, mailbox } from "./mailbox.js";
import { plainTable } from "./table.js";
import { clock, duration } from "./units.js";

const RECORDS_SHOWN = 80;

// Flattens nested maps and lists into dotted names, like cli/render/state.py.
function flat(value, prefix = "") {
  if (value === null || typeof value !== "object")
    return [[prefix, value === null || value === "" ? "–" : typeof value === "boolean" ? (value ? "yes" : "no") : String(value)]];
  const pairs = Array.isArray(value) ? value.map((one, i) => [one?.name || one?.id || i, one]) : Object.entries(value);
  return pairs.flatMap(([key, one]) => flat(one, prefix ? `${prefix}.${key}` : String(key)));
}

export const fields = value => make("dl", flat(value).map(([name, text]) =>
  make("div", [make("dt", name.split(/(?<=\.)/).map(part => [part, make("wbr")])), make("dd", text)])), { class: "fields" });

const raftNumbers = row => ["term", "index"].filter(name => row[name]).map(name => `, ${name} ${row[name]}`).join("");
const TYPE = { head: "type", help: "the message's class.", cell: row => row.type + raftNumbers(row) };
const SIZES = [
  { head: "items", kind: "n", help: "the requests or entries in it.", cell: row => row.direction !== "local" && row.items },
  { head: "seq", kind: "n", help: "its number on its edge.", cell: row => row.direction !== "local" && !("term" in row) && row.sequence },
  { head: "bytes", kind: "n", help: "its encoded size.", cell: row => row.direction !== "local" && row.bytes },
];
const RECORDED = [
  { head: "time", help: "when the message was sent or its handler began.", cell: row => clock(row.ts, true) },
  { head: "peer", help: "the sender (◀) or receiver (▶).", cell: row => `${ARROWS[row.direction] ?? ""} ${row.peer}` }, TYPE,
  { head: "wait", kind: "n", help: "its time in the mailbox.", cell: row => row.direction === "in" && row.wait_ns === null ? "unknown" : duration(row.wait_ns) },
  { head: "work", kind: "n", help: "its time in the handler.", cell: row => row.unfinished ? "unfinished" : duration(row.work_ns) }, ...SIZES,
];

// For each debug route about an actor, the function that formats its response.
export const ACTOR_VIEWS = {
  state: ({ answers, state, figures = state }) => !answers ? soft(SILENT, "p") : flat(figures).length ? fields(figures) : soft("This actor reports no state.", "p"),
  peek: mailbox,
  recorder: rows => rows.length ? plainTable(RECORDED, rows.slice(-RECORDS_SHOWN).reverse()) : soft("No messages are recorded.", "p"),
};
