"""The lessor against a model that has only a table of deadlines, also across restarts."""

from random import Random

import pytest

from trouped.kv.store import Lease
from trouped.policy.lease_expiry import CHECKPOINT_NS, UNKNOWN, Lessor

SECOND = 10**9


class Saved:
    """A Keeper that copies each expiry, as the lessor's file does."""

    def __init__(self):
        self.expiries, self.postponed = {}, 0

    def keep(self, clock):
        self.expiries[clock.id, clock.granted_index] = clock.expiry + self.postponed

    def postpone(self, gap):
        self.postponed += gap
        self.expiries = {lease: expiry + gap for lease, expiry in self.expiries.items()}

    def drop(self, clock):
        del self.expiries[clock.id, clock.granted_index]


class World:
    """Each step tells the lessor of an event, and works out the deadlines that must follow."""

    def __init__(self, seed):
        self.chance = Random(seed)
        self.now, self.index = 100 * SECOND, 0
        self.leases, self.deadlines, self.retries = {}, {}, {}
        self.saved = Saved()
        self.restart(0)

    def restart(self, _):
        kept, self.saved = self.saved.expiries, Saved()
        self.lessor = Lessor(self.saved, checkpoint_ns=CHECKPOINT_NS)
        list(self.lessor.promote([self.leases.values()], self.now, SECOND, kept))
        self.retries, self.renewed, self.expired = {}, 0, 0

    def win_election(self, number):
        self._remove(number)  # under another leader
        self.saved.expiries, self.saved.postponed, self.retries = {}, 0, {}
        list(self.lessor.promote([self.leases.values()], self.now, 2 * SECOND))
        self.deadlines = {n: self.now + (one.ttl + 2) * SECOND for n, one in self.leases.items()}

    def grant(self, number):
        self.lessor.granted(self._add(number), self.now)

    def repeat_grant(self, number):
        if number in self.leases:
            self.lessor.granted(self.leases[number], self.now)

    def revoke(self, number):
        self.expired += number in self.retries
        lease = self._remove(number)
        self.lessor.revoked(number, lease.granted_index if lease else 0)

    def miss_events(self, number):
        self.expired += number in self.retries
        self._remove(number)
        self._add(number + 1)
        list(self.lessor.reconcile([self.leases.values()], lambda: self.now))

    def renew(self, number):
        ttl = UNKNOWN
        if self.deadlines.get(number, 0) > self.now:
            ttl = self.leases[number].ttl
            self.deadlines[number] = max(self.deadlines[number], self.now + ttl * SECOND)
            self.renewed += 1
        assert self.lessor.renew(number, self.now) == ttl

    def postpone(self, number):
        self.lessor.postpone(number * SECOND // 4)
        for one in self.deadlines.keys() - self.retries.keys():
            self.deadlines[one] += number * SECOND // 4

    def lose_proposals(self, _):
        self.lessor.retry_all()
        self.retries = dict.fromkeys(self.retries, self.now)

    def poll(self, _):
        due = sorted(n for n, time in (self.deadlines | self.retries).items() if time <= self.now)
        assert sorted(clock.id for clock in self.lessor.due_revocations(self.now)) == due
        self.retries |= dict.fromkeys(due, self.now + 3 * SECOND)
        assert self.lessor.next_due(self.now) != self.now, "a busy loop"

    def _add(self, number):
        self._remove(number)
        self.index += 1
        lease = self.leases[number] = Lease(number, self.chance.choice((1, 3, 9)), 0, self.index)
        self.deadlines[number] = self.now + lease.ttl * SECOND
        return lease

    def _remove(self, number):
        self.deadlines.pop(number, None)
        self.retries.pop(number, None)
        return self.leases.pop(number, None)

    def check(self, number):
        lessor, now, deadlines = self.lessor, self.now, self.deadlines
        saved = {(n, self.leases[n].granted_index): time for n, time in deadlines.items()}
        assert self.saved.expiries == saved
        assert (lessor.renewed, lessor.expired) == (self.renewed, self.expired)
        left = max(0, deadlines[number] - now) // SECOND if number in deadlines else UNKNOWN
        assert lessor.remaining(number, now) == left
        if deadlines:
            assert now <= lessor.next_due(now) <= max(now, min((deadlines | self.retries).values()))


@pytest.mark.parametrize(("seed", "spare"), [(1, 1000), (2, -100)], ids=["lazy", "rebuilds heaps"])
def test_leases_expire_exactly_at_their_saved_deadlines(seed, spare, monkeypatch):
    monkeypatch.setattr("trouped.policy.lease_expiry.SPARE", spare)
    world = World(seed)
    steps = [world.grant, world.renew, world.poll, world.poll] * 5 + [world.revoke] * 3
    steps += [world.restart, world.win_election, world.repeat_grant, world.miss_events]
    steps += [world.postpone, world.lose_proposals]
    for step in world.chance.choices(steps, k=2000):
        world.now += world.chance.choice((0, SECOND // 2))
        number = world.chance.randint(1, 6)
        step(number)
        world.check(number)
