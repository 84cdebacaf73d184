"""A gateway's keep-alive and TTL requests to the lessor, the actor that tracks lease expiry.

Rules:

1. The requests of one event-loop iteration are sent in one message. They do not go through the Raft
   log, so a backlog of writes does not delay them. A periodic renewal is held briefly for a later
   message (policy/renewals.py), and is sent even if its client has gone by then.
2. An unanswered request is resent after half a second, because the lessor, the leader or the
   connection to either may have failed. Renewing a lease twice is harmless.
3. When the lessor does not know a lease, the gateway checks the database with a linearizable read.
   If the lease exists there, the gateway asks the lessor again.
4. A request that is still unanswered after the request timeout fails as in etcd, with "no leader"
   or "request timed out".
5. An unanswered renewal fails with "no leader" as soon as the member is cut off from the leader
   (`Timeouts.is_cut_off`), so that its client tries another member.

Request ids start at a random number, so a restarted gateway does not mistake a response to its
previous process for a response to a new request.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from trouped.actors.gateway.kv.reads import Serve
from trouped.actors.gateway.kv.recent_renewals import RecentRenewals
from trouped.actors.messages import LeaseAsk, LeaseKind
from trouped.actors.runtime import failpoints
from trouped.api.backend import LeaseAnswer
from trouped.environment import env
from trouped.kv.errors import NO_LEADER, TIMEOUT, Status
from trouped.net.containment import INTERNAL_ERROR, contain
from trouped.policy import renewals
from trouped.policy.lease_expiry import AGAIN, UNKNOWN
from trouped.storage.read.reader import View

RETRY_SECONDS: Final = 0.5
PAUSE_SECONDS_MIN: Final = 0.005
PAUSE_SECONDS_MAX: Final = 0.25
BATCH_MAX: Final = 1000
_RENEW: Final = LeaseKind.RENEW  # an enum's members are slow to look up


def lease_clock() -> float:
    """Return the seconds on a clock that keeps running while the machine sleeps, as leases do."""
    return env.boottime_ns() / 1e9


class _Request:
    """One pending keep-alive or TTL request to the lessor.

    If the lessor does not know the lease, the gateway looks it up in the database, and passes this
    object to the read queue in place of a client's call. The read queue skips calls that are
    `closed`. Here `closed` is always False, so that every lookup ends in `_check_database` or
    `fail`, which finish or retry the request.
    """

    closed = False
    __slots__ = (
        "answer",
        "asked",
        "calls",
        "deadline",
        "id",
        "kind",
        "lease",
        "pause",
        "renewal",
        "token",
    )

    def __init__[T](
        self,
        calls: LeaseCalls,
        number: int,
        kind: int,
        lease: int,
        answer: LeaseAnswer[T],
        token: T,
    ) -> None:
        self.calls = calls
        self.id = number
        self.kind = kind
        self.lease = lease
        self.answer: LeaseAnswer[Any] = answer
        self.token: Any = token
        self.deadline = 0.0
        self.asked = 0.0
        self.renewal: renewals.Renewal | None = None
        self.pause = PAUSE_SECONDS_MIN

    def fail(self, status: Status) -> None:
        self.calls.done(self)
        self.answer.refused(self.token, status)
        self.answer.settle()


class LeaseCalls:
    """The pending lessor requests of one gateway."""

    def __init__(
        self,
        gateway: str,
        send: Callable[[LeaseAsk], bool],
        read: Callable[[_Request, Serve[_Request]], None],
        later: Callable[[float, Callable[[], None]], object],
        has_leader: Callable[[], bool],
        *,
        timeout: float,
        is_cut_off: Callable[[float], bool],
        clock: Callable[[], float],
        granted_ttl: Callable[[int], int],
        when_current: Callable[[Callable[[int | None], None]], None],
        min_ttl: int,
        recent: RecentRenewals,
    ) -> None:
        """`read(call, serve)` queues a linearizable read. `later(seconds, callback)` is a timer.

        `clock` is the `lease_clock`, which `recent` uses too. `granted_ttl(lease)` reads the
        database. `when_current(done)` passes `done` the leases' checksum from a linearizable read.
        """
        self._clock = clock
        self._recent = recent
        self._granted_ttl = granted_ttl
        self._when_current = when_current
        self._freshness = renewals.Freshness(min_ttl)
        self._held: list[_Request] = []
        self._gateway = gateway
        self._send = send
        self._read = read
        self._later = later
        self._has_leader = has_leader
        self._is_cut_off = is_cut_off
        self._timeout = timeout
        self._next_id = env.random().getrandbits(62)
        self.queued: list[_Request] = []
        """The requests that the next `flush` sends."""
        self._in_flight: dict[int, _Request] = {}  # in the order in which they were last sent
        self._waiting = 0

    def __len__(self) -> int:
        """Return how many requests may need `retry_overdue`. Held ones have their own timer."""
        return self._waiting - len(self._held)

    def ask[T](self, kind: int, lease: int, answer: LeaseAnswer[T], token: T) -> None:
        """Queue a request about `lease` for a `flush`. `kind` is a messages.LeaseKind."""
        self._next_id += 1
        self._waiting += 1
        request = _Request(self, self._next_id, kind, lease, answer, token)
        if kind == _RENEW:
            request.renewal = new = renewals.Renewal(lease, self._clock())
            last = self._recent.asked(answer.call, new)
            if last is not None and self._may_hold(last, new):
                if not self._held:
                    self._later(renewals.hold_seconds(new.received_at), self._release)
                self._held.append(request)
                return
        if self._held:
            self._release()  # so that no request overtakes a renewal
        self.queued.append(request)

    def _may_hold(self, last: renewals.Renewal, new: renewals.Renewal) -> bool:
        now, freshness = new.received_at, self._freshness
        if not renewals.may_hold(last, new.lease, now):
            return False
        if freshness.is_read_due(now):
            freshness.asked_at = now
            self._when_current(partial(self._confirmed, now))
        if not freshness.may_hold(now):
            return False
        # The lease may have been revoked, and granted again with a shorter TTL. Reading it for
        # every renewal would cost a fleet a fifth more CPU.
        leases_sum, ttl = last.looked_up
        if leases_sum is None or leases_sum != freshness.leases_sum:
            ttl = self._granted_ttl(new.lease)
        new.looked_up = freshness.leases_sum, ttl
        return ttl == last.ttl

    def _confirmed(self, asked_at: float, leases_sum: int | None) -> None:
        self._freshness.confirmed_at, self._freshness.leases_sum = asked_at, leases_sum

    def _release(self) -> None:
        self.queued += self._held
        self._held.clear()

    def flush(self, now: float) -> None:
        """Send the queued requests to the lessor."""
        if self.queued:
            new, self.queued = self.queued, []
            for start in range(0, len(new), BATCH_MAX):
                self._ask(new[start : start + BATCH_MAX], now)

    def _ask(self, requests: list[_Request], now: float) -> None:
        ids: list[int] = []
        leases: list[int] = []
        kinds = bytearray()
        is_cut_off = any(request.deadline for request in requests) and self._is_cut_off(now)
        for request in requests:
            if not request.deadline:
                request.deadline = now + self._timeout
            elif request.answer.call.closed:
                self.done(request)
                continue
            elif request.deadline <= now:
                self._time_out(request)
                continue
            elif is_cut_off and request.kind == _RENEW:
                request.fail(NO_LEADER)
                continue
            request.asked = now
            self._in_flight[request.id] = request
            ids.append(request.id)
            leases.append(request.lease)
            kinds.append(request.kind)
        if ids:
            self._send(LeaseAsk(self._gateway, ids, leases, bytes(kinds)))

    def answered(self, ids: list[int], seconds: list[int]) -> None:
        """Deliver the lessor's responses. Duplicates are ignored."""
        settled: dict[LeaseAnswer[Any], None] = {}
        now = self._clock()
        for number, left in zip(ids, seconds, strict=True):
            request = self._in_flight.pop(number, None)
            if request is None:
                continue
            if left >= 0:
                self._waiting -= 1
                if request.renewal is not None:
                    request.renewal.answered_at, request.renewal.ttl = now, left
                    self._recent.renewed(request.answer.call, request.renewal)
                try:
                    request.answer.responded(request.token, left)
                except Exception as error:  # noqa: BLE001
                    contain(error)
                    request.answer.refused(request.token, INTERNAL_ERROR)
                settled[request.answer] = None
            elif request.answer.call.closed:
                self._waiting -= 1
            elif left == AGAIN:
                self._ask_later(request)
            else:
                self._read(request, self._check_database)
        for answer in settled:
            answer.settle()

    def _check_database(self, view: View, request: _Request) -> None:
        failpoints.hit("beforeLookupWhenLeaseTimeToLive")
        if view.lease(request.lease) is not None and not request.answer.call.closed:
            self._ask_later(request)
            return
        self.done(request)
        request.answer.responded(request.token, UNKNOWN)
        request.answer.settle()

    def _ask_later(self, request: _Request) -> None:
        self._later(request.pause, lambda: self.queued.append(request))
        request.pause = min(PAUSE_SECONDS_MAX, 2 * request.pause)

    def _time_out(self, request: _Request) -> None:
        request.fail(TIMEOUT if self._has_leader() else NO_LEADER)

    def done(self, request: _Request) -> None:
        """Remove a request that has been answered or abandoned."""
        self._in_flight.pop(request.id, None)
        self._waiting -= 1

    def ask_again(self, now: float) -> None:
        """Resend all unanswered requests, after a restart of the lessor or a change of leader."""
        asked, self._in_flight = self._in_flight, {}
        self._ask_again(list(asked.values()), now)

    def fail_all(self, status: Status) -> None:
        """Fail every request that is waiting for the lessor."""
        self._release()
        requests, self.queued = [*self._in_flight.values(), *self.queued], []
        for request in requests:
            request.fail(status)

    def retry_overdue(self, now: float) -> None:
        """Resend the requests whose response is overdue, and fail those that have timed out."""
        due: list[_Request] = []
        for request in self._in_flight.values():
            if request.asked + RETRY_SECONDS > now:
                break
            due.append(request)
        for request in due:
            del self._in_flight[request.id]
        self._ask_again(due, now)
        self.flush(now)

    def _ask_again(self, requests: list[_Request], now: float) -> None:
        for request in requests:
            if request.deadline <= now and not request.answer.call.closed:
                self._time_out(request)
            else:
                self.queued.append(request)
