"""Blind trials: random faults, clients that measure the harm, and a score for `doctor`.

Nothing here knows the health model's rules or thresholds.
"""
