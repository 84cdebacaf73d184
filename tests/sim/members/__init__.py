"""Simulates clusters of whole members: their unchanged actors and start-up code, on real SQLite.

A seed draws the flags (plan.py), the clients' requests (workloads/) and the faults (nemesis.py).
Every answer is checked against the history that Raft has committed (history.py).
"""
