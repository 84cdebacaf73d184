name: Read replicas
description: One replica is cut off and another restarts, and then the leader fails.
cluster:
  size: 3
  replicas: 2
  flags: [--election-timeout=500, --heartbeat-interval=50]
load:
  duration: 10s
  clients: 10
faults:
  - {at: 1s, fault: cut, member: r1, for: 2s}
  - {at: 2s, fault: kill-member, member: r2, for: 1s}
  - {at: 6s, fault: kill-member, member: leader, for: 2s}
