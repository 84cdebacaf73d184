"""Makes each failure visible: in a counter, in the log, and in `troupectl state archiver`."""

from __future__ import annotations

from typing import Final

from trouped.actors.metrics.layout import ArchiverMetric
from trouped.actors.runtime.base import Actor
from trouped.storage.archive.clock import Clock

REPEAT_MS: Final = 60_000
CHANGED_MS: Final = 5_000
"""A failure that lasts is logged again after REPEAT_MS, or this soon if its reason has changed."""


class Failures:
    """The failures of one task. `reason` is that of the last one, until the task succeeds."""

    def __init__(self, actor: Actor, clock: Clock) -> None:
        self._actor = actor
        self._clock = clock
        self.reason = ""
        self._logged = ""
        self._logged_ms = 0

    def add(self, message: str, reason: str) -> None:
        """Count a failure, and log it unless it has just been logged."""
        self._actor.count(ArchiverMetric.FAILURES)
        now_ms = self._clock.steady_ms()
        pause_ms = REPEAT_MS if reason == self._logged else CHANGED_MS
        if not self.reason or now_ms >= self._logged_ms + pause_ms:
            self._logged, self._logged_ms = reason, now_ms
            self._actor.log.warning(message, error=reason)
        self.reason = reason

    def clear(self) -> bool:
        """Note a success, and return whether it follows a failure."""
        had_failed, self.reason = bool(self.reason), ""
        return had_failed
