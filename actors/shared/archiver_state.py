"""The value that the archiver publishes in shared memory. It exists only with --backup-url."""

from __future__ import annotations

from trouped.actors.shared.slots import Ordering, SharedState, Slot, Writer
from trouped.transport.shm.table import Cell


class ArchiverState(SharedState):
    """Read-only view of the archiver's progress."""

    owner = "archiver"

    archived_revision = Slot(
        Cell.SHARED + 0,
        ordering=Ordering.NONE,
        if_stale="Compacted history is pruned a few seconds later.",
        why_shared="Must be readable while the writer is down or frozen.",
    )
    """The last revision that this member knows to be in the backup; 0 if it knows of none."""


class ArchiverStateWriter(ArchiverState, Writer):
    """The archiver's writable view of its value."""
