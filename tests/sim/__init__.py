"""Simulates clusters of whole members: their unchanged actors and start-up code, on real SQLite.

A seed draws the flags (plan.py), the clients' requests (workloads/) and the faults (faults/).
Start reading at scenarios/general.py. The other scenarios stage what chance would rarely bring.
"""
