// The diagram of each member's actors, with mailbox depths on the actors and message rates on the edges.

import { colourOf, justRestarted, members, onChange, selects } from "./cluster.js";
import { $, classes, make, soft, svg, update } from "./dom.js";
import { roleOf } from "./summary.js";
import { number, seconds } from "./units.js";

const WIDTH = 420, GATEWAYS_WIDTH = 330, HEIGHT = 330, BOX_HEIGHT = 40;
const PEERS = "other members", CLIENTS = "clients", DATABASE = "database", OUTSIDE = [PEERS, CLIENTS, DATABASE];
const BOXES = {  // centre and width
  "raft-node": [100, 164, 124], applier: [330, 164, 124], [PEERS]: [38, 242, 68],
  lessor: [170, 242, 84], compactor: [268, 242, 92], snapshotter: [370, 242, 94], transport: [130, 310, 124],
  [CLIENTS]: [150, 20, 124], [DATABASE]: [376, 20, 80],
};

// A few messages are a backlog only if a finding names their actor.
const BACKLOG_DEPTH = 20;
const hasBacklog = (member, actor) =>
  actor.mailbox_depth >= BACKLOG_DEPTH || (actor.has_backlog && member.troubles.some(trouble => trouble.includes(actor.name)));

function boxesOf(member) {
  const gateways = member.actors.filter(actor => actor.name.startsWith("gateway-")), step = Math.min(150, GATEWAYS_WIDTH / gateways.length);
  const placed = gateways.map((actor, i) => [actor.name, [GATEWAYS_WIDTH / 2 + step * (i - (gateways.length - 1) / 2), 86, Math.min(124, step - 6)]]);
  // Optional actors go beside the transport.
  const others = member.actors.filter(actor => !BOXES[actor.name] && !gateways.includes(actor));
  return { ...BOXES, ...Object.fromEntries([...placed, ...others.map((actor, i) => [actor.name, [260 + 106 * i, 310, 100]])]) };
}

// Returns the member's edges, with the raft node's direct connections to all peers merged into one pair.
function edgesOf(member) {
  const isActor = name => member.actors.some(actor => actor.name === name), merged = new Map();
  for (const edge of member.edges) {
    const [sender, receiver] = [edge.sender, edge.receiver].map(end => isActor(end) || end === CLIENTS ? end : PEERS), key = `${sender}:${receiver}`;
    const sum = merged.get(key) ?? { key, sender, receiver, rate: 0, depth: 0 };
    sum.rate += edge.sent_per_second; sum.depth += edge.depth;
    merged.set(key, sum);
  }
  return [...merged.values()].sort((a, b) => a.key.localeCompare(b.key)).concat(databaseEdges(member));
}

// The applier writes the database, and gateways read it directly.
function databaseEdges(member) {
  const edge = (sender, receiver, rate, unit) => ({ key: `${sender}:${receiver}`, sender, receiver, rate: rate ?? 0, depth: 0, unit });
  const gateways = member.actors.filter(actor => actor.name.startsWith("gateway-"));
  return [edge("applier", DATABASE, member.writes_per_second, "writes"), ...gateways.map(actor => edge(DATABASE, actor.name, actor.reads_per_second, "reads"))];
}

// Returns the ends of an arrow between two boxes. It keeps to its right, beside the opposite arrow.
function route([x1, y1, width1], [x2, y2, width2]) {
  if (y1 === y2) {
    const side = Math.sign(x2 - x1);
    return [x1 + side * width1 / 2, y1 + side * 7, x2 - side * width2 / 2, y2 + side * 7];
  }
  const down = Math.sign(y2 - y1), towards = (from, to, width) => Math.max(12 - width / 2, Math.min(width / 2 - 12, (to - from) / 4));
  const apart = -down * Math.min(11, 5 * Math.hypot(x2 - x1, y2 - y1) / Math.abs(y2 - y1));
  return [x1 + towards(x1, x2, width1) + apart, y1 + down * BOX_HEIGHT / 2, x2 + towards(x2, x1, width2) + apart, y2 - down * BOX_HEIGHT / 2];
}

function arrow(member, edge, boxes) {
  const [x1, y1, x2, y2] = route(boxes[edge.sender], boxes[edge.receiver]), ends = { x1, y1, x2, y2 };
  const receiver = member.actors.find(actor => actor.name === edge.receiver), isStuck = edge.depth > 0 && hasBacklog(member, receiver);
  const isLocal = ![edge.sender, edge.receiver].some(end => OUTSIDE.includes(end)), isIdle = !edge.rate && !isStuck;
  const label = `${edge.sender} → ${edge.receiver}: ${edge.rate} ${edge.unit ?? "messages"} a second, ${edge.depth} waiting`;
  const width = isIdle ? 1 : 1 + 0.8 * Math.log10(1 + edge.rate), degrees = Math.atan2(y2 - y1, x2 - x1) * 180 / Math.PI;
  const along = share => ({ x: x1 + (x2 - x1) * share, y: y1 + (y2 - y1) * share + 4 });
  const isClients = [edge.sender, edge.receiver].includes(CLIENTS);  // their box shows the rate
  const kind = classes("edge", isIdle && "idle", isStuck && "backlog");
  return {
    isIdle,
    line: svg("g", { class: kind, ...isLocal && selects("edge", member.id, edge.key) }, [
      svg("title", {}, label), svg("line", { ...ends, class: "hit" }), svg("line", { ...ends, class: "wire", "stroke-width": width.toFixed(1) }),
      !isIdle && svg("path", { d: "M1 0L-8 -4.5L-8 4.5Z", transform: `translate(${x2} ${y2}) rotate(${degrees})` }),
    ]),
    text: !isIdle && !isClients && svg("g", { class: `${kind} label` }, svg("text", along(Math.abs(y2 - y1) > 120 ? 0.2 : 0.3), number(edge.rate))),
  };
}

function box(member, actor, [x, y, width]) {
  const isNarrow = width < 80, isRunning = actor.state === "running", isBacklog = hasBacklog(member, actor), isNew = justRestarted(member, actor);
  const kind = ["failed", "stopped", "backoff"].includes(actor.state) ? "bad" : !isRunning || isBacklog ? "warn" : isNew ? "restarted" : "";
  const mailbox = isNarrow ? number(actor.mailbox_depth)
    : isBacklog && actor.mailbox_depth < BACKLOG_DEPTH ? `${actor.mailbox_depth} for ${seconds(actor.oldest_seconds)}` : `mailbox ${number(actor.mailbox_depth)}`;
  const detail = !isRunning ? actor.state + (actor.mailbox_depth ? ` · ${actor.mailbox_depth}` : "") : isNew && !isBacklog ? "restarted" : mailbox;
  const oldest = actor.oldest_seconds ? `, the oldest for ${seconds(actor.oldest_seconds)}` : "";
  const label = `${actor.name} of ${member.name}: ${actor.state}, ${actor.mailbox_depth} waiting${oldest}, ${actor.restarts} restarts`;
  const left = -width / 2, top = -BOX_HEIGHT / 2;
  return svg("g", { class: classes("node", kind), transform: `translate(${x} ${y})`, role: "button", tabindex: 0, "aria-label": label,
    ...selects("actor", member.id, actor.name) }, [
    svg("title", {}, label), svg("rect", { x: left, y: top, width, height: BOX_HEIGHT, rx: 7 }),
    svg("rect", { x: left + 5, y: -top - 4, width: (width - 10) * Math.min(1, actor.busy), height: 2.5, class: "busy" }),
    svg("text", { y: -3, class: "name" }, isNarrow ? actor.name.replace("gateway", "gw") : actor.name), svg("text", { y: 11, class: "detail" }, detail),
    actor.restarts > 0 && svg("g", { class: classes("badge", (isNew || actor.used > 0) && "recent"), transform: `translate(${-left - 6} ${top + 4})` }, [
      svg("circle", { r: 8 }), svg("text", { y: 3.5 }, actor.restarts > 99 ? "99+" : actor.restarts)]),
  ]);
}

function outsideBox(end, name, title, detail, isBad) {
  const [x, y, width] = BOXES[end];
  return svg("g", { class: classes("node outside", isBad && "bad"), transform: `translate(${x} ${y})` }, [
    svg("title", {}, title), svg("rect", { x: -width / 2, y: -BOX_HEIGHT / 2, width, height: BOX_HEIGHT, rx: 7 }),
    svg("text", { y: -3, class: "name" }, name), svg("text", { y: 11, class: "detail" }, detail),
  ]);
}

function outsideBoxes({ peers, edges, raft }) {
  const active = peers.filter(peer => peer.state === "active").length;
  const calls = edges.filter(edge => edge.sender === CLIENTS).map(edge => edge.sent_per_second);
  return [
    peers.length > 0 && outsideBox(PEERS, "peers", "the other members' raft nodes", `${active} of ${peers.length}`, active < peers.length),
    outsideBox(CLIENTS, CLIENTS, "this member's clients", calls.length ? `${number(calls.reduce((a, b) => a + b))} calls/s` : ""),
    outsideBox(DATABASE, DATABASE, `this member's database, at revision ${raft.revision}`, "SQLite"),
  ];
}

function diagram(member) {
  const boxes = boxesOf(member), hasPeers = member.peers.length > 0;
  const drawn = edgesOf(member).filter(edge => [edge.sender, edge.receiver].every(end => hasPeers || end !== PEERS));
  const arrows = drawn.map(edge => arrow(member, edge, boxes));
  // Idle edges lie below the others, so that a click reaches a busy one.
  return svg("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, class: classes("diagram", member.problem && "stale") }, [
    svg("g", {}, arrows.filter(one => one.isIdle).map(one => one.line)), svg("g", {}, arrows.filter(one => !one.isIdle).map(one => one.line)),
    svg("g", {}, arrows.map(one => one.text)),
    svg("g", {}, [member.actors.map(actor => box(member, actor, boxes[actor.name])), outsideBoxes(member)]),
  ]);
}

const card = member => make("article", [
  make("h3", [make("i", null, { class: `swatch ${colourOf(member.id)}` }), member.name, " ", member.role !== "unknown" && roleOf(member), " ",
    member.problem ? make("span", member.problem, { class: "bad" }) : soft(`term ${member.raft.term}`)]),
  member.actors ? diagram(member) : soft("This member's actors cannot be shown.", "p"),
], { class: classes(member.role === "leader" && "leads", member.problem && "down") });

onChange(() => update($("diagrams"), members().map(card)));
