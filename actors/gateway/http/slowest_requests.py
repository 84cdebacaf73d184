"""Keeps the explanations of a gateway's slowest recent requests, however fast those were.

Most clusters have no request above the warning threshold, but their slowest ones still show where
time goes. A request is captured if it is among the ten slowest of the last minute, which under a
steady load happens every few seconds. A capture costs every member milliseconds, so after the
first ten, and unless a tool has lately asked for them, a request must be the slowest of the minute.

For each captured request, all members are asked to keep their own activity during that request
(observe/activity.py), from which its timeline is built later.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

import zmq

from trouped.observe import activity
from trouped.observe.cluster.members import encode_query
from trouped.observe.cluster.queries import KEEP, Privilege
from trouped.transport.local.log import Logger
from trouped.transport.peers.debug_relay import ALL_MEMBERS, DebugClient

SLOWEST_MAX: Final = 10
WINDOW_SECONDS: Final = 60.0
DELIVERY_SECONDS: Final = 1.0


class SlowestRequests:
    """The slowest requests of one gateway. Only `to_list` may be called from another thread."""

    def __init__(self, run_dir: Path, log: Logger) -> None:
        self._run_dir = run_dir
        self._log = log
        self._relay: DebugClient | None = None
        self._kept: list[tuple[float, dict[str, Any]]] = []  # with the time; slowest first
        self._was_asked = False
        self._watched_until = 0.0
        self._captures = 0

    def threshold_ns(self, now: float) -> int:
        """Return the duration that a request must exceed to be kept."""
        if self._was_asked:
            self._was_asked, self._watched_until = False, now + WINDOW_SECONDS
        recent = self._recent(now)
        if recent and self._captures >= SLOWEST_MAX and now >= self._watched_until:
            return int(recent[0][1]["total_ns"])
        return recent[-1][1]["total_ns"] if len(recent) == SLOWEST_MAX else 0

    def add(self, member: int, explained: dict[str, Any], now: float) -> None:
        """Keep a request's explanation. Older ones expire only now, so an idle gateway has some."""
        self._captures += 1
        kept = [*self._recent(now), (now, explained)]
        self._kept = sorted(kept, key=lambda one: -one[1]["total_ns"])[:SLOWEST_MAX]
        arguments = {"request": activity.request_id(member, explained)}
        query = encode_query(KEEP, Privilege.NONE, arguments | activity.interval(explained))
        try:
            self._relay = self._relay or DebugClient(self._run_dir)
        except zmq.ZMQError as error:  # out of file descriptors
            self._log.debug("cannot capture a request on other members", error=str(error))
            return
        self._relay.tell(ALL_MEMBERS, query, DELIVERY_SECONDS)

    def to_list(self) -> list[dict[str, Any]]:
        """Return the explanations, slowest first."""
        self._was_asked = True
        return [explained for _, explained in self._kept]

    def _recent(self, now: float) -> list[tuple[float, dict[str, Any]]]:
        return [one for one in self._kept if now - one[0] < WINDOW_SECONDS]
