// The faults that the page offers. Each has its label, what it does, and any further fields of its request.

const DELAY_MS = 200, SLOW_MS = 100, CALL_DELAY_MS = 500;
const WATCHDOG = "; the watchdog restarts an actor that makes no progress for about 4 s";

// By the subject that is selected.
export const FAULTS = {
  actor: {
    suspend: ["stop handling messages, without alarming the watchdog"], slow: [`delay every message by ${SLOW_MS} ms`, { ms: SLOW_MS }],
    freeze: [`send SIGSTOP${WATCHDOG}`], hang: [`spin in a handler${WATCHDOG}`], crash: ["raise an exception"], kill: ["send SIGKILL"],
    resume: ["end a freeze, suspension or hang"],
  },
  edge: { cut: ["drop every message", { verb: "drop" }], slow: [`delay messages by ${DELAY_MS} ms`, { verb: "delay", ms: DELAY_MS }], duplicate: ["send every message twice"] },
  link: {
    cut: ["drop all traffic, in both directions"], slow: [`delay one direction by ${DELAY_MS} ms`, { verb: "delay", ms: DELAY_MS }],
    lossy: ["drop half of the messages in one direction", { verb: "drop", ratio: 0.5 }], mend: ["clear the link's faults"],
  },
  member: { isolate: ["cut the links to all peers", { verb: "cut" }], "slow disk": [`delay every sync by ${DELAY_MS} ms`, { verb: "fsync-slow", ms: DELAY_MS }] },
};

// For the clients of a member. The second item names the form's fields that the fault takes.
export const CLIENT_FAULTS = {
  "lose-response": ["apply writes, but answer with an error", ["for", "prefix"]],
  "fail-calls": ["fail calls without executing them", ["for", "prefix"]],
  "delay-calls": [`hold calls for ${CALL_DELAY_MS} ms`, ["for", "prefix"], { ms: CALL_DELAY_MS }],
  "stall-watch": ["withhold the events of watchers", ["for", "prefix"]],
  "cancel-watch": ["cancel watchers", ["prefix"]],
  compact: ["compact the cluster's history now, and cancel watchers as compacted", ["prefix"]],
  "expire-lease": ["expire the leases of the keys with the prefix now", ["prefix"]],
  "no-leader": ["report no leader, and fail the calls that need one", ["for"]],
  "fill-quota": ["raise the NOSPACE alarm", ["for"]],
  "change-leader": ["transfer leadership to another member", []],
};

// For a member of `trouped demo`.
export const DEMO_VERBS = { stop: ["stop the member with SIGTERM, until it is started again"], start: ["start the stopped member"] };
