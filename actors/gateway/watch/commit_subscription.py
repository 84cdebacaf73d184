"""Whether a gateway hears of every commit, or only of those that answer its own requests.

Each message to a gateway wakes a process, which costs a cluster with little to do more than the
commit itself. So the applier tells of every commit only where somebody waits for one: watchers, or
reads whose index the database has not reached.
"""

from __future__ import annotations

from typing import Protocol

from trouped.actors.gateway.kv.reads import Reads
from trouped.actors.gateway.watch.hub import WatchHub
from trouped.actors.shared.gateway_state import GatewayStateWriter


class Waiting(Protocol):
    """Watches of the v2 API."""

    def __len__(self) -> int: ...

    def look(self) -> None:
        """Tell them what is new."""


class CommitSubscription:
    """Keeps GatewayState.follows, by which the applier goes."""

    def __init__(self, shared: GatewayStateWriter, reads: Reads, hub: WatchHub) -> None:
        self._shared = shared
        self._reads = reads
        self._hub = hub
        self._follows = False
        self.v2: Waiting | None = None
        shared.follows = 0

    @property
    def _is_needed(self) -> bool:
        v2 = self.v2
        return self._reads.parked or len(self._hub) > 0 or (v2 is not None and len(v2) > 0)

    def subscribe_if_needed(self) -> None:
        """Follow if somebody waits; to be asked at the end of each turn.

        The applier loads the flag after COMMIT, and the gateway reads the database after storing
        it. Without a memory fence both may miss the other's store. That only costs time: the
        gateway's tick checks for new commits regardless.
        """
        if not self._follows and self._is_needed:
            self._follows = True
            self._shared.follows = 1
            self._reads.wake()
            self._hub.notice()
            if self.v2 is not None:
                self.v2.look()

    def tick(self) -> None:
        """Follow no more once nobody has waited for a moment; to be asked by timers."""
        if self._follows and not self._is_needed:
            self._follows = False
            self._shared.follows = 0
        self.subscribe_if_needed()
