// A live list of an actor's messages, which scrolls in its own box and follows the newest line.

import { TIMEOUT_MAX_MS, ask, parseJson, sleep, subscribe } from "./api.js";
import { at } from "./cluster.js";
import { make, soft, update } from "./dom.js";
import { sender } from "./mailbox.js";
import { clock, counted } from "./units.js";

const LINES_MAX = 300, SHOW_MS = 200;

const isRaft = one => one.members || "from_" in one.fields;
const line = one => `${clock(one.ts, true)} ${one.direction === "in" ? "◀" : "▶"} ${sender(one, "peer").padEnd(11)}  ${isRaft(one) ? one.summary
  : `${one.type} #${one.sequence}  ${counted(one.items, "item")}, ${counted(one.bytes, "byte")}  ${JSON.stringify(one.fields)}`}`;

function stream(actor, add, note) {
  return subscribe(`tap/${encodeURIComponent(actor)}?stream`, {
    message: message => add([parseJson(message.data)]),
    missed: message => note(`${JSON.parse(message.data).messages} messages were skipped because the tap fell behind.`),
    failed: message => note(JSON.parse(message.data).error),
    error: () => note("The tap was refused; too many may be open."),
  });
}

// Another member's messages cannot be streamed, so they arrive as samples.
function sample(member, actor, add, note) {
  let isOpen = true;
  (async () => {
    while (isOpen) {
      if (!document.hidden) await ask(`tap/${encodeURIComponent(actor)}.json${at(member)}`, TIMEOUT_MAX_MS).then(
        messages => { add(messages); note("On another member, a tap shows samples of up to 100 messages."); },
        error => note(error.message));
      await sleep(2 * SHOW_MS);
    }
  })();
  return { close() { isOpen = false; } };
}

// Opens a tap and shows it in `container`. Returns an object whose `close()` ends the tap.
export function openTap(container, member, actor) {
  const box = make("pre", "No message has passed since the tap was opened.", { id: "tap", tabindex: 0, "aria-label": `Messages of ${actor}` });
  const remark = soft("Keys and values are never shown. Scroll up to pause.", "p");
  let lines = [], due = 0;
  const show = () => {
    due = 0;
    if (box.scrollTop + box.clientHeight < box.scrollHeight - 8) return;  // the user is reading older lines
    update(box, lines.join("\n"));
    box.scrollTop = box.scrollHeight;
  };
  const add = messages => {
    lines = [...lines, ...messages.map(line)].slice(-LINES_MAX);
    if (lines.length) due ||= setTimeout(show, SHOW_MS);
  };
  const note = text => update(remark, text);
  container.replaceChildren(box, remark);
  return at(member) ? sample(member, actor, add, note) : stream(actor, add, note);
}
