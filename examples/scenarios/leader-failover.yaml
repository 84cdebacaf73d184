name: Leader failover
description: The leader is killed, frozen and replaced on purpose. Nothing may be lost or reordered.
load:
  duration: 12s
faults:
  - {at: 1s, fault: kill-member, member: leader, for: 2s}
  - {at: 6s, fault: freeze-member, member: leader, for: 3s}
  - {at: 11s, fault: change-leader}
expect:
  max-write-pause: 5s
