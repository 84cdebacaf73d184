"""A gateway's requests to the lessor are batched, resent when lost, and time out."""

from collections.abc import Callable
from typing import Any

import pytest

from tests.support.api.backend import Caller
from trouped.actors.gateway.kv.lease_calls import BATCH_MAX, LeaseCalls
from trouped.actors.gateway.kv.recent_renewals import RecentRenewals
from trouped.actors.messages import LeaseAsk, LeaseKind
from trouped.kv.errors import NO_LEADER, TIMEOUT, Status
from trouped.policy.lease_expiry import AGAIN, UNKNOWN


class Asker:
    """Implements LeaseAnswer."""

    def __init__(self) -> None:
        self.call = Caller()
        self.answers: list[Any] = []
        self.settled = 0

    def responded(self, token: Any, seconds: int) -> None:
        self.answers.append((token, seconds))

    def refused(self, token: Any, status: Status) -> None:
        self.answers.append((token, status))

    def settle(self) -> None:
        self.settled += 1


class View:
    """A view of a database with some leases."""

    def __init__(self, *leases: int) -> None:
        self._leases = leases

    def lease(self, lease_id: int) -> object | None:
        return object() if lease_id in self._leases else None


class Harness:
    def __init__(self) -> None:
        self.sent: list[LeaseAsk] = []
        self.reads: list[tuple[Any, Callable[[Any, Any], None]]] = []
        self.timers: list[Callable[[], None]] = []
        self.leader, self.is_cut_off = True, False
        self.now, self.ttl = 0.0, 10
        self.leases_sum: int | None = None
        self.when_current = lambda done: done(self.leases_sum)
        self.calls = LeaseCalls(
            "gateway-0",
            self._send,
            lambda call, serve: self.reads.append((call, serve)),
            lambda seconds, callback: self.timers.append(callback),
            lambda: self.leader,
            timeout=7.0,
            is_cut_off=lambda now: self.is_cut_off,
            clock=lambda: self.now,
            when_current=lambda done: self.when_current(done),
            min_ttl=2,
            recent=RecentRenewals(lambda call: "", lambda: self.now),
            granted_ttl=lambda lease: self.ttl,
        )
        self.asker = Asker()

    def _send(self, message: LeaseAsk) -> bool:
        self.sent.append(message)
        return True

    def ask(self, *leases: int, now: float = 0.0) -> list[int]:
        """Request renewals, and return the requests' ids."""
        self.now = now
        for lease in leases:
            self.calls.ask(LeaseKind.RENEW, lease, self.asker, f"lease {lease}")
        self.calls.flush(now)
        return self.sent[-1].ids

    def read(self, view: View) -> None:
        """Serve all reads."""
        reads, self.reads = self.reads, []
        for call, serve in reads:
            serve(view, call)

    def fire_timers(self, now: float) -> None:
        """Fire all timers, then flush."""
        timers, self.timers = self.timers, []
        for timer in timers:
            timer()
        self.calls.flush(now)


@pytest.fixture
def harness() -> Harness:
    return Harness()


def test_a_member_that_is_cut_off_refuses_only_unanswered_renewals(harness: Harness) -> None:
    harness.is_cut_off = True
    harness.calls.ask(LeaseKind.APPLIED, 9, harness.asker, "revocation")
    harness.calls.answered(harness.ask(5, 6), [AGAIN, AGAIN, 10])

    harness.fire_timers(0.01)

    assert harness.asker.answers == [("lease 6", 10), ("lease 5", NO_LEADER)]
    assert (harness.sent[-1].leases, len(harness.calls)) == ([9], 1)


def test_requests_of_one_iteration_share_a_message_and_settle_once(harness: Harness) -> None:
    ids = harness.ask(5, 6, 7)

    harness.calls.answered(ids, [10, 20, 30])

    assert len(harness.sent) == 1
    assert harness.sent[0].leases == [5, 6, 7]
    assert harness.asker.answers == [("lease 5", 10), ("lease 6", 20), ("lease 7", 30)]
    assert harness.asker.settled == 1
    assert len(harness.calls) == 0


def test_very_many_requests_are_split_into_several_messages(harness: Harness) -> None:
    harness.ask(*range(1, BATCH_MAX + 2))

    assert [len(message.ids) for message in harness.sent] == [BATCH_MAX, 1]


def test_an_answer_that_comes_twice_counts_once(harness: Harness) -> None:
    ids = harness.ask(5)

    harness.calls.answered(ids, [10])
    harness.calls.answered(ids, [10])

    assert harness.asker.answers == [("lease 5", 10)]


def test_unknown_is_believed_when_the_database_does_not_have_it_either(harness: Harness) -> None:
    ids = harness.ask(5)

    harness.calls.answered(ids, [UNKNOWN])
    assert harness.asker.answers == []
    harness.read(View())

    assert harness.asker.answers == [("lease 5", UNKNOWN)]
    assert harness.asker.settled == 1
    assert len(harness.calls) == 0


def test_a_lease_that_the_database_has_is_asked_for_again(harness: Harness) -> None:
    ids = harness.ask(5)
    harness.calls.answered(ids, [UNKNOWN])

    harness.read(View(5))
    harness.fire_timers(0.1)
    harness.calls.answered(harness.sent[-1].ids, [10])

    assert harness.asker.answers == [("lease 5", 10)]


def test_a_lessor_that_is_not_primary_is_asked_again_until_the_timeout(harness: Harness) -> None:
    harness.ask(5)
    for tick in range(1, 80):
        harness.calls.answered(harness.sent[-1].ids, [AGAIN])
        harness.fire_timers(tick / 10)
        harness.calls.retry_overdue(tick / 10)

    assert harness.asker.answers == [("lease 5", TIMEOUT)]
    assert len(harness.calls) == 0


def test_repeated_again_responses_end_in_no_leader(
    harness: Harness,
) -> None:
    harness.leader = False
    harness.ask(5)
    for tick in range(1, 80):
        if harness.asker.answers:
            break
        harness.calls.answered(harness.sent[-1].ids, [AGAIN])
        harness.fire_timers(tick / 10)

    assert harness.asker.answers == [("lease 5", NO_LEADER)]
    assert tick == 71
    assert len(harness.calls) == 0


@pytest.mark.parametrize(("leader", "status"), [(True, TIMEOUT), (False, NO_LEADER)])
def test_an_unanswered_request_is_resent_until_it_times_out(
    harness: Harness, leader: bool, status: Status
) -> None:
    harness.leader = leader
    harness.ask(5)
    for tick in range(80):
        harness.calls.retry_overdue(tick / 10)

    assert len(harness.sent) == 14  # every half second for seven seconds
    assert harness.asker.answers == [("lease 5", status)]
    assert len(harness.calls) == 0


def test_a_new_lessor_is_asked_at_once(harness: Harness) -> None:
    ids = harness.ask(5)

    harness.calls.ask_again(0.1)
    harness.calls.flush(0.1)

    assert [message.ids for message in harness.sent] == [ids, ids]


def test_requests_of_closed_calls_are_dropped(harness: Harness) -> None:
    first, second, third = harness.ask(5, 6, 7)
    harness.asker.call.closed = True

    harness.calls.answered([first], [AGAIN])
    harness.calls.answered([second], [UNKNOWN])
    harness.calls.retry_overdue(1.0)
    harness.read(View(6))

    assert len(harness.calls) == 0
    assert len(harness.sent) == 1
    assert third


def test_a_failed_database_read_fails_the_request(harness: Harness) -> None:
    ids = harness.ask(5)
    harness.calls.answered(ids, [UNKNOWN])
    ((request, _),) = harness.reads

    request.fail(TIMEOUT)

    assert harness.asker.answers == [("lease 5", TIMEOUT)]
    assert len(harness.calls) == 0


@pytest.mark.parametrize(
    ("answer", "lease", "now", "granted_ttl", "is_held"),
    [
        pytest.param(10, 5, 3.5, 10, True, id="periodic"),
        pytest.param(10, 5, 4.8, 10, False, id="half of the TTL would be gone"),
        pytest.param(10, 5, 1.4, 10, False, id="soon after the answer"),
        pytest.param(10, 6, 3.5, 10, False, id="another lease"),
        pytest.param(10, 5, 3.5, 2, False, id="granted again"),
        pytest.param(AGAIN, 5, 3.5, 10, False, id="not renewed yet"),
    ],
)
def test_only_a_periodic_renewal_is_held(harness, answer, lease, now, granted_ttl, is_held):
    ids = harness.ask(5)
    harness.now, harness.ttl = 0.5, granted_ttl
    harness.calls.answered(ids, [answer])

    harness.ask(lease, now=now)

    assert len(harness.sent) == (1 if is_held else 2)


def test_renewals_are_held_only_shortly_after_a_linearizable_read_began(harness):
    reads, harness.ttl = [], 60
    harness.when_current = reads.append
    streams = [Asker() for _ in range(4)]
    for harness.asker in streams:
        harness.calls.answered(harness.ask(5), [60])

    def is_held(now):
        harness.asker, sent = streams.pop(), len(harness.sent)
        harness.ask(5, now=now)
        return len(harness.sent) == sent

    assert not is_held(10.0)
    harness.now = 10.8
    reads.pop()(None)
    assert (is_held(10.9), len(reads)) == (True, 0)
    assert (is_held(11.5), len(reads)) == (True, 1)
    assert (is_held(11.6), len(reads)) == (False, 1)


@pytest.mark.parametrize(
    ("sums", "is_read_again"), [((1, 1), False), ((1, 2), True), ((None, None), True)]
)
def test_the_ttl_is_read_again_unless_no_lease_has_changed(harness, sums, is_read_again):
    harness.calls.answered(harness.ask(5), [10])
    harness.leases_sum = sums[0]
    harness.ask(5, now=3.5)
    harness.fire_timers(3.75)
    harness.calls.answered(harness.sent[-1].ids, [10])
    harness.leases_sum, harness.ttl = sums[1], 2

    harness.ask(5, now=7.0)

    assert len(harness.sent) == (3 if is_read_again else 2)


@pytest.fixture
def holding(harness):
    harness.calls.answered(harness.ask(5), [10])
    harness.ask(5, now=3.5)
    harness.sent.clear()
    return harness


def test_a_held_renewal_is_sent_although_its_client_has_gone(holding):
    holding.asker.call.closed = True

    holding.fire_timers(3.75)

    assert [message.leases for message in holding.sent] == [[5]]


def test_no_request_overtakes_a_held_renewal(holding):
    holding.calls.ask(LeaseKind.REMAINING, 5, Asker(), None)
    holding.calls.flush(3.6)

    assert list(holding.sent[0].kinds) == [LeaseKind.RENEW, LeaseKind.REMAINING]


def test_a_held_renewal_fails_with_all_others(holding):
    holding.calls.fail_all(NO_LEADER)

    assert (holding.asker.answers[-1], len(holding.calls)) == (("lease 5", NO_LEADER), 0)
