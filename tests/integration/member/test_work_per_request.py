"""The work that one request costs a cluster stays within its budget."""

import sys

import pytest

from benchmarks.costs.rounds import BUDGETS, SLOWDOWN, Work, measure
from tests.support.quick_folder import quick_folder

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.alone]
PEER_MESSAGES = {"put": (3.3, 3.7), "update": (4.3, 5.0), "get": (2.0, 2.2)}
ITERATIONS_PER_PUT_LIMIT = 6
SLOWER_CLOCK = 4 * SLOWDOWN
"""If the machine cannot keep the client's pace, timers add to every count.

A slower clock removes that excess, but no work that the requests themselves cause.
"""


def excess(works: dict[str, Work], members: int) -> dict[str, str]:
    """Return the loads that cost too much, each with a count that is too high."""
    over = {}
    for load, work in works.items():
        if work.bytecodes_of() > BUDGETS[members][load]:
            over[load] = f"{work.bytecodes_of():.0f} bytecodes"
        elif work.peer_messages > (PEER_MESSAGES[load][1] if members > 1 else 0):
            over[load] = f"{work.peer_messages:.2f} peer messages"
        elif load == "put" and work.iterations >= ITERATIONS_PER_PUT_LIMIT:
            over[load] = f"{work.iterations:.2f} iterations"
    return over


@pytest.mark.skipif(sys.version_info[:2] != (3, 15), reason="the budgets count 3.15's bytecodes")
@pytest.mark.parametrize("members", BUDGETS)
def test_requests_of_a_single_client_stay_within_their_budgets(members: int) -> None:
    with quick_folder() as folder:
        works = measure(list(BUDGETS[members]), members, slowdown=SLOWER_CLOCK, parent=folder)

    assert not excess(works, members)
    if members > 1:
        for load, work in works.items():
            assert work.peer_messages >= PEER_MESSAGES[load][0], load
