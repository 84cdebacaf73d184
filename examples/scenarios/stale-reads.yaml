# This scenario ends with a violation, on trouped as on etcd. It shows what one looks like.
name: Stale reads
description: Serializable reads are not linearizable. A follower may lag, or be cut off.
load:
  duration: 5s
  reads: serializable
  mix: {get: 4, put: 1}
faults:
  - {at: 1s, fault: cut, member: follower, for: 3s}
