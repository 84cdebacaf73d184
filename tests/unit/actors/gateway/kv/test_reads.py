"""Reads wait for their confirmed index and for nothing else. The database and clock are fakes."""

import itertools
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from tests.support.actors.gateway_parts import make_reads
from trouped.actors.gateway.egress_gate import EgressGate
from trouped.api.auth.tokens import TokenAheadError
from trouped.kv.errors import COMPACTED, CORRUPT, LEADER_CHANGED, TIMEOUT, EtcdError, Status
from trouped.policy.egress import Outlet, Trust

TIMEOUT_SECONDS = 7.0


class View:
    """A fake read transaction."""

    def __init__(self, applied_index: int) -> None:
        self.applied_index = applied_index


class Reader:
    """A fake database that consists only of an applied index."""

    def __init__(self) -> None:
        self.applied_index = 0
        self.views = 0

    @contextmanager
    def view(self) -> Iterator[View]:
        self.views += 1
        yield View(self.applied_index)


class Asker:
    """A call; notes at which applied index it was served, or the status it failed with."""

    def __init__(self) -> None:
        self.closed = False
        self.outcomes: list[Any] = []

    def serve(self, view: View, call: Any) -> None:
        assert call is self
        self.closed = True
        self.outcomes.append(view.applied_index)

    def fail(self, status: Status) -> None:
        self.closed = True
        self.outcomes.append(status)


class Harness:
    """Reads over a fake reader, and the ids it asked the raft node for."""

    def __init__(self) -> None:
        self.reader = Reader()
        self.asked: list[int] = []
        self.reads = make_reads(self.reader, self.asked.append, TIMEOUT_SECONDS)  # type: ignore[arg-type]

    def ask(self, *, serializable: bool = False) -> Asker:
        asker = Asker()
        self.reads.add(asker, asker.serve, serializable=serializable)  # type: ignore[arg-type]
        return asker


@pytest.fixture
def harness() -> Harness:
    return Harness()


def test_a_read_that_the_gate_refuses_is_not_queued_again(harness: Harness) -> None:
    harness.reads.gate = EgressGate(lambda: Trust.DISPUTED, 0.0)
    asker = harness.ask(serializable=True)
    asker.outlet = Outlet.READ

    harness.reads.flush(0.0)

    assert (asker.outcomes, len(harness.reads)) == ([CORRUPT], 0)


def test_reads_of_one_iteration_share_a_read_index(harness: Harness) -> None:
    askers = [harness.ask() for _ in range(5)]

    harness.reads.flush(0.0)
    harness.reads.confirmed(harness.asked[0], 0)

    assert len(harness.asked) == 1
    assert [asker.outcomes for asker in askers] == [[0]] * 5


def test_a_round_waits_for_the_clients_that_were_just_answered(harness: Harness) -> None:
    for _ in range(3):
        harness.ask()
    harness.reads.flush(0.0)
    harness.reads.clock = lambda: 0.001
    harness.reads.confirmed(harness.asked[0], 0)

    harness.ask()
    harness.ask()
    now = harness.ask(serializable=True)
    assert harness.reads.flush(0.001) == 0.00025
    assert (len(harness.asked), now.outcomes) == (1, [0])
    harness.ask()
    assert harness.reads.flush(0.001125) == 0.0

    assert len(harness.asked) == 2


def test_a_flush_is_needed_only_while_reads_are_queued(harness: Harness) -> None:
    reads = harness.reads
    needed = [reads.needs_flush]
    harness.ask()
    needed.append(reads.needs_flush)
    reads.flush(0.0)
    reads.confirmed(harness.asked[0], 0)
    needed.append(reads.needs_flush)
    reads.flush(0.001)

    assert [*needed, reads.needs_flush] == [False, True, False, False]


def test_only_a_later_request_lowers_the_index_that_a_read_waits_for(harness: Harness) -> None:
    reads, asker = harness.reads, harness.ask()
    harness.reader.applied_index = 6
    reads.flush(0.0)
    reads.confirmed(harness.asked[0], 9)

    reads.confirmed(harness.asked[0] - 1, 6)
    assert not asker.outcomes
    reads.check_overdue(1.0)
    reads.confirmed(harness.asked[1], 6)

    assert asker.outcomes == [6]


def test_a_serializable_read_sends_no_read_index(harness: Harness) -> None:
    asker = harness.ask(serializable=True)

    harness.reads.flush(0.0)

    assert (harness.asked, asker.outcomes) == ([], [0])


def test_a_read_with_a_token_newer_than_the_view_is_retried_as_linearizable(
    harness: Harness,
) -> None:
    asker = Asker()

    def serve(view: View, _: Any) -> None:
        if view.applied_index < 5:
            raise TokenAheadError
        asker.serve(view, asker)

    harness.reads.add(asker, serve, serializable=True)  # type: ignore[arg-type]
    assert 0.0 < harness.reads.flush(0.0) < 0.01
    harness.reader.applied_index = 5
    harness.reads.flush(0.002)
    harness.reads.confirmed(harness.asked[0], 5)

    assert asker.outcomes == [5]


def test_a_read_waits_until_the_database_holds_its_index(harness: Harness) -> None:
    asker = harness.ask()
    harness.reads.flush(0.0)

    harness.reads.confirmed(1, 10)
    harness.reader.applied_index = 9
    harness.reads.wake()
    early = list(asker.outcomes)
    harness.reader.applied_index = 12
    harness.reads.wake()

    assert early == []
    assert asker.outcomes == [12]


def test_an_index_confirmed_for_an_earlier_round_serves_no_later_read(harness: Harness) -> None:
    first = harness.ask()
    harness.reads.flush(0.0)
    second = harness.ask()
    harness.reads.flush(0.1)

    harness.reads.confirmed(harness.asked[0], 0)

    assert (first.outcomes, second.outcomes) == ([0], [])


def test_after_a_new_raft_node_the_old_ids_confirm_nothing_that_was_asked_again(
    harness: Harness,
) -> None:
    asker = harness.ask()
    harness.reads.flush(0.0)

    harness.reads.ask_again()
    harness.reads.confirmed(harness.asked[0], 0)
    early = list(asker.outcomes)
    harness.reads.confirmed(harness.asked[1], 0)

    assert harness.asked == [1, 2]
    assert (early, asker.outcomes) == ([], [0])


def test_an_unanswered_index_is_asked_for_again_and_counted(harness: Harness) -> None:
    harness.ask()
    harness.reads.flush(0.0)

    retries = [harness.reads.check_overdue(tenth / 10) for tenth in range(12)]

    assert sum(retries) == 2
    assert harness.asked == [1, 2, 3]


def test_an_index_that_takes_longer_than_the_retry_still_serves_its_read(harness: Harness) -> None:
    asker = harness.ask()
    harness.reads.flush(0.0)
    harness.reads.check_overdue(0.55)

    harness.reads.confirmed(harness.asked[0], 0)

    assert asker.outcomes == [0]


def test_a_read_past_its_timeout_fails_and_is_dropped(harness: Harness) -> None:
    unconfirmed = harness.ask()
    harness.reads.flush(0.0)
    harness.reads.confirmed(1, 5)
    parked_since = harness.ask()
    harness.reads.flush(0.0)

    harness.reads.check_overdue(TIMEOUT_SECONDS)

    assert (unconfirmed.outcomes, parked_since.outcomes) == ([TIMEOUT], [TIMEOUT])
    assert len(harness.reads) == 0
    assert harness.reads.failed == 2


def test_the_timeout_error_depends_on_the_arrival_time(harness: Harness) -> None:
    starts: list[float] = []

    def timed_out(start: float) -> Status:
        starts.append(start)
        return LEADER_CHANGED

    harness.reads.timed_out = timed_out
    asker = harness.ask()
    harness.reads.flush(3.0)

    harness.reads.check_overdue(3.0 + TIMEOUT_SECONDS)

    assert (asker.outcomes, starts) == ([LEADER_CHANGED], [3.0])


def test_a_lost_applied_message_does_not_block_a_read(harness: Harness) -> None:
    asker = harness.ask()
    harness.reads.flush(0.0)
    harness.reads.confirmed(1, 5)
    harness.reader.applied_index = 5  # and the message that says so is lost

    harness.reads.check_overdue(0.05)

    assert asker.outcomes == [5]


def test_a_gateway_without_reads_opens_no_view(harness: Harness) -> None:
    harness.reads.flush(0.0)
    harness.reads.wake()
    harness.reads.check_overdue(1.0)

    assert harness.reader.views == 0


def test_a_closed_call_is_not_served(harness: Harness) -> None:
    asker = harness.ask(serializable=True)
    asker.closed = True

    harness.reads.flush(0.0)

    assert asker.outcomes == []


def test_a_refused_read_is_answered_with_its_status_and_the_others_are_served(
    harness: Harness,
) -> None:
    refused, other = Asker(), Asker()

    def refuse(view: Any, call: Any) -> None:
        raise EtcdError(COMPACTED)

    harness.reads.add(refused, refuse, serializable=True)  # type: ignore[arg-type]
    harness.reads.add(other, other.serve, serializable=True)  # type: ignore[arg-type]
    harness.reads.flush(0.0)

    assert (refused.outcomes, other.outcomes) == ([COMPACTED], [0])


def test_a_read_may_ask_for_another_while_it_is_served(harness: Harness) -> None:
    second = Asker()

    def serve(view: Any, call: Any) -> None:
        harness.reads.add(second, second.serve, serializable=True)  # type: ignore[arg-type]

    harness.reads.add(Asker(), serve, serializable=True)  # type: ignore[arg-type]
    harness.reads.flush(0.0)
    early = list(second.outcomes)
    harness.reads.flush(0.0)

    assert (early, second.outcomes) == ([], [0])


@pytest.mark.parametrize("rounds", [0, 1 << 32, 1 << 40])
def test_an_answer_to_a_gateway_that_has_died_confirms_nothing_of_its_successor(
    rounds: int,
) -> None:
    asked: list[int] = []
    before = make_reads(None, asked.append, TIMEOUT_SECONDS, started=1)  # type: ignore[arg-type]
    before._next_id += rounds
    after = make_reads(None, asked.append, TIMEOUT_SECONDS, started=2 + rounds / 100_000)  # type: ignore[arg-type]
    for now, reads in enumerate((before, before, before, after)):
        reads.add(Asker(), lambda view, call: None, serializable=False)  # type: ignore[arg-type]
        reads.flush(now)

    after.confirmed(asked[2], 7)

    assert len(after) == 1
    assert asked == sorted(asked)


def test_reads_are_stalled_while_the_oldest_is_unconfirmed_or_unapplied() -> None:
    reads, call = make_reads(Reader(), lambda read_id: None, TIMEOUT_SECONDS), Asker()
    reads.add(call, call.serve, serializable=False)
    reads.flush(10.0)
    assert [reads.is_stalled(now, 1.0) for now in (10.5, 11.0)] == [False, True]

    reads.confirmed(1, 5)
    assert reads.is_stalled(11.0, 1.0)

    reads.reader.applied_index = 5
    reads.wake()
    assert not reads.is_stalled(11.0, 1.0)


def flood(harness: Harness, count: int) -> tuple[list[Asker], list[Any]]:
    """Confirm reads that each take a whole slice. Return them, and the scheduled steps."""
    reads, steps = harness.reads, []
    reads.clock = itertools.count().__next__
    reads.schedule = lambda: steps.append(reads.serve_backlog)
    askers = [harness.ask() for _ in range(count)]
    reads.flush(0.0)
    reads.confirmed(harness.asked[0], 0)
    return askers, steps


def test_a_newcomer_overtakes_another_clients_backlog(harness: Harness) -> None:
    greedy, steps = flood(harness, 1000)
    newcomer = harness.ask(serializable=True)
    newcomer.peer = "10.0.0.2:4000"
    harness.reads.flush(0.0)

    while not newcomer.outcomes:
        steps.pop()()

    assert sum(asker.closed for asker in greedy) < 50


def test_a_backlog_is_served_once_except_for_abandoned_reads(harness: Harness) -> None:
    askers, steps = flood(harness, 1000)
    askers[-1].closed = True

    while steps:
        assert len(steps) == 1
        steps.pop()()

    assert [asker.outcomes for asker in askers] == [[0]] * 999 + [[]]
    assert len(harness.reads) == 0


def test_a_parked_read_does_not_leave_with_the_backlog(harness: Harness) -> None:
    _, steps = flood(harness, 100)
    later = harness.ask()
    harness.reads.flush(1.0 + harness.reads.flush(1.0))
    harness.reads.confirmed(harness.asked[1], 5)

    while steps:
        steps.pop()()

    assert later.outcomes == []
