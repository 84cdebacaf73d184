"""Live migration: the replicated state of a cluster that follows a *source* cluster (--follow).

`state.py` has the phases and their transitions, `apply.py` applies the Raft entries that carry the
source's data, and `changes.py` works out what those entries must contain.
"""
