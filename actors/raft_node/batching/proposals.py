"""Queues batches of client requests until the raft node proposes them to the Raft core.

A batch normally waits until the next Flush. While there is no leader, it waits until there is one.
"""

from __future__ import annotations

from typing import Final, Protocol

from trouped.actors.raft_node.batching.dedup import ProposalDeduplicator
from trouped.raft.errors import ProposalDroppedError

WAITING_BYTES_MAX: Final = 64 << 20
PORTION_BYTES_MAX: Final = 4 << 20


class Proposer(Protocol):
    """The part of raft.raw_node.RawNode that this module uses."""

    def propose(self, datas: list[bytes], /) -> None:
        """Append one entry per item, either all or none. Raises ProposalDroppedError."""


class Proposals:
    """A queue of batches that wait to be proposed, in order of arrival.

    They are proposed in portions of limited size, because a follower forwards each portion as one
    message, and the transport drops a message that does not fit in a frame.
    """

    def __init__(self) -> None:
        self.batches: list[bytes] = []
        self.size = 0
        """The total size of the queued batches, in bytes."""

    def add(self, batch: bytes, *, urgent: bool = False) -> None:
        """Queue one batch. An urgent batch goes to the front."""
        self.batches.insert(0 if urgent else len(self.batches), batch)
        self.size += len(batch)

    def drop_duplicates(self, copies: ProposalDeduplicator) -> None:
        """Remove the batches that are already in the leader's Raft log."""
        self.batches = copies.without_duplicates(self.batches)
        self.size = sum(map(len, self.batches))

    def propose(self, proposer: Proposer) -> int:
        """Propose all queued batches to the Raft core, and return the number that were dropped.

        If Raft refuses a proposal, for example because there is no leader, the remaining batches
        stay queued. If they total more than WAITING_BYTES_MAX, they are all dropped instead.
        """
        while self.batches:
            portion = self._portion()
            try:
                proposer.propose(portion)
            except ProposalDroppedError:
                if self.size <= WAITING_BYTES_MAX:
                    return 0
                dropped, self.batches, self.size = len(self.batches), [], 0
                return dropped
            del self.batches[: len(portion)]
            self.size -= sum(map(len, portion))
        return 0

    def _portion(self) -> list[bytes]:
        """Return the first batches, up to PORTION_BYTES_MAX, but at least one."""
        size = 0
        for position, batch in enumerate(self.batches):
            size += len(batch)
            if size > PORTION_BYTES_MAX and position:
                return self.batches[:position]
        return self.batches[:]
