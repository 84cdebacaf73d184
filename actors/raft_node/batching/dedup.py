"""Lets the leader drop a retried proposal that is already in its Raft log.

A gateway proposes an unanswered batch of requests again after half a second, and whenever the raft
node or the transport restarts or the leader changes. Often the first copy is in the Raft log and
merely not applied yet. Dropping the second copy saves work for the disk, the network and the
applier. Copies are recognised by their *name*, the identifying bytes that kv.batch.batch_name
returns.

Exactly-once execution does not depend on this module, because the applier checks every entry for
duplicates (kv/session.py). Nor can dropping a copy lose a request: if the first copy never commits,
the gateway keeps retrying until it is answered.

Invariants:
- Every remembered name belongs to an entry above the applied index in the current term's Raft log.
  This holds because a leader never overwrites entries within its term, and the names are rebuilt in
  a new term.
- A batch without a name is never dropped.

A retry may also mean that the message which carried the first copy to the applier was lost. The
applier notices such a loss only when it receives a later message. After dropping a copy, the raft
node therefore sends the applier an empty Apply, which reveals any gap (ApplyQueue.remind).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from trouped.kv.batch import batch_name
from trouped.raft.node import Raft
from trouped.raft.size import NO_LIMIT
from trouped.raft.state import Entry, EntryType


class ProposalDeduplicator:
    """Detects retried batches of requests that are in the leader's Raft log but not yet applied.

    It remembers the name of each such batch: the identifying bytes that `batch_name` returns.
    """

    __slots__ = ("_names", "_order", "_scanned_index", "_term", "dropped")

    def __init__(self) -> None:
        self.dropped = 0
        """The total number of duplicates dropped."""
        self._term = 0
        self._scanned_index = 0  # the Raft log has been scanned up to this index
        self._names: dict[bytes, int] = {}
        self._order: deque[tuple[int, bytes]] = deque()  # the same names, by ascending index

    def __len__(self) -> int:
        return len(self._names)

    def refresh(self, raft: Raft) -> None:
        """Remember the batches of newly appended entries, and forget those of applied entries."""
        log, names, order = raft.log, self._names, self._order
        if raft.term != self._term:
            self._term, self._scanned_index = raft.term, 0
            names.clear()
            order.clear()
        applied, last = log.applied, log.last_index()
        for entry in log.entries(max(self._scanned_index, applied) + 1, NO_LIMIT):
            name = _name(entry)
            if name is not None:
                names[name] = entry.index
                order.append((entry.index, name))
        self._scanned_index = last
        while order and order[0][0] <= applied:
            index, name = order.popleft()
            if names[name] == index:  # otherwise a later copy exists
                del names[name]

    def without_duplicates(self, batches: Sequence[bytes]) -> list[bytes]:
        """Return the batches without duplicates of the Raft log's entries or of each other."""
        seen: set[bytes] = set()
        return [batch for batch in batches if not self._is_copy(batch_name(batch), seen)]

    def entries_without_duplicates(self, entries: tuple[Entry, ...]) -> tuple[Entry, ...]:
        """Return forwarded entries without duplicates. Configuration changes are always kept."""
        seen: set[bytes] = set()
        return tuple([entry for entry in entries if not self._is_copy(_name(entry), seen)])

    def _is_copy(self, name: bytes | None, seen: set[bytes]) -> bool:
        if name is None:
            return False
        if name in self._names or name in seen:
            self.dropped += 1
            return True
        seen.add(name)
        return False


def _name(entry: Entry) -> bytes | None:
    return batch_name(entry.data) if entry.type == EntryType.NORMAL else None
