"""How the checks of /livez and /readyz went (etcd_server_healthcheck and its counter).

A gateway has three words for each check: how often it passed, how often it failed, and when it was
last made, whose lowest bit is the outcome: the newest of all gateways is told.
"""

from __future__ import annotations

import time
from typing import Final

from trouped.actors.shared.layout import GatewayMetric
from trouped.transport.shm.table import Cell, SharedTable

LIVEZ: Final = ("serializable_read",)
READYZ: Final = ("data_corruption", "serializable_read", "linearizable_read", "non_learner")
_WORDS: Final = 3
_PLACES: Final = {
    check: GatewayMetric.CHECKS + number * _WORDS
    for number, check in enumerate(
        [*(("livez", name) for name in LIVEZ), *(("readyz", name) for name in READYZ)]
    )
}


class CheckCounts:
    """The counts of one gateway; its successor goes on with them."""

    def __init__(self, shm: SharedTable, name: str) -> None:
        self._shm_slots = shm.slots
        self._own = shm.block(name) + Cell.METRICS

    def note(self, page: str, check: str, *, passed: bool) -> None:
        """Count a check that was made."""
        place = self._own + _PLACES[page, check]
        self._shm_slots[place + (not passed)] += 1
        self._shm_slots[place + 2] = time.monotonic_ns() & ~1 | passed


def total(shm: SharedTable) -> dict[tuple[str, str], tuple[int, int, bool]]:
    """Return (page, check) -> how often it passed and failed, and whether it passed last."""
    found = {}
    gateways = [shm.block(name) for name in shm.names if name.startswith("gateway-")]
    for check, place in _PLACES.items():
        passed, failed, last = (
            [shm.slots[block + Cell.METRICS + place + word] for block in gateways]
            for word in range(_WORDS)
        )
        if any(last):
            found[check] = sum(passed), sum(failed), bool(max(last) & 1)
    return found
