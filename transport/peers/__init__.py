"""Peer networking: the connections between the members of a cluster.

Peer traffic takes one of three routes. All of them carry the same frames (frame.py).

| route         | code                 | carries            | used when                          |
|---------------|----------------------|--------------------|------------------------------------|
| direct TCP    | tcp/                 | Raft messages only | by default, with or without TLS    |
| ZeroMQ        | zeromq/connection.py | all other traffic  | the peer URL is http:// or unix:// |
| ZeroMQ in TLS | zeromq/tls_tunnel.py | all other traffic  | the peer URL is https://           |

A direct connection joins two raft nodes, which saves the hop through each transport actor. The
transport actor owns both ZeroMQ routes (manager.py). They carry snapshots, lease and hash messages,
pings and member lists, and also Raft messages whenever there is no direct connection. That is the
case:

- with --experimental-direct-peer-links=false, with CURVE keys, or at a unix:// URL;
- until the peer's pings have advertised direct connections (an older release may never do so);
- while an https:// peer is reached through the plaintext fallback;
- while network faults are injected.

A *link* is all that a member keeps for one peer: three ZeroMQ connections and their state
(peer.py). A *lane* is a class of traffic, such as Raft appends or snapshot chunks (lanes.py).
Processes that are not yet peers exchange member lists over short-lived ZeroMQ connections
(membership/).
"""
