"""Keeps the applier working on a full disk, by freeing reserved space and retrying with backoff.

The space is reserved by a preallocated file, the *ballast* (runtime/disk_reserve.py). While the
ballast is missing, the `no_space` flag in shared memory is set.
"""

from __future__ import annotations

import time
from pathlib import Path
from typing import Final

from trouped.actors.runtime.base import Actor
from trouped.actors.runtime.disk_reserve import Ballast
from trouped.actors.shared.applier_state import ApplierStateWriter
from trouped.storage.db.store import SqliteStore

RETRY_SECONDS_MIN: Final = 0.05
RETRY_SECONDS_MAX: Final = 1.0


class DiskSpace:
    """Manages the ballast file, which reserves disk space, and the retries on a full disk."""

    def __init__(self, actor: Actor, shared: ApplierStateWriter, directory: Path) -> None:
        self._actor = actor
        self._shared = shared
        self.ballast = Ballast(directory)
        self.retry_at = 0.0
        """No transaction begins before this time (CLOCK_MONOTONIC, in seconds)."""
        self._retry_pause = RETRY_SECONDS_MIN

    def reserve(self, store: SqliteStore) -> None:
        """Create the ballast at startup, if there is enough free space for it."""
        self.ballast.keep()
        self._reserve_wal_space(store)
        self.publish()

    def restore_ballast(self, store: SqliteStore, *, entries_waiting: bool) -> None:
        """Try to recreate a missing ballast. Called on every tick."""
        if not self.ballast.present:
            kept = self.ballast.keep()
            self._shared.no_space = not kept or entries_waiting
            self._reserve_wal_space(store)

    def publish(self) -> None:
        """Set `no_space` in shared memory if the ballast file is missing, or else clear it."""
        self._shared.no_space = not self.ballast.present

    def free_or_sleep(self, error: Exception) -> None:
        """Handle a full disk during work that cannot be postponed, before the caller retries.

        Deletes the ballast file to free its space. If the file is already gone, sleeps instead.
        """
        self._shared.no_space = 1
        freed = self.ballast.release()
        self._log_full(freed, error)
        self._actor.note_progress()
        if not freed:
            time.sleep(RETRY_SECONDS_MAX)

    def schedule_retry(self, store: SqliteStore, error: Exception) -> None:
        """Delete the ballast file after a transaction failed on a full disk; schedule a retry."""
        self._shared.no_space = 1
        freed = self.ballast.release()
        self._reserve_wal_space(store)
        self._log_full(freed, error)
        now = time.monotonic()
        self.retry_at = now if freed else now + self._retry_pause
        self._retry_pause = min(RETRY_SECONDS_MAX, 2 * self._retry_pause)
        self._actor.actor_inbox.wake_at(self.retry_at)

    def committed(self, store: SqliteStore) -> None:
        """Reset the backoff after a successful COMMIT."""
        self._retry_pause = RETRY_SECONDS_MIN
        self._reserve_wal_space(store)

    def _reserve_wal_space(self, store: SqliteStore) -> None:
        """Preallocate the SQLite WAL while there is no ballast.

        A member that restarts on a full disk needs that space to serve reads.
        """
        if not self.ballast.present:
            store.preallocate_wal(self.ballast.wal_reserve_bytes)

    def _log_full(self, freed: int, error: Exception) -> None:
        self._actor.log.error("no space left for the database", freed_bytes=freed, error=str(error))
