"""Decides whether a gateway's Applied message carries the history rows of the commit.

The rows spare the gateway a read of the database for its watchers. They are optional, so they are
omitted while they could pile up in the mailbox of a slow or frozen gateway.
"""

from __future__ import annotations

from typing import Final

from trouped.actors.shared.gateway_state import GatewayState
from trouped.kv.store import HistoryRow, row_id

ROWS_MAX: Final = 512
"""A gateway delivers a larger commit in slices, which it reads from the database."""
UNREAD_BYTES_MAX: Final = 1 << 20
ROW_BYTES: Final = 64
"""The size of a row without its key and value."""


class WatchFeed:
    """Limits the rows that one gateway has been sent and has not read yet."""

    def __init__(self, gateway: GatewayState) -> None:
        self.gateway = gateway
        self._sent_revision = 0
        self._unread_bytes = 0

    def admit(self, rows: list[HistoryRow], previous: int, revision: int) -> list[HistoryRow]:
        """Return the rows to send for a commit: all of them, or none.

        The commit leads from the revision `previous` to `revision`, and `rows` are its last rows.
        """
        unread = self.gateway.unread_revision
        if not unread or not 0 < len(rows) <= ROWS_MAX or rows[0].id != row_id(previous + 1):
            return []
        size = sum(ROW_BYTES + len(row.key) + len(row.value) for row in rows)
        if unread <= self._sent_revision:
            size += self._unread_bytes
        if size > UNREAD_BYTES_MAX:
            return []
        self._sent_revision, self._unread_bytes = revision, size
        return rows
