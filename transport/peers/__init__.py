"""Peer networking: the connections between the members of a cluster.

Peer traffic takes one of three routes. All of them carry the same frames (frame.py).

| route         | code                 | carries            | used when                          |
|---------------|----------------------|--------------------|------------------------------------|
| direct TCP    | tcp/                 | Raft messages only | by default, with or without TLS    |
| ZeroMQ        | zeromq/connection.py | all other traffic  | the peer URL is http:// or unix:// |
| ZeroMQ in TLS | zeromq/tls_tunnel.py | all other traffic  | the peer URL is https://           |

A direct connection joins the raft nodes of two members, which saves the hop through each member's
transport actor. The transport actor owns both ZeroMQ routes (manager.py). They carry snapshots,
lease and hash messages, pings and member lists. They also carry Raft messages whenever there is no
direct connection, which happens in these cases:

- The member runs with --experimental-direct-peer-links=false or with CURVE keys (ZeroMQ's own
  encryption), or the peer has a unix:// URL.
- The peer's pings have not yet advertised direct connections.
- The direct connection has broken, and has not been dialled again yet.

Injected network faults change no route: they apply to the direct connections too.

A *link* is all that a member keeps for one peer: three ZeroMQ connections and their state
(peer.py). A *lane* is a class of traffic, such as Raft appends or snapshot chunks (lanes.py).
Processes that are not yet peers exchange member lists over short-lived ZeroMQ connections
(membership/).
"""
