"""A gateway's read path: queues reads, and serves them once the database is fresh enough.

A batch of linearizable reads shares one ReadIndex request. The raft node answers it with a read
index, and the reads wait until the database has applied that index. All reads that are due are then
served from one *view* (an SQLite read transaction). Those that do not fit into a slice of time form
the *backlog*, in which clients take turns, and of which each event-loop iteration serves a slice.

The applier's notifications only prompt the gateway to check the database. The gateway reads the
applied index in the same transaction as the data, so a lost or early notification can make a read
late but never stale.

Invariants:

- ReadIndex ids always increase, even across restarts of the gateway. A response meant for the
  gateway's previous process therefore confirms no read of the current process.
- A read is served by a view whose applied index is at least the index confirmed for a ReadIndex
  that was sent *after* the read arrived.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from trouped.actors.gateway.egress_gate import EgressGate
from trouped.actors.runtime.batching import BatchWindow
from trouped.api.auth.tokens import TokenAheadError
from trouped.api.backend import Waiter
from trouped.kv.errors import INVALID_AUTH_TOKEN, TIMEOUT, Status
from trouped.kv.operations import Operation
from trouped.net.client_names import client_of_first, connection_of
from trouped.net.containment import fail_request
from trouped.policy.fair_queue import FairQueue
from trouped.storage.read.reader import Reader, View

type Serve[W: Waiter] = Callable[[View, W], None]
Read = tuple[Waiter, Serve[Waiter]]
_Waiting = tuple[Waiter, Serve[Waiter], int | None]
"""A read, and its confirmed index if it has one."""
RETRY_SECONDS: Final = 0.5
SOON_SECONDS: Final = 0.001
SLICE_SECONDS: Final = 0.0015
TURN_READS: Final = 32
STRIDE_READS: Final = 8  # served between two looks at the clock
BACKLOG_SLICES_MAX: Final = 128
"""Slices grow so that the backlog lasts no more of them. Input then cannot outrun it for long."""
NAMED_MAX: Final = 8
"""The most reads of one ReadIndex batch whose kind (range, txn, ...) the flight recorder notes."""


@dataclass(slots=True)
class _Round:
    id: int
    reads: list[Read]
    asked: float
    deadline: float
    index: int = 0
    """The read index that the raft node has confirmed."""


@dataclass(slots=True)
class Reads:
    """The pending reads of one gateway. It uses no socket.

    A *round* is the batch of reads that share one ReadIndex. Once it is confirmed, its reads are
    *parked* until the database has applied the index.
    """

    reader: Reader
    ask: Callable[[int], None]
    timeout: float
    timed_out: Callable[[float], Status]
    started: float
    """When the gateway's process started, in seconds of CLOCK_MONOTONIC."""
    on_view: Callable[[View], None]
    """Called with each view before any read is served from it."""
    clock: Callable[[], float]
    """Times the slices."""
    gate: EgressGate
    schedule: Callable[[], None]
    """Asks for one call of `serve_backlog`."""
    failed: int = 0
    """The number of batches of linearizable reads that have timed out.

    A batch times out while it waits for its ReadIndex to be confirmed, or for the database to apply
    the confirmed index.
    """
    has_serializable_clients: bool = False
    """Whether a client has asked for a serializable read since the gateway's last tick."""
    may_lag: bool = True
    """Whether the member may have been delaying entries on purpose (lazy_follower.py)."""
    needs_flush: bool = False
    """Whether `flush` has work, because reads are queued."""
    parked: deque[_Round] = field(default_factory=deque)
    """The confirmed rounds whose index the database has not applied yet."""
    due: list[Read] = field(default_factory=list)
    """The reads that need no ReadIndex, which the next `flush` serves."""
    backlog: FairQueue[_Waiting] = field(
        default_factory=lambda: FairQueue(client_of_first, TURN_READS)
    )
    window: BatchWindow = field(default_factory=BatchWindow)
    _new: list[Read] = field(default_factory=list)
    _rounds: deque[_Round] = field(default_factory=deque)
    _next_id: int = 0

    def __post_init__(self) -> None:
        # A ReadIndex takes more than a microsecond, so no earlier process has reached this id.
        self._next_id = int(self.started * 1e6)

    def __len__(self) -> int:
        waiting = sum(len(each.reads) for each in self._rounds + self.parked)
        return waiting + len(self._new) + len(self.due) + len(self.backlog)

    def is_stalled(self, now: float, seconds: float) -> bool:
        """Return whether a linearizable read has been waiting for at least `seconds`."""
        waiting = self.parked or self._rounds
        return bool(waiting) and waiting[0].deadline - self.timeout + seconds <= now

    def add[W: Waiter](self, call: W, serve: Serve[W], *, serializable: bool) -> None:
        """Queue a read for the next `flush`. `serve(view, call)` will answer it."""
        queue = self.due if serializable else self._new
        queue.append((call, serve))  # type: ignore[arg-type]  # `serve` gets no other waiter
        self.needs_flush = True

    def flush(self, now: float) -> float:
        """Send one ReadIndex for the new linearizable reads, and serve the serializable ones.

        If reads are being held back to form a larger batch, returns the delay in seconds until the
        next `flush` is due, and otherwise 0.0.
        """
        new = self._new
        pause = self.window.pause(len(new), now, in_flight=bool(self._rounds)) if new else 0.0
        if new and not pause:
            self._next_id += 1
            self._rounds.append(_Round(self._next_id, new, now, now + self.timeout))
            self._new = []
            self.ask(self._next_id)
        self.needs_flush = pause > 0
        if self.due:
            due, self.due = self.due, []
            with self.reader.view() as view:
                self._serve_slice(view, due, None)
            if self._new:
                pause = pause or SOON_SECONDS
        return pause

    def operations(self) -> int:
        """Return the kinds of read in the newest ReadIndex batch, as a kv.operations bit mask.

        The mask is for the flight recorder, and covers only the first NAMED_MAX reads.
        """
        found = 0
        for call, _ in (self._rounds or self.parked)[-1].reads[:NAMED_MAX]:
            if method := getattr(call, "method", None):
                found |= method.operation
        return found or int(Operation.OTHER)

    def confirmed(self, read_id: int, index: int) -> None:
        """Handle the raft node's confirmation of every ReadIndex request up to `read_id`.

        Their reads are served as soon as the database has applied `index`.
        """
        rounds = self._rounds
        if self.parked and self.parked[-1].index > index:
            # A former leader's index may never be reached (raft/early_commit.py).
            for earlier in self.parked:
                if earlier.id <= read_id:
                    earlier.index = min(earlier.index, index)
        if rounds and rounds[0].id <= read_id:
            clients = len(rounds[0].reads) + len(rounds) - 1 + len(self._new)  # at least
            self.window.answered(clients, rounds[0].asked, self.clock())
        while rounds and rounds[0].id <= read_id:
            rounds[0].index = index
            self.parked.append(rounds.popleft())
        self.wake()

    def wake(self) -> None:
        """Serve the waiting reads whose confirmed index the database has now applied."""
        parked = self.parked
        if not parked:
            return
        with self.reader.view() as view:
            while parked and parked[0].index <= view.applied_index:
                ready = parked.popleft()
                self._serve_slice(view, ready.reads, ready.index)

    def _serve_slice(self, view: View, reads: list[Read], index: int | None) -> None:
        """Serve reads for one slice, unless there is a backlog. The rest joins the backlog."""
        rest, backlog = iter(reads), self.backlog
        if was_empty := not backlog.cost:
            self.on_view(view)
            until = self.clock() + SLICE_SECONDS
            for call, serve in rest:
                self._serve(view, call, serve, index)
                if self.clock() >= until:
                    break
        for call, serve in rest:
            backlog.push(connection_of(call), (call, serve, index))
        if was_empty and backlog.cost:
            self.schedule()

    def serve_backlog(self) -> None:
        """Serve one slice of the backlog."""
        backlog, until = self.backlog, self.clock() + SLICE_SECONDS
        left_max = backlog.cost - 1 - backlog.cost // BACKLOG_SLICES_MAX
        with self.reader.view() as view:
            self.on_view(view)
            applied_index = view.applied_index
            while backlog.cost and (backlog.cost > left_max or self.clock() < until):
                turn, _ = backlog.take(STRIDE_READS)
                for call, serve, index in turn:
                    assert (index or 0) <= applied_index, "the database has gone back"
                    self._serve(view, call, serve, index)
        if backlog.cost:
            self.schedule()

    def _serve(self, view: View, call: Waiter, serve: Serve[Waiter], index: int | None) -> None:
        """Serve a read, unless it was abandoned. An exception fails only this read."""
        if call.closed:
            return
        if self.gate.is_contested and self.gate.stops(
            call, partial(self._resume, call, serve, index)
        ):
            return
        try:
            serve(view, call)
        except TokenAheadError:
            if index is None:  # a linearizable read sees every token that was issued so far
                self.add(call, serve, serializable=False)
            else:
                call.fail(INVALID_AUTH_TOKEN)
        except Exception as error:  # noqa: BLE001
            fail_request(call, error)

    def _resume(self, call: Waiter, serve: Serve[Waiter], index: int | None) -> None:
        if not call.closed:  # a refused call is no longer charged, so no queue may keep it
            self.add(call, serve, serializable=index is None)

    def ask_again(self) -> None:
        """Send a new ReadIndex for all waiting reads, after a loss or a change of leader."""
        if self._rounds or self.parked:
            self._next_id += 1
            if self._rounds:
                self._rounds[-1].id = self._next_id
            self.ask(self._next_id)

    def fail_linearizable(self, status: Status) -> None:
        """Fail all linearizable reads that wait for a ReadIndex or for an index to be applied."""
        self.wake()
        reads, self._new = self._new, []
        for waiting in (self._rounds, self.parked):
            while waiting:
                reads += waiting.popleft().reads
        fail_all(reads, status)

    def wait_seconds(self, now: float) -> float:
        """Return how long the oldest unconfirmed read has waited; 0.0 if there is none."""
        return now - (self._rounds[0].deadline - self.timeout) if self._rounds else 0.0

    def check_overdue(self, now: float) -> int:
        """Fail the reads that have timed out, and resend a ReadIndex whose response is overdue.

        Returns the number of such requests. For reads that wait for an index to be applied, it
        polls the database and asks again too, in case a message or that entry was lost.
        """
        self.wake()
        while self._rounds and self._rounds[0].deadline <= now:
            expired = self._rounds.popleft()
            self.failed += 1
            fail_all(expired.reads, self.timed_out(expired.deadline - self.timeout))
        while self.parked and self.parked[0].deadline <= now:
            self.failed += 1
            fail_all(self.parked.popleft().reads, TIMEOUT)
        waiting = self._rounds or self.parked
        if waiting and now - waiting[-1].asked >= RETRY_SECONDS:
            waiting[-1].asked = now
            self._next_id += 1  # the round keeps its id, since its answer may only be late
            self.ask(self._next_id)
            return int(waiting is self._rounds)
        return 0


def fail_all(reads: list[Read], status: Status) -> None:
    """Fail each read whose call is still open."""
    for call, _ in reads:
        if not call.closed:
            call.fail(status)
