"""A gateway's write path: batches requests, proposes them, and matches results to their calls.

Each gateway process has a *session*, which makes each request take effect exactly once, as in RIFL
(Lee et al., SOSP 2015). The session's requests are numbered from 1 and are proposed in batches. A
batch never changes its content or its numbers, so it is safe to propose it again: the state machine
stores each request's result, and answers a duplicate with the stored result. Each batch also
carries the session's low-water *mark*, the lowest request number that is still unanswered. The
state machine may delete the stored results below the mark.

At most CREDIT_REQUESTS requests and CREDIT_BYTES bytes may be in flight, and further requests wait
in a queue. Lease revocations have a separate queue, so they do not wait behind other requests and
are accepted even when the main queue is full.

Invariants:

- The unanswered batches are kept in ascending order of their request numbers.
- The requests and bytes in flight never exceed CREDIT_REQUESTS and CREDIT_BYTES.
- A call is answered at most once.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import field
from typing import Any, Final

from trouped.actors.messages import Propose
from trouped.actors.runtime.batching import BatchWindow
from trouped.api.backend import Answer
from trouped.base.records import slotted
from trouped.kv.batch import Caller, Op, decode_batch, encode_batch
from trouped.kv.errors import (
    ANSWERED_ALREADY,
    AUTH_OLD_REVISION,
    STOPPED,
    TIMEOUT,
    Status,
    by_number,
)
from trouped.kv.operations import operations_of
from trouped.kv.session import CLOSED
from trouped.net.grpc.call import Call

Result = int | tuple[int, bytes]
Receiver = Call | Answer
CREDIT_REQUESTS: Final = 5000
CREDIT_BYTES: Final = 64 << 20
BATCH_REQUESTS_MAX: Final = 1000
BATCH_BYTES_MAX: Final = 1 << 20
QUEUE_MAX: Final = 100_000
QUEUE_BYTES_MAX: Final = 256 << 20
LARGE_BATCH_BYTES: Final = 64 << 10
RETRY_SECONDS: Final = 0.5
RETRY_SECONDS_MAX: Final = 4.0
_AUTH_CHANGED: Final = -AUTH_OLD_REVISION.number
URGENT: Final = frozenset((Op.LEASE_REVOKE,))


class SessionClosedError(Exception):
    """The state machine has closed this gateway's session.

    That happens when another process opens a session for the same member and gateway number.
    """


@slotted
class _Batch:
    first_id: int
    payload: bytes
    count: int
    answers: list[Receiver]
    deadline: float
    next_try: float
    pause: float
    operations: int = 0
    awaited_index: int = 0
    """The index that must be applied before a large batch is proposed again."""


@slotted
class _Draft:
    """The requests that are being collected for one batch. `size` is their total in bytes."""

    ops: bytearray = field(default_factory=bytearray)
    requests: list[bytes] = field(default_factory=list)
    answers: list[Receiver] = field(default_factory=list)
    size: int = 0


class _Queue:
    """A FIFO queue of requests that have not been proposed yet."""

    __slots__ = ("_ages", "_items", "_taken", "bytes")

    def __init__(self) -> None:
        self.bytes = 0
        self._items: deque[tuple[int, bytes, Receiver]] = deque()
        self._taken = 0  # the total number of requests ever removed
        self._ages: deque[tuple[float, int]] = deque()  # (time, total added by then)

    def __len__(self) -> int:
        return len(self._items)

    @property
    def is_full(self) -> bool:
        return len(self._items) >= QUEUE_MAX or self.bytes >= QUEUE_BYTES_MAX

    def add(self, op: int, request: bytes, answer: Receiver) -> None:
        self._items.append((op, request, answer))
        self.bytes += len(request)

    def take_into(self, batch: _Draft, limit: int) -> None:
        """Move requests into `batch` until it holds `limit` requests or BATCH_BYTES_MAX bytes.

        Requests whose call has closed are dropped.
        """
        items, ops, requests, answers = self._items, batch.ops, batch.requests, batch.answers
        size, before, queued_bytes = batch.size, len(items), self.bytes
        if not requests and before <= limit and queued_bytes < BATCH_BYTES_MAX:  # usually, all fit
            for op, request, answer in items:
                if not answer.closed:
                    ops.append(op)
                    requests.append(request)
                    answers.append(answer)
            items.clear()
            batch.size, self.bytes = queued_bytes, 0
            self._taken += before
            return
        while items and len(requests) < limit and size < BATCH_BYTES_MAX:
            op, request, answer = items.popleft()
            queued_bytes -= len(request)
            if not answer.closed:
                ops.append(op)
                requests.append(request)
                answers.append(answer)
                size += len(request)
        batch.size, self.bytes = size, queued_bytes
        self._taken += before - len(items)

    def take_all(self) -> list[Receiver]:
        """Empty the queue, and return the receiver of each request that was in it."""
        answers = [answer for _, _, answer in self._items]
        self._taken += len(answers)
        self._items.clear()
        self.bytes = 0
        return answers

    def take_older(self, now: float, timeout: float) -> Iterator[tuple[Receiver, float]]:
        """Remove the requests that have timed out, and yield (answer, start time) for each.

        Requests carry no timestamp. A request's age counts from the first call of this method that
        finds it in the queue.
        """
        ages = self._ages
        while ages and ages[0][0] + timeout <= now:
            start, added = ages.popleft()
            while self._taken < added:
                _, request, answer = self._items.popleft()
                self.bytes -= len(request)
                self._taken += 1
                yield answer, start
        if self._items:
            ages.append((now, self._taken + len(self._items)))


class Proposals:
    """The queued and in-flight proposals of one gateway. It uses no clock and no socket."""

    def __init__(
        self,
        session: int,
        send: Callable[[Propose], bool],
        deliver: Callable[[Receiver, int, bytes], None],
        *,
        timeout: float,
        timed_out: Callable[[float], Status] = lambda start: TIMEOUT,
        refuse: Callable[[Receiver, Status], None] = lambda answer, status: answer.fail(status),
        callers: Callable[[list[Receiver]], list[Caller] | None] = lambda answers: None,
        again: Callable[[int, bytes, Receiver], None] | None = None,
        is_removed: Callable[[], bool] = lambda: False,
    ) -> None:
        """`timeout` is in seconds. It is etcd's ReqTimeout: 5 s plus two election timeouts.

        - `deliver` and `refuse` pass on the state machine's result or error for a request.
        - `callers(answers)` returns the authenticated user of each request.
        - `again(op, request, answer)` retries a request that was refused because users or roles
          changed while it was in flight.
        - `timed_out(start)` returns the error for a request that arrived at `start` and timed out.
        - `is_removed()` returns whether the member has been removed from its cluster.
        """
        self.session = session
        self.open = False
        self.txns = 0
        """The number of txns proposed so far, not counting retries."""
        self.stopped = False
        """Whether the session has ended permanently. Every request then fails with STOPPED."""
        self._is_removed = is_removed
        self._send = send
        self._deliver = deliver
        self._refuse = refuse
        self._callers = callers
        self._retry_after_auth_change = again
        self._timeout = timeout
        self._timed_out = timed_out
        self._next_id = 1
        self._urgent = _Queue()
        self._queue = _Queue()
        self._batches: dict[int, _Batch] = {}
        self._outstanding = 0
        self._outstanding_bytes = 0
        self._mark_sent = 0
        self._idle_since: float | None = None
        self._window = BatchWindow()

    def __len__(self) -> int:
        return self._queued + self._outstanding

    @property
    def _queued(self) -> int:
        return len(self._urgent) + len(self._queue)

    @property
    def unanswered_bytes(self) -> int:
        """The size of the writes that are queued or in flight."""
        return self._queue.bytes + self._outstanding_bytes

    def is_congested(self) -> bool:
        """Whether the queued writes total CREDIT_BYTES or more, so large requests should wait."""
        return self._queue.bytes >= CREDIT_BYTES

    def refuses(self, op: int, *, overloaded: bool = False) -> bool:
        """Whether a new request must be refused with `too many requests`.

        `overloaded` means that too many committed entries are still waiting to be applied.
        """
        if op in URGENT:
            return self._urgent.is_full
        return overloaded or self._queue.is_full

    @property
    def mark(self) -> int:
        """The low-water mark: the lowest request number that has not been answered."""
        for first_id in self._batches:
            return first_id
        return self._next_id

    def add(self, op: int, request: bytes, answer: Receiver) -> None:
        """Queue one request for the next batch."""
        (self._urgent if op in URGENT else self._queue).add(op, request, answer)

    def flush(self, now: float) -> float:
        """Propose queued requests, up to the limits on requests and bytes in flight.

        Requests whose call has closed are dropped. If requests are being held back to form a larger
        batch, returns the delay in seconds until the next `flush` is due, and otherwise 0.0.
        """
        if self.stopped:
            self._fail_all()
        waiting = len(self._queue)
        is_full = waiting >= BATCH_REQUESTS_MAX or self._queue.bytes >= BATCH_BYTES_MAX
        if self.open and not self._urgent and not is_full:
            pause = self._window.pause(waiting, now, in_flight=bool(self._batches))
            if pause or not waiting:
                return pause
        while self.open and self._queued and self._outstanding < CREDIT_REQUESTS:
            if self._outstanding_bytes >= CREDIT_BYTES:
                break
            self._propose_batch(now)
        return 0.0

    def _propose_batch(self, now: float) -> None:
        draft = _Draft()
        limit = min(BATCH_REQUESTS_MAX, CREDIT_REQUESTS - self._outstanding)
        for queue in (self._urgent, self._queue):
            queue.take_into(draft, limit)
        count = len(draft.requests)
        if not count:
            return
        first_id = self._next_id
        self._next_id += count
        mark = self.mark if self._batches else first_id
        kinds = bytes(draft.ops)
        self.txns += kinds.count(Op.TXN)
        callers = self._callers(draft.answers)
        payload = encode_batch(self.session, mark, first_id, kinds, draft.requests, callers)
        self._mark_sent = mark
        self._idle_since = None
        self._batches[first_id] = _Batch(
            first_id,
            payload,
            count,
            draft.answers,
            now + self._timeout,
            now + RETRY_SECONDS,
            RETRY_SECONDS,
            operations := operations_of(kinds),
        )
        self._outstanding += count
        self._outstanding_bytes += len(payload)
        self._send(Propose(self.session, first_id, count, payload, operations))

    def open_session(self, member_id_and_slot: bytes) -> None:
        """Propose the request that opens this gateway's session in the state machine.

        The caller sets `self.open` once that request has been applied.
        """
        batch = encode_batch(self.session, 0, 0, bytes([Op.OPEN_SESSION]), [member_id_and_slot])
        self._send(Propose(self.session, 0, 1, batch))

    def check(self, results: Sequence[Any]) -> None:
        """Check whether a batch's results say that the state machine has closed this session.

        If the session was closed because the member was removed from the cluster, all pending and
        future requests fail. If it was closed for any other reason, this raises SessionClosedError.
        """
        if results and results[0] == CLOSED:
            if not self._is_removed():
                raise SessionClosedError(f"session {self.session:x} was closed by another gateway")
            self.stop()

    def stop(self) -> None:
        """Fail all pending and future requests.

        A request that is already in flight may still be applied, just as after a timeout.
        """
        self.stopped, self.open = True, False
        self._fail_all()

    def _fail_all(self) -> None:
        answers = [answer for batch in self._batches.values() for answer in batch.answers]
        self._batches.clear()
        self._outstanding = self._outstanding_bytes = 0
        for answer in (*answers, *self._urgent.take_all(), *self._queue.take_all()):
            if not answer.closed:
                answer.fail(STOPPED)

    def applied(self, first_id: int, results: list[Result | list[int | bytes] | None]) -> None:
        """Deliver the results of the batch whose first request has the number `first_id`.

        Results for a batch that was already answered are ignored. If the results say that another
        gateway has closed the session, raises SessionClosedError and answers no call, because it is
        unknown whether a request was applied before the session closed.
        """
        batch = self._batches.get(first_id)
        if batch is None:
            return
        self.check(results)
        if self.stopped:
            return
        del self._batches[first_id]
        assert len(results) == batch.count, f"{len(results)} results for {batch.count} requests"
        self._outstanding -= batch.count
        self._outstanding_bytes -= len(batch.payload)
        auth_changed = False
        for answer, result in zip(batch.answers, results, strict=True):
            if answer.closed:
                continue
            if type(result) is int:
                if result > 0:
                    self._deliver(answer, result, b"")
                elif result == _AUTH_CHANGED and self._retry_after_auth_change is not None:
                    auth_changed = True
                else:
                    self._refuse(answer, by_number(-result))
            elif result is None:
                answer.fail(ANSWERED_ALREADY)
            else:
                self._deliver(answer, result[0], result[1])  # type: ignore[index,arg-type]
        if auth_changed and self._retry_after_auth_change is not None:
            known = decode_batch(batch.payload)
            for offset, answer in enumerate(batch.answers):
                if results[offset] == _AUTH_CHANGED and not answer.closed:
                    self._retry_after_auth_change(known.ops[offset], known.requests[offset], answer)

    def unanswered(self) -> Iterator[tuple[int, int]]:
        """Yield (first id, count) for every batch in flight."""
        for batch in self._batches.values():
            yield batch.first_id, batch.count

    def propose_again(self, now: float) -> int:
        """Propose every unanswered batch again, in order, and return the number of requests."""
        for batch in self._batches.values():
            batch.pause = RETRY_SECONDS
            self._resend(batch, now)
        return self._outstanding

    def _resend(self, batch: _Batch, now: float) -> None:
        batch.next_try = now + batch.pause
        self._send(
            Propose(self.session, batch.first_id, batch.count, batch.payload, batch.operations)
        )

    def check_overdue(self, now: float) -> list[tuple[int, int]]:
        """Fail the calls that have timed out, and return (first id, count) of each batch to retry.

        Call this method regularly. Queued requests have no timestamps, so a request's timeout
        starts when this method first finds it in the queue.
        """
        for queue in (self._urgent, self._queue):
            for answer, start in queue.take_older(now, self._timeout):
                self._time_out((answer,), start)
        due = []
        for batch in self._batches.values():
            if now >= batch.deadline:
                self._time_out(batch.answers, batch.deadline - self._timeout)
            if now >= batch.next_try:
                batch.pause = min(RETRY_SECONDS_MAX, 2 * batch.pause)
                batch.next_try = now + batch.pause
                due.append((batch.first_id, batch.count))
        return due

    def _time_out(self, answers: Sequence[Receiver], start: float) -> None:
        waiting = [answer for answer in answers if not answer.closed]
        if waiting:
            status = self._timed_out(start)
            for answer in waiting:
                answer.fail(status)

    def retry(self, first_id: int, now: float, *, applied: int = 0, committed: int = 0) -> None:
        """Propose one batch again, after its results were not found in the database.

        A large batch waits until the member has applied what was committed when it became overdue.
        It is probably among those entries, and its copies could fill the disk. An empty batch goes
        in its place, which reveals to the applier any entries that were lost on their way to it.
        """
        batch = self._batches.get(first_id)
        if batch is None:
            return
        if len(batch.payload) >= LARGE_BATCH_BYTES:
            batch.awaited_index = batch.awaited_index or committed
            if applied < batch.awaited_index:
                self._propose_mark()
                return
        batch.awaited_index = 0
        self._resend(batch, now)

    def propose_mark_if_idle(self, now: float) -> None:
        """After one second without writes, let the state machine delete this session's results.

        The state machine stores each request's result in order to answer duplicates. It deletes the
        results below the session's low-water mark (the lowest unanswered request number), which
        normally arrives with the next batch. An idle gateway sends the mark in an empty batch.
        """
        if self._batches or self._queued or self._mark_sent == self._next_id or not self.open:
            self._idle_since = None
            return
        if self._idle_since is None:
            self._idle_since = now
        elif now - self._idle_since >= 1.0:
            self._mark_sent = self._next_id
            self._propose_mark()

    def _propose_mark(self) -> None:
        batch = encode_batch(self.session, self.mark, 0, b"", [])
        self._send(Propose(self.session, 0, 0, batch))
