"""Sizes as etcd's programs and logs print them."""

from __future__ import annotations

from math import floor
from typing import Final

_UNITS: Final = ("B", "kB", "MB", "GB", "TB", "PB", "EB")


def in_units(size: int) -> str:
    """Return a number of bytes as go-humanize prints it: powers of 1000, two digits at least."""
    power = min((len(str(size)) - 1) // 3, len(_UNITS) - 1)
    if not power:
        return f"{size} B"
    number = floor(size / 1000**power * 10 + 0.5) / 10
    return f"{number:.{int(number < 10)}f} {_UNITS[power]}"
