name: Actor crashes
description: Actors die, freeze and lose messages, while their members keep running.
load:
  duration: 10s
faults:
  - {at: 1s, fault: kill, member: leader, target: applier}
  - {at: 2s, fault: kill, member: leader, target: raft-node}
  - {at: 3s, fault: crash, member: follower, target: gateway-0}
  - {at: 4s, fault: freeze, member: follower, target: applier, for: 1.5s}
  - {at: 6s, fault: drop, member: all, target: "applier:gateway-0", ratio: 0.2, for: 1s}
  - {at: 8s, fault: fsync-slow, member: leader, ms: 100, for: 1s}
