"""Decides when leases expire. This is the I/O-free logic of the lessor actor.

The state machine stores leases but has no clock. The lessor therefore keeps a timer (`Clock`) for
each lease, and proposes a revocation through Raft when the timer runs out. It also proposes
*checkpoints*, which store a lease's remaining TTL so that a new leader does not restart the full
TTL. The caller passes the current time in nanoseconds.

Rules, following etcd's lessor:

1. Only the leader's lessor, called the *primary*, runs timers. A lessor is promoted to primary once
   per term, and then loads the leases from the database. Promotion gives each lease its full or
   checkpointed TTL plus a grace period (`extend`), and staggers leases that would expire at the
   same moment. Demotion discards all timers.
2. A lease never expires early. Its timer starts only once its grant is known to be applied. Its
   expiry time can be postponed, for example after a period in which no keep-alive could be
   received, but is never brought forward. An expired lease continues to exist until the state
   machine applies its revocation.
3. At most 16 revocations are in flight, and at most 1,000 start per second. An unanswered
   revocation is retried after 3 seconds.
4. A lease is checkpointed whenever it has gone another five minutes without a renewal, so short and
   often renewed leases cost no write. At most 1,000 checkpoints are proposed per second.
5. If a lease may have a checkpoint, stored or in flight, a renewal is confirmed only after a
   *reset* has cleared it through the Raft log. Otherwise a new leader would give the renewed lease
   only the checkpointed TTL. This relies on proposals being applied in order.

Expiry times are ordered in a min-heap. A renewal, by far the most frequent operation, only updates
the timer and leaves the heap alone. The time in the heap may therefore be earlier than the lease's
real expiry. Such an item is corrected as soon as it reaches the top, so that it wakes no lessor.

Work that visits every lease is a generator, which pauses after each page of leases. A postponement
visits none: expiry times are counted on a clock that stands still while leases are postponed.
"""

import heapq
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Final, Protocol

from trouped.kv.store import Lease

SECOND_NS: Final = 1_000_000_000
PENDING_MAX: Final = 16
REVOKE_RATE: Final = 1000
"""Revocations per second (etcd's defaultLeaseRevokeRate), with bursts of half as many."""
RETRY_NS: Final = 3 * SECOND_NS
CHECKPOINT_NS: Final = 300 * SECOND_NS
CHECKPOINTS_MAX: Final = 1000
SPARE: Final = 1000
STEP_CLOCKS: Final = 512

UNKNOWN: Final = -1
"""A result of `renew` and `remaining`: the lease is unknown or is being revoked.

The caller then looks the lease up in the database.
"""
AGAIN: Final = -2
"""A result of `renew` and `remaining`: the lessor cannot answer yet, so the caller retries."""
HEAP_ITEMS_EXAMINED: Final = 255
_EXPIRY: Final = attrgetter("expiry")


@dataclass(slots=True, eq=False)
class Clock:
    """The expiry timer for one lease, kept by the leader's lessor.

    `expiry` and `checkpoint_at` (0 for none) are times in nanoseconds, and `expiry` excludes the
    postponements. `remaining_ttl` is 0 only if no checkpoint is stored or in flight. `pending`
    means that the lease's revocation has been proposed. The `Keeper` uses `slot` to remember where
    it has stored this timer.
    """

    id: int
    ttl: int
    remaining_ttl: int
    granted_index: int
    expiry: int = 0
    pending: bool = False
    checkpoint_at: int = 0
    slot: int = -1


class Keeper(Protocol):
    """Stores lease timers where a restarted lessor can find them."""

    def keep(self, clock: Clock) -> None:
        """Store a new or changed timer."""
        ...

    def drop(self, clock: Clock) -> None:
        """Remove the timer of a lease that no longer exists."""
        ...

    def postpone(self, gap: int) -> None:
        """Add `gap` to the expiry of all timers, including those that are stored later."""
        ...


class NoKeeper:
    """A `Keeper` that stores nothing."""

    def keep(self, clock: Clock) -> None:
        """Implement `Keeper.keep`."""

    def drop(self, clock: Clock) -> None:
        """Implement `Keeper.drop`."""

    def postpone(self, gap: int) -> None:
        """Implement `Keeper.postpone`."""


class Lessor:
    """Tracks lease timers, and decides when to revoke or checkpoint each lease.

    All times are nanoseconds on one monotonic clock.
    """

    def __init__(self, keeper: Keeper | None = None, *, checkpoint_ns: int) -> None:
        """`checkpoint_ns` is the interval between checkpoints of a lease."""
        self.clocks: dict[int, Clock] = {}
        self.primary = False
        self.renewed = 0
        self.expired = 0
        self._keeper = keeper or NoKeeper()
        self._checkpoint_ns = checkpoint_ns
        self._heap: list[tuple[int, int]] = []
        self._checkpoints: list[tuple[int, int]] = []
        self._next_checkpoints_at = 0
        self._pending: dict[int, int] = {}  # lease id -> when to try again
        self._resets: dict[int, int] = {}  # lease id -> when to retry its checkpoint reset
        self._tokens = 0.0  # `promote` fills the bucket
        self._tokens_at = 0
        self._postponed = 0

    # --- leadership -------------------------------------------------------------------------------

    def promote(
        self,
        pages: Iterable[Sequence[Lease]],
        now: int,
        extend: int,
        kept: dict[tuple[int, int], int] | None = None,
    ) -> Iterator[None]:
        """Start running lease timers, because this member has become the Raft leader.

        Each lease gets its full or checkpointed TTL plus a grace period of `extend` nanoseconds,
        which covers renewals that the previous leader may have granted.

        If the lessor process has merely restarted within the same term, `kept` holds the expiry
        times that it saved before the restart, keyed by (lease id, index of the Raft entry that
        granted the lease). A lease found in `kept` keeps its saved expiry time and gets no grace
        period. It is removed from `kept`, so that its timer can reuse the memory. The previous
        process may have a checkpoint of any long lease in flight.

        Between steps, the caller may only report what the state machine did.
        """
        self.demote()
        self.primary = True
        self._tokens, self._tokens_at = REVOKE_RATE / 2, now
        is_restart, kept = bool(kept), kept or {}
        fresh: list[list[Clock]] = []
        for page in pages:
            fresh.append([])
            for clock in filter(None, map(self._add, page)):
                if is_restart and clock.ttl * SECOND_NS > self._checkpoint_ns:
                    clock.remaining_ttl = clock.remaining_ttl or clock.ttl
                if expiry := kept.pop((clock.id, clock.granted_index), 0):
                    clock.expiry = expiry
                    self._start(clock, now)
                else:
                    clock.expiry = now + _span(clock) + extend
                    fresh[-1].append(clock)
            fresh[-1].sort(key=_EXPIRY)
            yield
        for count, clock in enumerate(spread(fresh), 1):
            if self.clocks.get(clock.id) is clock:
                self._start(clock, now)
            if count % STEP_CLOCKS == 0:
                yield

    def demote(self) -> None:
        """Discard all lease timers, because only the Raft leader's lessor may expire leases."""
        self.primary = False
        self.clocks = {}
        self._heap = []
        self._checkpoints = []
        self._pending = {}
        self._resets = {}
        self._postponed = 0

    def postpone(self, gap: int) -> None:
        """Delay all expiries by `gap`, a period in which no keep-alive could be received.

        Leases whose revocation is already in flight stay expired.
        """
        for lease_id in self._pending:
            clock = self.clocks[lease_id]
            clock.expiry -= gap
            self._keeper.keep(clock)
        self._postponed += gap
        self._keeper.postpone(gap)

    def time_left(self, clock: Clock, now: int) -> int:
        """Return the nanoseconds until a timer runs out, which are negative afterwards."""
        return clock.expiry + self._postponed - now

    # --- what the state machine did ---------------------------------------------------------------

    def granted(self, lease: Lease, now: int) -> None:
        """Start the timer of a lease whose grant has been applied."""
        if self.primary and (clock := self._add(lease)):
            clock.expiry = now - self._postponed + _span(clock)
            self._start(clock, now)
            self._compact_heaps()

    def revoked(self, lease_id: int, granted_index: int) -> None:
        """Drop the timer of a lease whose revocation has been applied."""
        clock = self.clocks.get(lease_id)
        if clock is not None and clock.granted_index == granted_index:
            self.expired += clock.pending
            self._forget(clock)

    def checkpointed(self, lease_id: int, granted_index: int, seconds: int, now: int) -> None:
        """Record that a remaining TTL was stored for a lease, or cleared if `seconds` is 0."""
        clock = self.clocks.get(lease_id)
        if clock is None or clock.granted_index != granted_index:
            return
        # A repeated reset says nothing about a checkpoint that was proposed after it.
        if seconds or self._resets.pop(lease_id, None) is not None:
            clock.remaining_ttl = seconds
            self._schedule_checkpoint(clock, now)

    def reconcile(
        self, pages: Iterable[Sequence[Lease]], read_time: Callable[[], int]
    ) -> Iterator[None]:
        """Resynchronize with the leases in the database, after lease events were missed.

        Any call but `promote` and `demote` may come between the steps.
        """
        gone = dict(self.clocks)
        for page in pages:
            now = read_time()  # the page may have a lease that was granted since the last step
            for lease in page:
                gone.pop(lease.id, None)
                known = self.clocks.get(lease.id)
                if known is not None and known.granted_index == lease.granted_index:
                    # A checkpoint in flight is not in the database yet; a renewal must clear it.
                    known.remaining_ttl = lease.remaining_ttl or known.remaining_ttl
                else:
                    self.granted(lease, now)
            yield
        for count, clock in enumerate(gone.values(), 1):
            self.revoked(clock.id, clock.granted_index)
            if count % STEP_CLOCKS == 0:
                yield

    def _add(self, lease: Lease) -> Clock | None:
        """Return a new timer for a lease, or None if this grant or a later one has a timer."""
        if (known := self.clocks.get(lease.id)) is not None:
            if known.granted_index >= lease.granted_index:
                return None
            self._forget(known)
        clock = Clock(lease.id, lease.ttl, lease.remaining_ttl, lease.granted_index)
        self.clocks[lease.id] = clock
        return clock

    def _start(self, clock: Clock, now: int) -> None:
        heapq.heappush(self._heap, (clock.expiry, clock.id))
        self._keeper.keep(clock)
        self._schedule_checkpoint(clock, now)

    def _compact_heaps(self) -> None:
        """Rebuild a heap when most of its items belong to leases that no longer exist."""
        bound = 2 * len(self.clocks) + SPARE
        if len(self._heap) > bound:
            self._heap = [(c.expiry, c.id) for c in self.clocks.values() if not c.pending]
            heapq.heapify(self._heap)
        if len(self._checkpoints) > bound:
            clocks = self.clocks.values()
            self._checkpoints = [(c.checkpoint_at, c.id) for c in clocks if c.checkpoint_at]
            heapq.heapify(self._checkpoints)

    def _forget(self, clock: Clock) -> None:
        """Drop a timer. Its items stay in the heaps and are ignored when they are popped."""
        del self.clocks[clock.id]
        self._pending.pop(clock.id, None)
        self._resets.pop(clock.id, None)
        self._keeper.drop(clock)

    # --- what clients ask -------------------------------------------------------------------------

    def renew(self, lease_id: int, now: int) -> int:
        """Renew a lease; return its TTL in seconds, or the code UNKNOWN or AGAIN (retry)."""
        if not self.primary:
            return AGAIN
        clock = self.clocks.get(lease_id)
        if clock is None or clock.pending or clock.expiry + self._postponed <= now:
            return UNKNOWN
        clock.expiry = max(clock.expiry, now - self._postponed + clock.ttl * SECOND_NS)
        self._keeper.keep(clock)
        if clock.remaining_ttl:  # the timer is already restarted, since the reset may be slow
            self._resets.setdefault(lease_id, now)
            return AGAIN
        self.renewed += 1
        return clock.ttl

    def remaining(self, lease_id: int, now: int) -> int:
        """Return the whole seconds that a lease has left, or the code UNKNOWN or AGAIN (retry)."""
        if not self.primary:
            return AGAIN
        clock = self.clocks.get(lease_id)
        if clock is None:
            return UNKNOWN
        return max(0, self.time_left(clock, now)) // SECOND_NS

    # --- what is due ------------------------------------------------------------------------------

    def due_revocations(self, now: int) -> list[Clock]:
        """Return the timers of expired leases whose revocation should be proposed now.

        The result includes retries. New revocations are limited by PENDING_MAX and REVOKE_RATE.
        """
        pending = self._pending
        found = [self.clocks[lease_id] for lease_id, again in pending.items() if again <= now]
        pending.update((clock.id, now + RETRY_NS) for clock in found)
        rate = (now - self._tokens_at) * REVOKE_RATE / SECOND_NS
        self._tokens = min(REVOKE_RATE / 2, self._tokens + rate)
        self._tokens_at = now
        heap = self._heap
        for _ in range(STEP_CLOCKS):  # any number of items may belong to renewed leases
            if not heap:
                break
            expiry, lease_id = heap[0]
            clock = self.clocks.get(lease_id)
            if clock is None or clock.pending:
                heapq.heappop(heap)
                continue
            if clock.expiry > expiry:
                heapq.heapreplace(heap, (clock.expiry, lease_id))
                continue
            if self.time_left(clock, now) > 0 or len(pending) >= PENDING_MAX or self._tokens < 1:
                break
            heapq.heappop(heap)
            clock.pending = True
            self._tokens -= 1
            pending[lease_id] = now + RETRY_NS
            found.append(clock)
        return found

    def next_expiries(self, count: int) -> list[Clock]:
        """Return up to `count` timers that expire next, soonest first.

        This changes nothing, so any thread may call it. It examines only the first
        HEAP_ITEMS_EXAMINED items of the expiry heap. Renewals do not reorder the heap, so the
        result can be inexact if very many leases were renewed.
        """
        leases = {lease_id for _, lease_id in self._heap[:HEAP_ITEMS_EXAMINED]}
        found = [clock for each in leases if (clock := self.clocks.get(each)) is not None]
        return sorted(found, key=_EXPIRY)[:count]

    def due_checkpoints(self, now: int) -> list[tuple[int, int, int]]:
        """Return the checkpoints (remaining TTLs) that should now be proposed to Raft.

        Each is (lease id, index of the Raft entry that granted the lease, seconds left). A value of
        0 seconds clears the lease's stored checkpoint. Such resets are returned alone, because a
        CORRUPT alarm lets nothing else pass.
        """
        found: list[tuple[int, int, int]] = []
        for lease_id, again in self._resets.items():
            if again <= now:
                self._resets[lease_id] = now + RETRY_NS
                found.append((lease_id, self.clocks[lease_id].granted_index, 0))
        heap = self._checkpoints
        if found or not heap or now < max(heap[0][0], self._next_checkpoints_at):
            return found
        for _ in range(CHECKPOINTS_MAX):
            if not heap or heap[0][0] > now:
                break
            when, lease_id = heapq.heappop(heap)
            clock = self.clocks.get(lease_id)
            if clock is None or clock.checkpoint_at != when:
                continue
            left = self.time_left(clock, now)
            if 0 < left <= _span(clock) - self._checkpoint_ns and lease_id not in self._resets:
                clock.remaining_ttl = -(-left // SECOND_NS)  # now, so it cannot follow a renewal
                found.append((lease_id, clock.granted_index, clock.remaining_ttl))
            self._schedule_checkpoint(clock, now)
        if found:
            self._next_checkpoints_at = now + SECOND_NS
        return found

    def next_due(self, now: int) -> int | None:
        """Return the earliest time at which a revocation or checkpoint may be due, or None."""
        if not self.primary:
            return None
        times = list(self._pending.values())
        times += self._resets.values()
        if self._heap and len(self._pending) < PENDING_MAX:
            first = self._heap[0][0] + self._postponed
            short = max(0.0, 1 - self._tokens) * SECOND_NS / REVOKE_RATE
            times.append(max(first, int(self._tokens_at + short)))
        if self._checkpoints:
            times.append(max(self._checkpoints[0][0], self._next_checkpoints_at))
        return max(now, min(times)) if times else None

    def retry_all(self) -> None:
        """Make all in-flight proposals due again, because they may have been lost."""
        self._pending = dict.fromkeys(self._pending, 0)
        self._resets = dict.fromkeys(self._resets, 0)

    def _schedule_checkpoint(self, clock: Clock, now: int) -> None:
        """Plan a checkpoint for when the timer is an interval below the last one, or the TTL."""
        left, goal = self.time_left(clock, now), _span(clock) - self._checkpoint_ns
        is_due_later = goal > 0 and left > 0
        clock.checkpoint_at = now + max(left - goal, SECOND_NS) if is_due_later else 0
        if clock.checkpoint_at:
            heapq.heappush(self._checkpoints, (clock.checkpoint_at, clock.id))


def _span(clock: Clock) -> int:
    return (clock.remaining_ttl or clock.ttl) * SECOND_NS


def spread(pages: Sequence[Sequence[Clock]]) -> Iterator[Clock]:
    """Stagger lease expiries after a leader change, so that revocations can keep up with them.

    A new leader restarts all lease timers at once, so many leases can be due in the same second. As
    in etcd's Promote, at most three quarters of REVOKE_RATE leases may expire in one second. The
    excess leases are postponed, each by no more than is needed to keep to that rate.

    Each page is sorted by expiry. A timer is yielded once its expiry is final.
    """
    clocks = heapq.merge(*pages, key=_EXPIRY)
    if sum(map(len, pages)) < REVOKE_RATE:
        yield from clocks
        return
    per_second = 3 * REVOKE_RATE // 4
    base = window = expiring = 0
    for clock in clocks:
        expiring += 1
        if expiring == 1 or clock.expiry > window:
            base, window, expiring = clock.expiry, clock.expiry + SECOND_NS, 1
        elif expiring > per_second:
            delay = SECOND_NS * expiring // per_second - (clock.expiry - base)
            window = base + delay
            clock.expiry += delay
        yield clock
