"""Tracks the ReadIndex requests that gateways have sent and Raft has not confirmed yet.

A ReadIndex round is one exchange in which a quorum confirms that the leader still leads. All
requests that are waiting when a round starts share that round, whichever gateway sent them. Each
round is identified by a context that consists of a random per-process prefix and a counter. A
response can therefore never be matched with the wrong round, even after a restart (etcd #20418).
"""

from __future__ import annotations

import random
from collections.abc import Mapping
from typing import Final

READS_ASKED_MAX: Final = 1000


class PendingReads:
    """Maps ReadIndex rounds to the gateways waiting for them; at most READS_ASKED_MAX rounds."""

    def __init__(self) -> None:
        self._prefix = random.SystemRandom().randbytes(8)
        self._counter = 0
        self.new: dict[str, int] = {}
        """The newest read id of each gateway whose reads have no round yet."""
        self._asked: dict[bytes, dict[str, int]] = {}

    def __len__(self) -> int:
        return len(self._asked)

    def note(self, gateway: str, read_id: int) -> None:
        """Queue a gateway's reads. Its newest read id covers all earlier ones."""
        self.new[gateway] = read_id

    def round(self) -> bytes | None:
        """Start one ReadIndex round for all queued reads, and return its request context.

        Returns None if no read is queued. ReadIndex rounds go unanswered while there is no leader.
        Once more than READS_ASKED_MAX are unanswered, the oldest is discarded, which is safe
        because gateways retry their reads.
        """
        if not self.new:
            return None
        self._counter += 1
        context = self._prefix + self._counter.to_bytes(8, "big")
        self._asked[context], self.new = self.new, {}
        if len(self._asked) > READS_ASKED_MAX:
            del self._asked[next(iter(self._asked))]
        return context

    def answered(self, context: bytes) -> Mapping[str, int]:
        """Finish a confirmed ReadIndex round, and return the newest waiting read id per gateway.

        All earlier rounds are finished and included in the result too, because their own responses
        may have been lost in a failover. A read index that was confirmed for a later read is also
        valid for an earlier one.
        """
        asked: dict[str, int] = {}
        if context in self._asked:
            for older in list(self._asked):
                asked |= self._asked.pop(older)
                if older == context:
                    break
        return asked
