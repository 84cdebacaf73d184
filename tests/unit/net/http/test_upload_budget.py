"""The reservations for large requests, and the turns of the connections that wait."""

from __future__ import annotations

import pytest

from trouped.net.http.upload_budget import RESERVED_SECONDS, UploadBudget


def test_uploads_fit_the_capacity_or_go_alone():
    budget = UploadBudget(10, bool)

    assert budget.reserve("huge", 11, 0)
    assert not budget.reserve("a", 1, 0)
    budget.release("huge")
    budget.release("unknown")
    assert [budget.reserve(name, 5, 0) for name in "ab"] == [True, True]
    assert not budget.reserve("c", 1, 0)
    budget.release("a")
    assert [budget.reserve("c", size, 0) for size in (6, 5)] == [False, True]
    assert not UploadBudget(10, lambda: True).reserve("a", 1, 0)


def test_a_reservation_expires():
    budget = UploadBudget(10, bool)
    budget.reserve("a", 5, 0)
    budget.reserve("b", 5, 1)

    assert not budget.reserve("c", 5, RESERVED_SECONDS - 0.1)
    assert [budget.reserve("c", size, RESERVED_SECONDS) for size in (6, 5)] == [False, True]


def test_waiting_connections_take_turns():
    budget = UploadBudget(10, bool)
    assert not budget.has_waiters(0)

    tries = [budget.next_try(1) for _ in range(3)]

    assert tries == pytest.approx([1.01, 1.011, 1.012])
    assert [*map(budget.has_waiters, tries)] == [True, True, False]
