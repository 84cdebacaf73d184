"""Decides which voter should lead.

Raft keeps any leader that can send heartbeats. This policy asks instead how long a write through
each member takes, and how long it would take under another voter.

| Module | Job |
|---|---|
| report.py | what the raft nodes tell each other while clients wait |
| samples.py | averages recent durations, and times the links |
| stall.py | notices that this member cannot do a leader's job at all |
| forecast.py | predicts the write times under a leader, and compares two predictions |
| decision.py | decides whether and where to move |

A decision only starts an ordinary leadership transfer, so safety does not depend on it.
"""
