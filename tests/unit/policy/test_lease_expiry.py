"""The lessor's timer logic, driven with explicit times."""

from random import Random

import pytest

from trouped.kv.store import Lease
from trouped.policy.lease_expiry import (
    AGAIN,
    CHECKPOINT_NS,
    PENDING_MAX,
    RETRY_NS,
    REVOKE_RATE,
    SECOND_NS,
    UNKNOWN,
    Lessor,
    spread,
)
from trouped.policy.lease_expiry import Clock as LeaseClock

START = 1000 * SECOND_NS


def lease(number: int, ttl: int = 10, remaining: int = 0, granted_index: int = 5) -> Lease:
    return Lease(number, ttl, remaining, granted_index)


def primary(*leases: Lease, extend: int = 0, checkpoint_ns: int = CHECKPOINT_NS) -> Lessor:
    lessor = Lessor(checkpoint_ns=checkpoint_ns)
    list(lessor.promote([leases], START, extend))
    return lessor


def due(lessor: Lessor, now: int) -> list[int]:
    return [clock.id for clock in lessor.due_revocations(now)]


def test_the_former_expiry_of_a_renewed_lease_causes_no_wake_up() -> None:
    lessor, now = primary(lease(1)), START + 3 * SECOND_NS
    lessor.renew(1, now)

    assert (due(lessor, now), lessor.next_due(now)) == ([], now + 10 * SECOND_NS)


def test_a_lease_is_due_at_its_ttl_and_not_a_nanosecond_before() -> None:
    lessor = primary(lease(1), lease(2, ttl=20))

    assert due(lessor, START + 10 * SECOND_NS - 1) == []
    assert due(lessor, START + 10 * SECOND_NS) == [1]
    assert due(lessor, START + 20 * SECOND_NS) == [1, 2]  # 1 was not answered in time


def test_renewal_restarts_the_timer() -> None:
    lessor = primary(lease(1))

    assert lessor.renew(1, START + 9 * SECOND_NS) == 10

    assert due(lessor, START + 18 * SECOND_NS) == []
    assert due(lessor, START + 19 * SECOND_NS) == [1]


def test_an_expired_lease_cannot_be_renewed_even_before_its_revocation_is_proposed() -> None:
    lessor = primary(lease(1))

    assert lessor.renew(1, START + 10 * SECOND_NS) == UNKNOWN

    assert due(lessor, START + 10 * SECOND_NS) == [1]
    assert lessor.renew(1, START + 11 * SECOND_NS) == UNKNOWN
    assert lessor.renew(1, START + 9 * SECOND_NS) == UNKNOWN, "even with an earlier clock reading"


def test_a_lease_under_revocation_stays_until_the_state_machine_says_it_is_gone() -> None:
    lessor = primary(lease(1))
    now = START + 10 * SECOND_NS
    assert due(lessor, now) == [1]

    assert due(lessor, now + RETRY_NS - 1) == []
    assert due(lessor, now + RETRY_NS) == [1]
    lessor.revoked(1, 5)

    assert due(lessor, now + 9 * RETRY_NS) == []
    assert lessor.expired == 1
    assert lessor.clocks == {}


def test_revocation_of_an_earlier_lease_with_the_same_id_is_ignored() -> None:
    lessor = primary(lease(1, granted_index=7))

    lessor.revoked(1, 5)

    assert lessor.renew(1, START) == 10


def test_regranted_lease_is_not_expired_by_its_old_heap_item() -> None:
    lessor = primary(lease(1, ttl=10, granted_index=5))
    lessor.revoked(1, 5)

    lessor.granted(lease(1, ttl=30, granted_index=9), START + SECOND_NS)

    assert due(lessor, START + 10 * SECOND_NS) == []
    assert due(lessor, START + 31 * SECOND_NS - 1) == []
    assert due(lessor, START + 31 * SECOND_NS) == [1]


def test_late_grant_event_changes_nothing() -> None:
    lessor = primary(lease(1, granted_index=9))
    assert lessor.renew(1, START + 5 * SECOND_NS) == 10

    lessor.granted(lease(1, ttl=2, granted_index=5), START + 6 * SECOND_NS)

    assert lessor.remaining(1, START + 6 * SECOND_NS) == 9


def test_at_most_sixteen_revocations_are_in_flight() -> None:
    lessor = primary(*(lease(number) for number in range(1, 41)))
    now = START + 10 * SECOND_NS

    first = due(lessor, now)
    assert len(first) == PENDING_MAX
    assert due(lessor, now + 1) == []
    for number in first[:3]:
        lessor.revoked(number, 5)

    assert len(due(lessor, now + 2)) == 3


def test_revocations_keep_to_their_rate() -> None:
    lessor = primary(*(lease(number, ttl=2) for number in range(1, 5001)), extend=0)
    began = 0
    now = START + 60 * SECOND_NS
    for _ in range(1000):  # a second in milliseconds, every revocation answered at once
        for clock in lessor.due_revocations(now):
            began += 1
            lessor.revoked(clock.id, 5)
        now += SECOND_NS // 1000

    assert REVOKE_RATE <= began <= REVOKE_RATE * 3 // 2


def test_a_lessor_that_is_not_primary_answers_nothing_and_has_nothing_due() -> None:
    lessor = primary(lease(1))

    lessor.demote()

    assert lessor.renew(1, START) == AGAIN
    assert lessor.remaining(1, START) == AGAIN
    assert due(lessor, START + 99 * SECOND_NS) == []
    assert lessor.next_due(START) is None
    assert lessor.next_expiries(1) == []


def test_a_promotion_gives_every_lease_its_ttl_again_and_more() -> None:
    lessor = primary(lease(1), lease(2, ttl=100, remaining=40), extend=SECOND_NS)

    assert lessor.remaining(1, START) == 11
    assert lessor.remaining(2, START) == 41


def test_lessor_restarted_in_the_same_term_resumes_saved_timers() -> None:
    lessor = Lessor(checkpoint_ns=CHECKPOINT_NS)
    kept = {(1, 5): START + 3 * SECOND_NS, (2, 4): START + 3 * SECOND_NS}

    list(lessor.promote([[lease(1), lease(2)]], START, SECOND_NS, kept))

    assert lessor.remaining(1, START) == 3
    # granted again since, so the saved timer does not apply
    assert lessor.remaining(2, START) == 11


def test_leases_that_would_expire_together_are_spread_out() -> None:
    clocks = [LeaseClock(number, 10, 0, 5, START) for number in range(4000)]

    assert list(spread([clocks])) == clocks

    expiries = sorted(clock.expiry for clock in clocks)
    assert expiries[0] == START
    per_second = [
        sum(START + second * SECOND_NS <= expiry < START + (second + 1) * SECOND_NS
            for expiry in expiries)
        for second in range(8)
    ]  # fmt: skip
    assert max(per_second) <= REVOKE_RATE
    assert sum(per_second) == 4000


def test_few_leases_are_not_spread() -> None:
    clocks = [LeaseClock(number, 10, 0, 5, START) for number in range(REVOKE_RATE - 1)]

    assert list(spread([clocks])) == clocks

    assert {clock.expiry for clock in clocks} == {START}


def test_a_long_lease_is_checkpointed_and_its_renewal_waits_for_the_reset() -> None:
    lessor = primary(lease(1, ttl=1000), lease(2, ttl=10))
    now = START + CHECKPOINT_NS

    assert lessor.due_checkpoints(now - 1) == []
    assert lessor.due_checkpoints(now) == [(1, 5, 700)]
    lessor.checkpointed(1, 5, 700, now)
    assert lessor.renew(1, now) == AGAIN
    assert lessor.due_checkpoints(now) == [(1, 5, 0)]
    assert lessor.due_checkpoints(now + 1) == []
    lessor.checkpointed(1, 5, 0, now + 2)

    assert lessor.renew(1, now + 3) == 1000
    assert lessor.due_checkpoints(now + 3 + CHECKPOINT_NS) == [(1, 5, 700)]


def test_in_flight_checkpoint_cannot_undo_a_renewal() -> None:
    """A client that was promised its full TTL must also get it from a later leader."""
    lessor = primary(lease(1, ttl=1000))
    now = START + CHECKPOINT_NS
    assert lessor.due_checkpoints(now) == [(1, 5, 700)]

    # the reset follows the checkpoint through the Raft log
    assert lessor.renew(1, now + 1) == AGAIN
    assert lessor.due_checkpoints(now + 1) == [(1, 5, 0)]
    lessor.checkpointed(1, 5, 700, now + 2)
    lessor.checkpointed(1, 5, 0, now + 3)

    assert lessor.renew(1, now + 4) == 1000


@pytest.mark.parametrize("ttl", [10, 300, 890])
def test_a_lease_that_is_renewed_within_five_minutes_costs_no_write(ttl: int) -> None:
    lessor = primary(lease(1, ttl))

    for second in range(3000):
        if second % (ttl // 3) == 0:
            assert lessor.renew(1, at(second)) == ttl
        assert lessor.due_checkpoints(at(second)) == []


def test_a_lease_does_not_expire_while_its_renewal_waits_for_the_reset() -> None:
    lessor = primary(lease(1, ttl=1000, remaining=5))

    assert lessor.renew(1, at(4)) == AGAIN

    assert (due(lessor, at(1003)), due(lessor, at(1004))) == ([], [1])


def test_a_repeated_reset_does_not_hide_a_later_checkpoint() -> None:
    lessor = primary(lease(1, ttl=1000))
    assert lessor.due_checkpoints(at(300)) == [(1, 5, 700)]

    lessor.checkpointed(1, 5, 0, at(300))

    assert lessor.renew(1, at(300)) == AGAIN


def test_a_restarted_lessor_resets_what_its_predecessor_may_have_in_flight() -> None:
    lessor = Lessor(checkpoint_ns=CHECKPOINT_NS)
    kept = {(1, 5): at(700), (2, 5): at(200)}
    list(lessor.promote([[lease(1, ttl=1000), lease(2, ttl=300)]], START, 0, kept))

    assert (lessor.renew(1, START), lessor.renew(2, START)) == (AGAIN, 300)
    assert lessor.due_checkpoints(START) == [(1, 5, 0)]


def test_missed_events_are_reconciled_from_the_database() -> None:
    lessor = primary(lease(1), lease(2), lease(3))
    now = START + 4 * SECOND_NS

    list(lessor.reconcile([[lease(1), lease(3, granted_index=8), lease(4)]], lambda: now))

    assert sorted(lessor.clocks) == [1, 3, 4]
    assert lessor.remaining(1, now) == 6
    assert lessor.remaining(3, now) == 10
    assert lessor.remaining(4, now) == 10


def test_proposals_that_may_be_lost_are_due_again_at_once() -> None:
    lessor = primary(lease(1))
    now = START + 10 * SECOND_NS
    assert due(lessor, now) == [1]

    lessor.retry_all()

    assert due(lessor, now + 1) == [1]


def test_next_due_is_never_late_and_never_a_busy_loop() -> None:
    lessor = primary(lease(1), lease(2, ttl=20))

    assert lessor.next_due(START) == START + 10 * SECOND_NS
    assert due(lessor, START + 10 * SECOND_NS) == [1]

    assert lessor.next_due(START + 10 * SECOND_NS) == START + 10 * SECOND_NS + RETRY_NS


def test_leases_that_come_and_go_leave_nothing_behind() -> None:
    lessor = primary()
    for index in range(20_000):
        lessor.granted(lease(1 + index % 3, ttl=10**6, granted_index=index + 1), START + index)
        lessor.revoked(1 + index % 3, index + 1)

    assert len(lessor._heap) < 3000
    assert len(lessor._checkpoints) < 3000


@pytest.mark.parametrize("seed", range(5))
def test_none_ever_expires_early_and_all_expire_in_the_end(seed: int) -> None:
    chance = Random(seed)
    lessor = primary(checkpoint_ns=5 * SECOND_NS)
    now, index = START, 0
    promised: dict[int, int] = {}
    granted: dict[int, int] = {}
    for _ in range(5000):
        now += chance.randrange(SECOND_NS // 5)
        number = chance.randrange(1, 60)
        kind = chance.random()
        if kind < 0.3 and number not in promised:
            index += 1
            ttl = chance.choice((1, 2, 5, 30))
            lessor.granted(lease(number, ttl, granted_index=index), now)
            promised[number], granted[number] = now + ttl * SECOND_NS, index
        elif kind < 0.8:
            told = lessor.renew(number, now)
            if told >= 0:
                promised[number] = now + told * SECOND_NS
        elif kind < 0.85 and number in promised:
            lessor.revoked(number, granted.pop(number))
            del promised[number]
        for clock in lessor.due_revocations(now):
            assert promised[clock.id] <= now, f"lease {clock.id} is early"
            if chance.random() < 0.9:
                lessor.revoked(clock.id, granted.pop(clock.id))
                del promised[clock.id]
        for number, granted_index, seconds in lessor.due_checkpoints(now):
            lessor.checkpointed(number, granted_index, seconds, now)
    now += 100 * SECOND_NS
    for _ in range(200):
        for clock in lessor.due_revocations(now):
            lessor.revoked(clock.id, granted.pop(clock.id))
        now += SECOND_NS

    assert granted == {}


def test_next_expiries_are_sorted_after_renewals_and_revocations() -> None:
    lessor = primary(lease(1), lease(2, ttl=30), lease(3, ttl=20), lease(4, ttl=15))
    lessor.renew(1, START + 9 * SECOND_NS)
    lessor.revoked(4, 5)

    found = lessor.next_expiries(2)

    assert [(clock.id, (clock.expiry - START) // SECOND_NS) for clock in found] == [
        (1, 19),
        (3, 20),
    ]
    assert Lessor(checkpoint_ns=CHECKPOINT_NS).next_expiries(5) == []


def at(seconds: float) -> int:
    return START + round(seconds * 10**9)


def test_a_new_lessor_ignores_grants_until_it_is_promoted() -> None:
    lessor = Lessor(checkpoint_ns=CHECKPOINT_NS)
    lessor.granted(lease(1), START)

    assert (lessor.clocks, lessor.renew(1, START)) == ({}, AGAIN)
    assert lessor.primary is False
    assert due(lessor, START) == lessor.due_checkpoints(START) == []
    assert primary().next_due(START) is None


def revoke_all_due(lessor: Lessor, now: int) -> list[int]:
    """Answer each revocation at once. Return how many were in flight in each round."""
    rounds = []
    while numbers := due(lessor, now):
        rounds.append(len(numbers))
        if len(numbers) == 16:
            assert lessor.next_due(now) == now + RETRY_NS, "nothing can start before an answer"
        for number in numbers:
            lessor.revoked(number, 5)
    return rounds


@pytest.mark.parametrize("ttl", [0, 10])
def test_a_burst_of_500_revocations_is_followed_by_one_per_millisecond(ttl: int) -> None:
    lessor = primary(*(lease(number, ttl) for number in range(900)))

    assert revoke_all_due(lessor, at(ttl)) == [16] * 31 + [4]
    assert lessor.next_due(at(ttl)) == at(ttl + 0.001)
    assert revoke_all_due(lessor, at(ttl + 0.0005)) == []
    assert lessor.next_due(at(ttl + 0.0005)) == at(ttl + 0.001)
    assert revoke_all_due(lessor, at(ttl + 0.003)) == [3]


def test_a_promotion_staggers_what_exceeds_750_expiries_in_a_second() -> None:
    def expiries(*ttls: int) -> list[int]:
        lessor = primary(*(lease(number, ttl) for number, ttl in enumerate(ttls)))
        assert {type(clock.expiry) for clock in lessor.clocks.values()} == {int}
        return sorted(clock.expiry for clock in lessor.clocks.values())

    def staggered(ttl: int, count: int) -> list[int]:
        return [at(ttl) + (n * SECOND_NS // 750 if n > 750 else 0) for n in range(1, count + 1)]

    assert expiries(*[10] * 1000) == staggered(10, 1000)
    assert expiries(*[20] * 800, *[10] * 800, 1) == [
        at(1),
        *staggered(10, 800),
        *staggered(20, 800),
    ]
    assert expiries(*[10] * 1500, 12) == staggered(10, 1501)
    assert expiries(*[10] * 750, 11, *[20] * 750, 21) == staggered(10, 751) + staggered(20, 751)


def test_saved_timers_are_not_staggered_again() -> None:
    lessor = Lessor(checkpoint_ns=CHECKPOINT_NS)
    list(lessor.promote([map(lease, range(1000))], START, 0, {(n, 5): at(3) for n in range(1000)}))

    assert {clock.expiry for clock in lessor.clocks.values()} == {at(3)}


@pytest.mark.parametrize("spare", [1000, -100], ids=["lazy", "rebuilds heaps"])
def test_only_a_running_lease_that_has_used_up_time_is_checkpointed(spare, monkeypatch) -> None:
    monkeypatch.setattr("trouped.policy.lease_expiry.SPARE", spare)
    lessor = primary()
    revoked, renewed, rescheduled, short, expired, idle = range(1, 7)
    for number in range(1, 7):
        lessor.granted(lease(number, {short: 300, expired: 301}.get(number, 1000)), START)
    lessor.revoked(revoked, 5)
    lessor.renew(renewed, at(301))
    lessor.renew(short, at(100))
    lessor.renew(rescheduled, at(50))
    lessor.checkpointed(revoked, 5, 7, at(50))
    for other_grant in (4, 6):
        lessor.checkpointed(idle, other_grant, 7, at(50))

    assert lessor.due_checkpoints(at(301)) == [(idle, 5, 699)]
    assert lessor.due_checkpoints(at(350)) == [(rescheduled, 5, 700)]
    assert lessor.due_checkpoints(at(601)) == [(renewed, 5, 700), (idle, 5, 399)]


def test_at_most_a_thousand_checkpoints_are_proposed_per_second() -> None:
    lessor = primary()
    for number in range(1001):
        lessor.granted(lease(number, 1000), START)

    assert lessor.next_due(START) == at(300)
    assert [len(lessor.due_checkpoints(at(300))) for _ in range(2)] == [1000, 0]
    assert lessor.next_due(at(300)) == at(301)
    assert len(lessor.due_checkpoints(at(301))) == 1


@pytest.mark.parametrize(
    "end",
    [
        lambda lessor: lessor.checkpointed(1, 5, 0, at(302)),
        lambda lessor: lessor.revoked(1, 5),
        Lessor.demote,
    ],
    ids=["applied", "revoked", "demoted"],
)
def test_a_reset_is_repeated_in_place_of_checkpoints_until_it_ends(end) -> None:
    lessor, reset = primary(), [(1, 5, 0)]
    lessor.granted(lease(1, 1000, remaining=700), START)

    assert lessor.renew(1, at(299)) == AGAIN
    assert lessor.due_checkpoints(at(299)) == reset
    assert lessor.renew(1, at(300)) == AGAIN
    assert (lessor.due_checkpoints(at(300)), lessor.next_due(at(300))) == ([], at(302))
    assert lessor.due_checkpoints(at(302)) == reset
    lessor.retry_all()
    assert lessor.due_checkpoints(at(302)) == reset
    end(lessor)
    assert lessor.due_checkpoints(at(400)) == []


def test_reconciling_forgets_neither_a_stored_checkpoint_nor_one_in_flight() -> None:
    lessor = primary(lease(1, 1000))
    lessor.granted(lease(2, 1000), at(100))
    assert lessor.due_checkpoints(at(300)) == [(1, 5, 700)]

    list(lessor.reconcile([[lease(1, 1000), lease(2, 1000, remaining=800)]], lambda: at(300)))

    assert (lessor.renew(1, at(300)), lessor.renew(2, at(300))) == (AGAIN, AGAIN)


def test_heaps_are_rebuilt_in_order_beyond_two_items_per_lease_and_a_thousand() -> None:
    lessor, sizes = primary(lease(1, 2000), lease(2, 1000)), set()
    lessor.renew(1, at(50))
    for index in range(1010):
        lessor.granted(lease(3, 3000, granted_index=index), at(60))
        sizes.add((len(lessor._heap), len(lessor._checkpoints)))

    assert [max(column) for column in zip(*sizes, strict=True)] == [1006, 1006]
    assert (lessor.due_checkpoints(at(300)), due(lessor, at(1000))) == ([(2, 5, 700)], [2])


def test_a_promotion_starts_with_a_whole_burst_and_no_old_checkpoint() -> None:
    lessor = primary(lease(1, 1000))
    for _ in range(2):
        list(lessor.promote([[lease(number, 0) for number in range(500)]], START, 0))
        assert (sum(revoke_all_due(lessor, START)), lessor.next_due(START)) == (500, None)


def test_restarted_lessor_reuses_the_memory_of_its_saved_timers() -> None:
    kept = {(number, 5): at(3) for number in range(30)}
    pages = [map(lease, range(first, first + 10)) for first in (0, 10, 20)]

    assert [
        len(kept) for _ in Lessor(checkpoint_ns=CHECKPOINT_NS).promote(pages, START, 0, kept)
    ] == [20, 10, 0]
