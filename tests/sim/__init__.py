"""Deterministic simulation: a whole cluster in one process, driven by a seed, and its checkers.

A seed determines everything; odd seeds use Raft's direct connections, and even ones the transport.
In one seed of eight, the network also drops the last entries of appends.

`python -m tests.sim --manage-members` also wipes disks and disturbs joins. `--mistakes` runs two
clusters with equal names, and swaps addresses, restores, copies and rolls back data, and steps
clocks. `--wrong-data` damages a member's Raft log or makes its state machine miscalculate, and
allows five seconds of wrong reads. In all other runs and tests, a differing state hash is a
failure.
"""
