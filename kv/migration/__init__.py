"""Live migration: the replicated state of a cluster that follows a *source* cluster (--follow).

`state.py` has the phases and their transitions, `apply.py` applies the Raft entries that carry the
source's data, and `changes.py` works out what those entries must contain. The other modules judge
the source's answers: whether it is the cluster that was copied (`identity.py`), whose alarms it has
(`fences.py`), and whether its users may have changed (`auth_polls.py`).
"""
