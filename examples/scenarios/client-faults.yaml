name: Client faults
description: Responses are lost, calls fail, and watchers are cancelled and overtaken by a compaction.
load:
  duration: 10s
faults:
  - {at: 1s, fault: lose-response, ratio: 0.5, for: 1.5s}
  - {at: 3s, fault: fail-calls, method: [Range, Txn], error: leader-changed, for: 1s}
  - {at: 4s, fault: delay-calls, method: Put, ms: 200, for: 1s}
  - {at: 5s, fault: cancel-watch}
  - {at: 5.5s, fault: stall-watch, member: follower, for: 1.5s}
  - {at: 6.5s, fault: compact}
  - {at: 7.5s, fault: no-leader, member: follower, for: 1s}
  - {at: 9s, fault: fill-quota, for: 0.5s}
