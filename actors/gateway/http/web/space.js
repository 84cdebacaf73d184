// The sections that name keys: space by prefix as a treemap, and the busiest keys and clients.

import { TIMEOUT_MAX_MS, ask, every, onSignOut, subscribe } from "./api.js";
import { $, make, update } from "./dom.js";
import { squarify } from "./treemap.js";
import { bytes, counted, number } from "./units.js";

const FIGURES = ["keys", "live_bytes", "history_bytes", "versions"];
const TILES_MAX = 40, TABLE_ROWS = 8, HOT_ROWS = 5, HOT_MS = 3000, LABEL_PIXELS_MIN = [44, 24];
const HOT_LISTS = { written_keys: "most written keys", read_keys: "most read keys",
  written_prefixes: "most written prefixes", read_prefixes: "most read prefixes" };
const total = node => node.live_bytes + node.history_bytes;
// `path` runs from the root to the prefix that is shown. `served` is undefined until it is known.
let path = [], measuring = null, served, isInView = false, hasMeasured = false, signOuts = 0;

// A table whose first column holds names, and whose other columns hold numbers.
function grid(heads, rows) {
  const line = (tag, cells) => make("tr", cells.map((cell, i) => make(tag, cell, { class: i ? "n" : "text" })));
  return make("table", [make("thead", line("th", heads)), make("tbody", rows.map(row => line("td", row)))]);
}

// --- space ---------------------------------------------------------------------------------------

function tree(report) {
  const ancestors = [{ ...report.total, name: "", children: [] }];
  for (const entry of report.entries) {
    const node = { ...entry, children: [] };
    ancestors[entry.depth - 1].children.push(node);
    ancestors[entry.depth] = node;
  }
  return ancestors[0];
}

// A node's largest children, and one more part for all that they leave of it.
function parts(node, limit) {
  const shown = node.children.slice(0, limit).map(child => ({ ...child, label: child.name.slice(node.name.length) || child.name }));
  const rest = { label: "(others)", children: [], isRest: true };
  for (const figure of FIGURES) rest[figure] = shown.reduce((left, child) => left - child[figure], node[figure]);
  return total(rest) > 0 ? [...shown, rest] : shown;
}

function show(nodes, { focus = true } = {}) {
  path = nodes; draw();
  if (focus) $("space-path").lastElementChild.focus();
}

function tile(part, box) {
  const opens = part.children.length > 0;
  const title = `${part.name ?? part.label}: ${bytes(part.live_bytes)} live, ${bytes(part.history_bytes)} history, ${counted(part.keys, "key")}`;
  const made = make(opens ? "button" : "div", null,
    { class: part.isRest ? "tile rest" : "tile", title, "aria-label": title, ...(opens ? {} : { role: "img" }) });
  Object.assign(made.style, { left: `${box.x}px`, top: `${box.y}px`, width: `${box.width}px`, height: `${box.height}px` });
  made.style.setProperty("--history", `${100 * part.history_bytes / total(part)}%`);
  if (box.width >= LABEL_PIXELS_MIN[0] && box.height >= LABEL_PIXELS_MIN[1]) made.append(make("b", part.label));
  if (box.width >= LABEL_PIXELS_MIN[0] && box.height >= 2 * LABEL_PIXELS_MIN[1]) made.append(make("span", bytes(total(part))));
  if (opens) made.onclick = () => show([...path, part]);
  return made;
}

function drawTreemap() {
  const map = $("treemap"), tiles = path.length ? parts(path.at(-1), TILES_MAX).sort((a, b) => total(b) - total(a)) : [];
  map.hidden = !tiles.length;
  const boxes = squarify(tiles.map(total), map.clientWidth, map.clientHeight);
  map.replaceChildren(...tiles.map((part, i) => tile(part, boxes[i])));
}

function draw() {
  drawTreemap();
  $("space-path").replaceChildren(...path.map((node, i) => {
    const crumb = make("button", i ? node.name.slice(path[i - 1].name.length) : "all keys");
    crumb.onclick = () => show(path.slice(0, i + 1));
    return crumb;
  }));
  const rows = (path.length ? parts(path.at(-1), TABLE_ROWS) : []).map(part =>
    [part.label, number(part.keys), bytes(part.live_bytes), bytes(part.history_bytes), number(part.versions)]);
  $("space-table").replaceChildren(...rows.length ? [grid(["prefix or key", "keys", "live", "history", "versions"], rows)] : []);
}

function endMeasurement(text) {
  measuring?.close(); measuring = null;
  $("space-progress").hidden = true; $("measure").disabled = false; update($("space-summary"), text);
}

function measured(report) {
  const { keys, live_bytes, history_bytes } = report.total;
  endMeasurement(`${number(keys)} ${keys === 1 ? "key" : "keys"} at revision ${report.revision}: ${bytes(live_bytes)} live, `
    + `${bytes(history_bytes)} history. ${bytes(report.in_use_bytes)} count against the quota, ${bytes(report.size_bytes)} on disk.`);
  // Skip the levels that one prefix has to itself, such as /registry/.
  const nodes = [tree(report)];
  for (let only; (only = parts(nodes.at(-1), 2)).length === 1 && only[0].children.length;) nodes.push(only[0]);
  show(nodes, { focus: false });
}

// A measurement reads every key, so only the first one starts without a click.
function measure() {
  hasMeasured = true;
  $("measure").disabled = true; $("space-progress").hidden = false; $("space-progress").value = 0;
  measuring = subscribe("usage?depth=6&limit=1000", {
    message({ data }) {
      const line = JSON.parse(data);
      if (line.usage) measured(line.usage);
      else if (line.error) endMeasurement(`The measurement failed: ${line.error}`);
      else $("space-progress").value = line.progress;
    },
    error: () => endMeasurement("The member refused the measurement. Try again later."),
  });
}

// --- load ----------------------------------------------------------------------------------------

function drawHot(report) {
  const rate = row => row.per_second.toFixed(row.per_second < 100 ? 1 : 0);
  $("hot-summary").textContent = `${number(report.writes.count)} writes and ${number(report.reads.count)} reads in the last ${Math.round(report.seconds)} s`
    + (report.sampled_one_in > 1 ? ", estimated from samples." : ".")
    + (report.missing.length ? ` No answer from ${report.missing.join(", ")}.` : "");
  const tables = Object.entries(HOT_LISTS).filter(([name]) => report[name].length).map(([name, title]) =>
    grid([title, "per second"], report[name].slice(0, HOT_ROWS).map(row => [row.name, rate(row)])));
  const clients = report.clients.slice(0, HOT_ROWS).map(row => [row.user ? `${row.user} at ${row.address}` : row.address, rate(row)]);
  if (clients.length) tables.push(grid(["busiest clients", "per second"], clients));
  update($("hot-lists"), tables);
}

async function refresh() {
  const before = signOuts;
  served ??= (await ask("keys.json", TIMEOUT_MAX_MS)).served;
  $("measure").hidden = !served; $("hot").hidden = !served;
  if (!served) $("space-summary").textContent = "Key names are not served on a metrics URL. Open this page on a client URL.";
  if (!served || !isInView || before !== signOuts) return;
  if (!hasMeasured) measure();
  const report = await ask("hot.json", TIMEOUT_MAX_MS);
  if (before === signOuts) drawHot(report);
}

onSignOut(() => {
  signOuts++; hasMeasured = false;
  endMeasurement(""); show([], { focus: false });
});
$("measure").onclick = measure;
new ResizeObserver(drawTreemap).observe($("space"));
const inView = new Set(), observer = new IntersectionObserver(changes => {
  for (const { target, isIntersecting } of changes) inView[isIntersecting ? "add" : "delete"](target);
  const wasInView = isInView;
  isInView = inView.size > 0;
  if (isInView && !wasInView) refresh().catch(error => console.debug(`keys: ${error}`));
});
observer.observe($("space")); observer.observe($("hot"));
every(HOT_MS, refresh);
