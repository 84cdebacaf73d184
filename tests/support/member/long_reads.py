"""Shared by the tests of long reads and other test modules."""

from __future__ import annotations

from pathlib import Path


def begun_anew(log: Path) -> int:
    """Return how often a log has: SQLite counts it in the fourth word of its head."""
    with log.open("rb") as file:
        return int.from_bytes(file.read(16)[12:], "big")
