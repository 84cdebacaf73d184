"""The decisions that actors take on their own initiative, as code without clock, randomness or I/O.

Nothing here is replicated: a decision becomes an ordinary request to the state machine in kv/. The
simulation and the seeded models run these modules with simulated time.
"""
