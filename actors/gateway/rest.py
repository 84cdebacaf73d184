"""An optimisation: a gateway with nothing to do skips most of its periodic work.

A tick runs with cold caches, and ten complete ticks a second cost about 0.7 % of a core in each
gateway. A resting gateway, such as a standby or one whose clients only watch, needs half of that.
"""

from __future__ import annotations

from typing import Final

SETTLE_SECONDS: Final = 3.0
"""How long all ticks stay complete after a start, an election or a promotion."""


class Rest:
    """Decides for each tick of a gateway whether it must be complete."""

    def __init__(self) -> None:
        self._state: object = None
        self._settled_at = 0.0

    def may_skip(self, now: float, state: object, *, is_waiting: bool, is_settled: bool) -> bool:
        """Return whether this tick may be skipped.

        `state` stands for everything to which a tick reacts; any change makes the tick complete.
        `is_waiting` says that a request is in flight, which may need a retry or a timeout.
        `is_settled` says that the gateway serves a voter that has a leader.
        """
        if not is_settled:
            self._settled_at = now + SETTLE_SECONDS
        if state == self._state and not is_waiting and now >= self._settled_at:
            return True
        self._state = None if is_waiting else state
        return False
