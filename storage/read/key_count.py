"""How many keys there are, without anybody counting them as they come and go.

The first look counts the key table, a later one only what the history says has been created and
deleted since. What compaction may have pruned of that, or what would be more to read than the
table, is counted anew.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, Final

import apsw

from trouped.kv.store import row_id
from trouped.storage.db.database import DatabaseError, open_current

_PROGRESS: Final = "SELECT revision, compact_revision FROM progress"
_ALL: Final = "SELECT count(*) FROM key WHERE version > 0"
# A key's first version creates it, version 0 is its end.
_CHANGE: Final = (
    "SELECT count(*) FILTER (WHERE version = 1) - count(*) FILTER (WHERE version = 0) "
    "FROM history WHERE id >= ?"
)


class KeyCount:
    """`look` takes from a fraction of a millisecond to a second for some million keys.

    Any thread may call it, one at a time.
    """

    def __init__(self, directory: Path) -> None:
        self.keys = 0
        """As of the last look."""
        self._directory = directory
        self._generation = ""
        self._revision = 0

    def look(self) -> None:
        """Bring `keys` up to date; it stays as it is while the database can't be read."""
        with suppress(DatabaseError, apsw.Error, OSError):  # who depends on it will say so
            generation, connection = open_current(self._directory)
            with closing(connection):
                self._count(connection, generation)

    def _count(self, connection: apsw.Connection, generation: str) -> None:
        execute: Callable[..., Any] = connection.execute
        execute("BEGIN")
        ((revision, compact),) = execute(_PROGRESS).fetchall()
        changes = revision - self._revision
        if generation == self._generation and compact <= self._revision and changes <= self.keys:
            self.keys += execute(_CHANGE, (row_id(self._revision + 1),)).get
        else:
            self.keys = execute(_ALL).get
        execute("COMMIT")
        self._generation, self._revision = generation, revision
