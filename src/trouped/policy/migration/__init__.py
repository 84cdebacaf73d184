"""What the mirror and the gateways conclude from the answers of a live migration's source.

The modules decide whether it is the cluster that was copied (`identity.py`), whose alarms it has
(`fences.py`), whether its users may have changed (`auth_polls.py`), and what to propose
(`changes.py`).
"""
