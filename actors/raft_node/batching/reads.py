"""Tracks the ReadIndex requests that gateways have sent and Raft has not confirmed yet.

All requests that arrive before the raft node next submits reads share one ReadIndex round,
whichever gateway sent them. A round's context is a random per-process prefix and a counter, so a
response can never be matched with the wrong round (etcd #20418).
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
        """Start a round for all new reads and return its context, or None if there are none.

        Rounds go unanswered while there is no leader. The oldest is eventually forgotten, which is
        safe because gateways retry.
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
        """Remove a confirmed round, and return the read id of each gateway that waits for it.

        All earlier rounds are removed and included in the result too. The confirmed index is also
        valid for them, and their own responses may have been lost in a failover.
        """
        asked: dict[str, int] = {}
        if context in self._asked:
            for older in list(self._asked):
                asked |= self._asked.pop(older)
                if older == context:
                    break
        return asked
