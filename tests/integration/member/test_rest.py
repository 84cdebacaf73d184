"""An idle member's actors rest."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.supervisor.toys import eventually
from tests.support.timing import LONG_REQUEST_TIMEOUT
from trouped.pytest_trouped.client import Client
from trouped.pytest_trouped.member import Member
from trouped.transport.shm.table import Cell

pytestmark = [pytest.mark.e2e, pytest.mark.long]

TICKS = 3
RESTING = {
    "root": (Cell.LOOPS, 2),
    "gateway-0": (Cell.LOOPS, 1),
    "gateway-1": (Cell.LOOPS, 1),
    "applier": (Cell.LOCAL, 1),
    "lessor": (Cell.LOCAL, 1),
    "compactor": (Cell.LOCAL, 2),
}
"""The counter of each process's ticks, and how many it has per second at rest."""


@pytest.fixture
def member(tmp_path: Path) -> Iterator[Member]:
    with Member(tmp_path, flags=["--gateways=2", LONG_REQUEST_TIMEOUT]) as member:
        if not member.is_trouped:
            pytest.skip("etcd has no actors")
        yield member


def test_actors_tick_rarely_beside_an_idle_connection(member: Member) -> None:
    shm, restless = member.view.shm, set(RESTING)

    def ticks(name: str) -> int:
        return shm.get(name, RESTING[name][0])

    def each_has_rested() -> bool:
        """Count ticks over one window. A busy machine can only make them fewer."""
        began, before = time.monotonic(), {name: ticks(name) for name in restless}
        eventually(lambda: all(ticks(name) >= before[name] + TICKS for name in before), "ticks")
        for name, count in before.items():
            if ticks(name) - count <= RESTING[name][1] * (time.monotonic() - began) + 1:
                restless.remove(name)
        return not restless

    with Client(member.endpoint) as client:
        client.put(b"key", b"1")
        eventually(each_has_rested, "every actor rests")
        client.put(b"key", b"2")
