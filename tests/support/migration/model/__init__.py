"""A seeded model of a live migration, in virtual time.

The mirror's jobs, a gateway's relay, the client of the source and the state machine are the real
ones. The network, the source's API and the copy's Raft log are modelled.
"""
