"""Rebuilds the lost newest rows of keys from the key table, which lacks only their values."""

from __future__ import annotations

from typing import Final

from trouped.kv.store import Row
from trouped.storage.db.row_checksums import row_checksum
from trouped.storage.salvage.found_rows import FoundRows
from trouped.storage.salvage.raft_log import RaftLog
from trouped.storage.salvage.requests import puts_of
from trouped.storage.salvage.scratch import Meter

_LOST: Final = (
    "SELECT id, key, create_revision, version, lease, checksum FROM key "
    "LEFT JOIN checksums USING (id) WHERE id NOT IN (SELECT id FROM history)"
)
_ADD: Final = "INSERT OR IGNORE INTO history VALUES (?, ?, -1, ?, ?, ?, TRUE, FALSE, FALSE, ?)"


def refill(found: FoundRows, log: RaftLog, meter: Meter) -> None:
    """Add the lost tombstones, and the values in the Raft log that match a lost row's checksum."""
    for row, key, _, _, _, _ in found.execute(f"{_LOST} AND version = 0"):
        found.execute(_ADD, Row(row, key, 0, 0, 0, b""))
    if not found.execute(f"{_LOST} AND checksum NOT NULL LIMIT 1").get:
        return
    for entry in log.entries():
        meter("searching the Raft log for lost values", entry.index, log.last_index)
        for put in puts_of(entry):
            for *fields, checksum in found.execute(f"{_LOST} AND key = ?", (put.key,)).fetchall():
                row = Row._make((*fields, put.value))
                if row_checksum(*row) == checksum:
                    found.execute(_ADD, row)
