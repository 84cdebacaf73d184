"""Collects a gateway's audit lines, and sends those of one event-loop iteration together."""

from __future__ import annotations

from collections.abc import Callable

from trouped.actors.gateway.audit.lines import Entry, PrefixFilter, line_of
from trouped.environment import env
from trouped.transport.local.log import timestamp


class AuditLog:
    """The audit log, as the observers of requests see it."""

    def __init__(
        self,
        prefix_filter: PrefixFilter,
        send: Callable[[list[str]], None],
        soon: Callable[[Callable[[], None]], object],
    ) -> None:
        """`soon(callback)` runs the callback in the next event-loop iteration."""
        self.filter = prefix_filter
        self._send = send
        self._soon = soon
        self.lines: list[str] = []
        """The lines of the current batch."""
        self.time = ""
        """The time that the lines of the current batch show, or "" if no batch has begun."""

    def record(self, entry: Entry) -> None:
        """Log an entry, unless the filter excludes it."""
        if self.filter.admits((*entry.spans, *entry.covers)):
            self.lines.append(line_of(entry, self.time or self.begin_batch()))

    def begin_batch(self) -> str:
        """Begin a batch that is sent in the next event-loop iteration, and return its time."""
        self.time = timestamp(env.time())
        self._soon(self._flush)
        return self.time

    def _flush(self) -> None:
        lines, self.lines, self.time = self.lines, [], ""
        self._send(lines)
