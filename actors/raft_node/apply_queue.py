"""Sends Raft log entries to the applier, with flow control.

Whenever the stream to the applier is opened, sending starts after the applier's applied index.

Invariants:

- Entries are sent in order, and each is sent once per stream.
- Only entries that are committed and durable are sent.
- The bytes that are sent but not yet applied never exceed APPLY_BYTES_MAX by more than one batch.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from math import inf
from typing import Final

from trouped.actors.messages import Apply, InstallSnapshot
from trouped.actors.peering.codec import columns
from trouped.actors.runtime.batching import LAZY_SECONDS
from trouped.raft.messages import MsgStorageApply, MsgStorageApplyResp
from trouped.raft.state import Entry
from trouped.raft.storage import MemoryStorage

APPLY_BYTES_MAX: Final = 16 << 20


class ApplyQueue:
    """Tracks which entries the applier may apply, has been sent, and has applied."""

    def __init__(
        self,
        storage: MemoryStorage,
        send: Callable[[object, int], bool],
        is_open: Callable[[], bool],
    ) -> None:
        """`send(message, items)` sends to the applier; `is_open()` checks the stream to it."""
        self._storage = storage
        self._send = send
        self._is_open = is_open
        self.may_apply = 0
        """The index up to which all entries are committed and durable."""
        self._awaited_index = 0
        self.sent_index = 0
        self.outstanding_bytes = 0
        self._outstanding: deque[tuple[int, int]] = deque()
        self._responses: deque[tuple[int, MsgStorageApplyResp]] = deque()
        self._lazy_until = 0.0

    @property
    def is_drained(self) -> bool:
        """Whether `pull` has nothing to send."""
        return self.may_apply <= self.sent_index >= self._storage.first_index() - 1

    def start(self, have: int) -> None:
        """Start a new stream to an applier that has applied everything up to `have`."""
        self._outstanding.clear()
        self.outstanding_bytes = 0
        self.sent_index = have

    def _install(self) -> None:
        """Make the applier install the latest snapshot, because its next entries are compacted."""
        metadata = self._storage.snapshot().metadata
        self.may_apply = max(self.may_apply, metadata.index)
        self.start(metadata.index)
        self._send(InstallSnapshot(metadata.index, metadata.term), 0)

    def allow(self, request: MsgStorageApply) -> None:
        """Allow the committed, durable entries of `request` to be sent to the applier.

        The request's response is kept, and `applied` returns it once the entries are applied.
        """
        self.may_apply = max(self.may_apply, request.entries[-1].index)
        (response,) = request.responses
        self._responses.append((request.entries[-1].index, response))

    def awaited(self, index: int) -> None:
        """Record that a client of this member waits for the entries up to a committed index."""
        self._awaited_index = max(self._awaited_index, index)

    def applied(self, index: int) -> list[MsgStorageApplyResp]:
        """Record the applied index, and return the acknowledgements to pass to the Raft core.

        The result has one MsgStorageApplyResp for each MsgStorageApply whose entries are now all
        applied.
        """
        while self._outstanding and self._outstanding[0][0] <= index:
            self.outstanding_bytes -= self._outstanding.popleft()[1]
        due = []
        while self._responses and self._responses[0][0] <= index:
            due.append(self._responses.popleft()[1])
        return due

    def pull(self, now: float, *, hurry: bool) -> float:
        """Send committed entries to the applier, up to the flow-control limit.

        Returns the time at which to call this method again, or inf. Unless `hurry` is set or
        a client waits for one of them, entries are sent at most once per LAZY_SECONDS.
        """
        if not self._is_open():
            return inf
        if self.sent_index < self._storage.first_index() - 1:
            self._install()
        may_apply = self.may_apply
        if self.sent_index >= may_apply:
            return inf
        if not hurry and self._awaited_index <= self.sent_index and now < self._lazy_until:
            return self._lazy_until
        self._lazy_until = now + LAZY_SECONDS
        while self.sent_index < may_apply and self.outstanding_bytes < APPLY_BYTES_MAX:
            first = self.sent_index + 1
            self._send_entries(self._storage.entries(first, may_apply + 1, APPLY_BYTES_MAX))
        return inf

    def _send_entries(self, entries: Sequence[Entry]) -> None:
        terms, kinds, datas = columns(entries)
        size = sum(map(len, datas))
        apply = Apply(self.may_apply, entries[0].index, terms, kinds, datas)
        sent = self._send(apply, len(entries))
        assert sent, "the edge to the applier is full, though its bytes are bounded"
        self.sent_index = entries[-1].index
        self._outstanding.append((self.sent_index, size))
        self.outstanding_bytes += size

    def remind(self) -> None:
        """Send the applier an Apply without entries, so that it can detect a lost Apply message.

        Called when a gateway retries a proposal that was already sent to the applier, which
        suggests that the Apply message was lost. The applier notices a gap in its message stream
        only when a later message arrives, and an idle member might not send one.
        """
        if self._outstanding:
            self._send(Apply(self.may_apply, self.sent_index + 1, [], [], []), 0)
