"""The work that one request costs a cluster stays within its budget."""

from __future__ import annotations

import sys

import pytest

from benchmarks.costs.rounds import BUDGETS, Work, measure

pytestmark = [pytest.mark.e2e, pytest.mark.long, pytest.mark.alone]
PEER_MESSAGES = {"put": (3.3, 3.7), "update": (4.3, 5.0), "get": (2.0, 2.2)}
COUNTS_MAX = 3
"""If the machine cannot keep the client's pace, timers add to a count. Nothing lowers one."""


def excess(works: dict[str, Work], members: int) -> dict[str, float]:
    counts = {load: work.bytecodes_of() for load, work in works.items()}
    return {load: count for load, count in counts.items() if count > BUDGETS[members][load]}


@pytest.mark.skipif(sys.version_info[:2] != (3, 11), reason="the budgets count 3.11's bytecodes")
@pytest.mark.parametrize("members", BUDGETS)
def test_requests_of_a_single_client_stay_within_their_budgets(members: int) -> None:
    works = measure(list(BUDGETS[members]), members)
    for _ in range(COUNTS_MAX - 1):
        if over := excess(works, members):
            works |= measure(list(over) if "get" not in over else list(works), members)

    assert not excess(works, members)
    for load, work in works.items():
        least, most = PEER_MESSAGES[load] if members > 1 else (0, 0)
        assert least <= work.peer_messages <= most, load
    assert works["put"].iterations < 6
