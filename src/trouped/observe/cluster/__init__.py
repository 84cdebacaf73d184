"""Observes all members of a cluster through one of them, over the peer links.

Each member answers queries about itself (`queries.py`). The member that a user has connected to
sends a query to all members (`members.py`), and merges their answers (`overview.py`, `traces.py`).
"""
