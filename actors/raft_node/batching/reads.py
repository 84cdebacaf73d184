"""Queues ReadIndex requests, and tracks them until Raft has confirmed them.

A ReadIndex round is one exchange in which a quorum confirms that the leader still leads. One round
is in flight at a time, on a follower too, and all requests that are waiting when it starts share it
(the first rule in actors/runtime/batching.py). Each round is identified by a context that consists
of a random per-process prefix and a counter. A response can therefore never be matched with the
wrong round, even after a restart (etcd #20418).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from trouped.actors.runtime.batching import HOLD_SECONDS
from trouped.environment import env
from trouped.raft.messages import MsgReadIndex
from trouped.raft.raw_node import RawNode
from trouped.raft.roles import LEADER

READS_ASKED_MAX: Final = 1000
"""Rounds go unanswered without a leader. Beyond this the oldest is dropped, as gateways retry."""


class PendingReads:
    """The reads of this member's gateways and of its peers. The caller supplies the time."""

    def __init__(self, node: RawNode, wake_at: Callable[[float], None]) -> None:
        """`wake_at(time)` asks for another call of `submit` by then."""
        self._wake_at = wake_at
        self._node = node
        self._raft = node.raft
        self._prefix = env.random().randbytes(8)
        self._counter = 0
        self._new: dict[str, int] = {}  # the newest read id of each gateway that has no round yet
        self._asked: dict[bytes, dict[str, int]] = {}  # the same for each round, by its context
        self._forwarded: deque[MsgReadIndex] = deque()
        self._without_round: deque[MsgReadIndex] = deque()
        self._held_until = 0.0
        self.has_work = False
        """Whether `submit` has a request to submit."""

    def add(self, gateway: str, read_id: int) -> None:
        """Queue a gateway's reads. Its newest read id covers all earlier ones."""
        self._new[gateway] = read_id
        self.has_work = True

    def add_forwarded(self, request: MsgReadIndex) -> None:
        """Queue a peer's request. A leader may be able to answer it at once (raft/read_only.py)."""
        if self._raft.state is LEADER and not self._node.needs_round(request):
            self._without_round.append(request)
        else:
            self._forwarded.append(request)
        self.has_work = True

    def submit(self, now: float) -> None:
        """Submit the requests that need not wait for the round in flight."""
        raft, self.has_work = self._raft, False
        if self._new or self._forwarded:
            in_flight = raft.read_only.pending if raft.state is LEADER else self._asked
            if in_flight and now < self._held_until:
                self._wake_at(self._held_until)
                self.has_work = True
            else:
                self._held_until = now + HOLD_SECONDS
                self._start_round()
        # These are answered after this member's own round has started, so that the peers' next
        # requests can confirm that round as well.
        while self._without_round:
            self._node.step(self._without_round.popleft())

    def _start_round(self) -> None:
        while self._forwarded:
            self._node.step(self._forwarded.popleft())
        if self._new:
            self._counter += 1
            context = self._prefix + self._counter.to_bytes(8, "big")
            self._asked[context], self._new = self._new, {}
            if len(self._asked) > READS_ASKED_MAX:
                del self._asked[next(iter(self._asked))]
            self._node.read_index(context)

    def answered(self, context: bytes) -> dict[str, int]:
        """Finish a confirmed ReadIndex round, and return the newest waiting read id per gateway.

        All earlier rounds are finished and included in the result too, because their own responses
        may have been lost in a failover. A read index that was confirmed for a later read is also
        valid for an earlier one.
        """
        waiting: dict[str, int] = {}
        while context in self._asked:
            waiting |= self._asked.pop(next(iter(self._asked)))
        return waiting
