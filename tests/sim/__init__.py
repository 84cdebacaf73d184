"""Deterministic simulation: a whole cluster in one process, driven by a seed, and its checkers."""
