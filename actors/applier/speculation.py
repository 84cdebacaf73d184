"""Speculative apply, the applier's side: executing entries before Raft has committed them.

A leader may send entries while it is still syncing and replicating them
(raft_node/speculation.py). The applier executes them in a SQLite transaction that stays open until
Raft commits the last entry. Execution then overlaps with the fdatasync, which lowers the latency of
a single client. Readers see nothing, and no result is sent, before COMMIT.

Without speculation every Apply message carries only committed entries, and `is_committed` is true
at once.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from typing import Final

from trouped.actors.applier.transaction import OpenTransaction
from trouped.actors.shared.raft_state import RaftState
from trouped.actors.wire import WATCHED_REQUESTS_MAX
from trouped.raft.state import Entry

POLL_NS: Final = 400_000
"""The longest time that the applier busy-waits for a commit."""


class Speculation:
    """Tracks Raft's commit index, to decide when the open transaction may commit."""

    def __init__(self, raft: RaftState, roll_back: Callable[[], None]) -> None:
        """`roll_back()` discards the applier's open transaction."""
        self._raft = raft
        self._roll_back = roll_back
        self._committed_index = 0
        self.contested = False
        """Whether another leader may replace the uncommitted entries.

        If so, the commit index in shared memory is not used, because it may refer to that leader's
        entries instead of the ones that were executed here.
        """

    def committed_to(self, index: int) -> None:
        """Record that the Raft log is durable and committed up to `index`."""
        self._committed_index = max(self._committed_index, index)

    def is_committed(self, transaction: OpenTransaction) -> bool:
        """Return whether Raft has committed every entry of the transaction."""
        return transaction.entries[-1].index <= self._committed_index

    def poll_for_commit(self, transaction: OpenTransaction) -> None:
        """Busy-wait briefly on the commit index in shared memory, if the transaction is small.

        A CommittedTo message would wake this process 75 us after the Raft log is durable, whereas
        shared memory shows the commit at once. That delay matters to a single client, which waits
        for nothing else. The shared index only grows, and covers only durable, committed entries.
        The loop yields the CPU, so that other threads with work, such as the raft node's and the
        gateway's, run first.
        """
        if transaction.requests > WATCHED_REQUESTS_MAX or self.contested:
            return
        index = transaction.entries[-1].index
        until = time.monotonic_ns() + POLL_NS
        while self._committed_index < index:
            self._committed_index = max(self._committed_index, self._raft.committed_index)
            if self._committed_index < index:
                if time.monotonic_ns() >= until:
                    return
                os.sched_yield()

    def discard_after(
        self, index: int, transaction: OpenTransaction | None, waiting: list[Entry]
    ) -> list[Entry]:
        """Discard the entries after `index`, and return those that remain to be executed.

        The open transaction is rolled back if it contains a discarded entry. Its other entries are
        then executed again.
        """
        if transaction is not None and transaction.entries[-1].index > index:
            waiting = transaction.entries + waiting
            self._roll_back()
        return [entry for entry in waiting if entry.index <= index]
