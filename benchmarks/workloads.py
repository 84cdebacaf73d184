"""The size of the data that the Python load generator writes by default."""

from __future__ import annotations

from typing import Final

KEYS: Final = 100_000
VALUE_BYTES: Final = 256
