"""Values in shared memory that one actor writes, and on which other processes base decisions.

Examples are the leader's ID and the applied index. `slots.py` explains the rules for using such
values. Each `*_state.py` module declares the values of one kind of actor. Metrics counters
(`actors/metrics/layout.py`) live in a separate region and are read only for display.
"""
