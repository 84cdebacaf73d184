"""A read-only connection that can switch to the database file of a snapshot or a rewrite."""

from __future__ import annotations

from pathlib import Path

from trouped.storage.db.database import generation, open_current
from trouped.storage.db.queries import Queries


class ReopeningReader:
    """Base class for readers with one connection to the current database. Not thread-safe."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._open()

    def _open(self) -> None:
        self._generation, self._connection = open_current(self._directory)
        self._queries = Queries(self._connection)

    def reopen(self) -> bool:
        """Reconnect if the database file has been replaced; return whether it has."""
        if generation(self._directory) == self._generation:
            return False
        self.close()
        self._open()
        return True

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()
