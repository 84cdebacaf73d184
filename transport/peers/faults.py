"""Network faults injected between members: cuts, delays, losses, duplicates and pauses.

A cut drops traffic silently, like a firewall. `cut_out` drops outgoing frames and `cut_in` drops
incoming ones, so a cut can be one-way. A pause holds outgoing messages in the send queue, for at
most one election timeout. Only a pause affects the DEBUG lane, so that a member that is cut off can
still be watched and healed from the status page of another.

The faults are kept in a table, keyed by the peer's member id. The table is written by the thread
that serves control requests, such as those of troupectl, and is read by the transport actor's
thread. Each change replaces the whole table in one assignment, so the reader never sees a partial
update. Without faults, the only overhead is a check that the table is empty.
"""

from __future__ import annotations

from collections.abc import Mapping
from math import inf
from typing import Any

from trouped.base.records import frozen

FIELDS = {
    "cut_in": "cut",
    "cut_out": "cut",
    "paused": "pause",
    "delay_seconds": "delay",
    "drop_ratio": "drop",
    "duplicate_ratio": "duplicate",
}


@frozen
class Fault:
    """The faults injected into the traffic with one peer."""

    cut_in: bool = False
    cut_out: bool = False
    paused: bool = False
    delay_seconds: float = 0.0
    drop_ratio: float = 0.0
    duplicate_ratio: float = 0.0

    @property
    def verbs(self) -> list[str]:
        """The verbs of `troupectl fault` that inject the faults that are set."""
        return sorted({verb for field, verb in FIELDS.items() if getattr(self, field)})


class Faults:
    """The network faults injected into this member's traffic with its peers, by member id."""

    def __init__(self) -> None:
        self.table: Mapping[int, Mapping[str, tuple[Any, float]]] = {}
        """By peer and field of `Fault`: its value, and when it expires (monotonic seconds)."""

    def of(self, peer: int, now: float) -> Fault | None:
        """Return the faults on the link to a peer, or None if none is active."""
        settings = self.table.get(peer, {})
        active = {field: value for field, (value, until) in settings.items() if now < until}
        return Fault(**active) if active else None

    def change(self, peer: int, now: float, until: float = inf, **fields: Any) -> None:
        """Set some fields of one peer's fault. Only the control thread may call this."""
        settings = {**self.table.get(peer, {}), **{f: (v, until) for f, v in fields.items()}}
        active = {
            field: (value, end) for field, (value, end) in settings.items() if value and now < end
        }
        others = {other: kept for other, kept in self.table.items() if other != peer}
        self.table = others | {peer: active} if active else others

    def mend(self, peer: int) -> None:
        """Remove all faults from the link to one peer. Only the control thread may call this."""
        self.table = {other: kept for other, kept in self.table.items() if other != peer}
