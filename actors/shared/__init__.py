"""Coordination state: shared memory that one actor writes and other processes read to decide.

`slots.py` explains the rules. Each `*_state.py` module declares the slots of one kind of actor.
Counters (`actors/metrics/layout.py`) live in a separate region and are read only for display.
"""
