"""The part of the state hash that covers leases, users, roles and v2 nodes.

Unlike keys, these have no history over which a rolling hash could run. Their hash is the sum of one
checksum per row, so it depends only on what the tables hold now. It is computed from the tables
when it is first needed, and each change then corrects it. It is not stored, so it cannot become
stale while an older release runs on the data.

Members of different releases compare these sums, so the checksums' definitions must never change.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from struct import Struct
from typing import Any, Final, NamedTuple
from zlib import crc32

from trouped.storage.db.schema import V2_EXISTS

_LEASE: Final = Struct(">qqqq")
_NODE: Final = Struct(">I?qqq")


def lease_checksum(lease_id: int, ttl: int, remaining_ttl: int, granted_index: int) -> int:
    """Return the checksum of a lease."""
    return crc32(_LEASE.pack(lease_id, ttl, remaining_ttl, granted_index))


def auth_checksum(name: bytes, value: bytes) -> int:
    """Return the checksum of a user or role."""
    return crc32(value, crc32(b"%d %b" % (len(name), name)))


def node_checksum(
    path: bytes, is_dir: int, value: bytes, created: int, modified: int, expires: int
) -> int:
    """Return the checksum of a v2 file or directory."""
    return crc32(value, crc32(_NODE.pack(len(path), is_dir, created, modified, expires) + path))


class Table(NamedTuple):
    """A query for rows, to which `AND condition` can be appended, and the checksum of one row."""

    select: str
    checksum: Callable[..., int]


LEASES: Final = Table(
    "SELECT id, ttl, remaining_ttl, granted_index FROM leases WHERE TRUE", lease_checksum
)
USERS_AND_ROLES: Final = Table(
    "SELECT CAST(name AS BLOB), value FROM meta WHERE name >= 'auth/' AND name < 'auth0'",
    auth_checksum,
)
NODES: Final = Table(
    "SELECT CAST(parent || '/' || name AS BLOB), is_dir, value, created, modified, expires "
    "FROM v2_node WHERE TRUE",
    node_checksum,
)


class RowSum:
    """The sum on the writer's connection. Changes cost nothing until `value` has been called."""

    def __init__(self, execute: Callable[..., Any]) -> None:
        self._execute = execute
        self._note_progress: Callable[[], None] = lambda: None
        self.is_kept = False
        """Whether `total` is valid. A rollback must clear this."""
        self.total = 0

    def value(self, note_progress: Callable[[], None]) -> int:
        """Return the 32-bit sum. Call this between transactions.

        `note_progress()` is called for each row that is read, now or later.
        """
        if not self.is_kept:
            self._note_progress = note_progress
            tables = [LEASES, USERS_AND_ROLES]
            if self._execute(V2_EXISTS).fetchall():
                tables.append(NODES)
            self.total = sum(self._sum(table, "TRUE", ()) for table in tables)
            self.is_kept = True
        return self.total & 0xFFFFFFFF

    def add(self, table: Table, condition: str, *bindings: object) -> None:
        """Add the rows that meet an SQL condition, after they were written."""
        if self.is_kept:
            self.total += self._sum(table, condition, bindings)

    def subtract(self, table: Table, condition: str, *bindings: object) -> None:
        """Subtract the rows that meet an SQL condition, before they are replaced or deleted."""
        if self.is_kept:
            self.total -= self._sum(table, condition, bindings)

    def _sum(self, table: Table, condition: str, bindings: Iterable[object]) -> int:
        total = 0
        for row in self._execute(f"{table.select} AND {condition}", bindings):
            total += table.checksum(*row)
            self._note_progress()
        return total
