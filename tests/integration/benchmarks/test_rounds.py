"""The work that one request costs three members stays within its budget."""

from __future__ import annotations

import pytest

from benchmarks.costs.rounds import measure

pytestmark = [pytest.mark.e2e, pytest.mark.long, pytest.mark.alone]


def test_requests_of_a_single_client_stay_within_their_budgets() -> None:
    works = measure(["put", "get"], members=3, requests=30)

    put, get = works["put"], works["get"]
    assert 3.3 <= put.peer_messages < 4.5
    assert put.iterations < 6
    assert put.bytecodes_of() < 50_000
    assert 2 <= get.peer_messages < 2.6
    assert get.bytecodes_of() < 18_000
