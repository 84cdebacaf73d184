name: Partitions
description: The leader is isolated, then a follower, and then the links lose and delay messages.
cluster:
  size: 5
  flags: [--election-timeout=500, --heartbeat-interval=50]
load:
  duration: 12s
  clients: 10
faults:
  - {at: 1s, fault: cut, member: leader, for: 3s}
  - {at: 5s, fault: cut, member: follower, for: 2s}
  - {at: 8s, fault: drop, member: leader, target: follower, ratio: 30%, for: 3s}
  - {at: 8s, fault: delay, member: follower, target: leader, ms: 80, for: 3s}
