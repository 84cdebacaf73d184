"""Reads all of a member's data in small steps, so that damage is found before the data is needed.

A *pass* has several stages: the database's pages, the Raft log, and the rows of each large table.
Steps are sized so that a pass takes about PASS_SECONDS at most, which is half the time that the
manual promises. The position is kept in a file, so a restart continues the pass.
"""

from __future__ import annotations

import errno
import os
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Final

import msgpack

from trouped.storage.db.checksum_markers import are_checksums_current
from trouped.storage.db.database import DamagedDatabaseError, DiskFullError, open_current
from trouped.storage.db.queries import Queries
from trouped.storage.fs.failures import is_disk_full
from trouped.storage.fs.uncached import UncachedFiles
from trouped.storage.integrity import rows
from trouped.storage.integrity.pages import PAGE_BYTES_MAX, Pages
from trouped.storage.integrity.raft_log import check_segment
from trouped.storage.maintenance.checkpoint import Checkpointer

PASS_SECONDS: Final = 12 * 3600
STEP_SECONDS: Final = 5
REST_SECONDS: Final = 600
"""The pause between two passes."""
STEP_BYTES_MIN: Final = 256 << 10
STAGES: Final = ("pages", "raft log", *rows.TABLES)
POSITION_FILE: Final = "scrub"
_UNREADABLE: Final = (errno.EIO, errno.EBADMSG, errno.EUCLEAN)


class Scrub:
    """The scrub of one member. It runs on the thread that checkpoints the database."""

    def __init__(self, member_dir: Path, wal_dir: Path) -> None:
        self._database = member_dir / "db"
        self._wal_dir = wal_dir
        self._path = member_dir / POSITION_FILE
        self._files = UncachedFiles()
        self._stage, self._position = self._load()

    def step(self, checkpointer: Checkpointer) -> float:
        """Check the next part, and return the seconds until the next step. Raises on damage."""
        try:
            self._position = self._check(STAGES[self._stage], checkpointer)
        except OSError as error:
            if error.errno in _UNREADABLE:
                raise DamagedDatabaseError(f"the disk cannot read the data: {error}") from error
            raise
        if self._position is None:
            self._stage = (self._stage + 1) % len(STAGES)
        self._save()
        return REST_SECONDS if (self._stage, self._position) == (0, None) else STEP_SECONDS

    def _check(self, stage: str, checkpointer: Checkpointer) -> rows.Position:
        # A pass reads the database twice, as pages and as rows.
        budget = max(STEP_BYTES_MIN, 2 * checkpointer.size() * STEP_SECONDS // PASS_SECONDS)
        number = self._position if isinstance(self._position, int) else None
        if stage == "pages":
            return self._check_pages(checkpointer, number or 0, budget // PAGE_BYTES_MAX)
        if stage == "raft log":
            return check_segment(self._wal_dir, self._files, number)
        with closing(open_current(self._database)[1]) as connection:
            return rows.check_slice(Queries(connection), stage, self._position, budget)

    def _check_pages(self, checkpointer: Checkpointer, first: int, count: int) -> int | None:
        """Check blocks of PAGE_BYTES_MAX, which hold whole pages of any size; return the next one.

        A page may look damaged because a checkpoint is writing it, has skipped it, or was cut off
        by a power loss. It *is* damaged if a complete checkpoint changes nothing about that.
        """
        start, size = first * PAGE_BYTES_MAX, checkpointer.size()
        length = min(count * PAGE_BYTES_MAX, size - start)
        if length > 0 and (suspects := self._suspects(checkpointer, start, length)):
            try:
                if checkpointer.run().durable_index is None:
                    return first
            except DiskFullError:
                return first
            if damaged := suspects & self._suspects(checkpointer, start, length):
                path, (offset, _) = self._database / checkpointer.generation, min(damaged)
                raise DamagedDatabaseError(f"{path}: the page at offset {offset} is damaged")
        return first + count if start + length < size else None

    def _suspects(
        self, checkpointer: Checkpointer, start: int, length: int
    ) -> set[tuple[int, bytes]]:
        """Return the offset and content of each page in a range that looks damaged."""
        pages = Pages(partial(os.pread, checkpointer.descriptor))
        pages.has_checksums &= are_checksums_current(self._database)
        data = self._files.pread(checkpointer.descriptor, length, start)
        size = checkpointer.size()  # a defragmentation may have given up the last pages
        return {
            (offset, data[offset - start : offset - start + pages.page_bytes])
            for offset in pages.damaged(data, start)
            if offset < size
        }

    def _load(self) -> tuple[int, rows.Position]:
        with suppress(FileNotFoundError, ValueError):  # the file is not synced
            match msgpack.unpackb(self._path.read_bytes()):
                case [stage, int(number)] if stage in STAGES and 0 <= number < 1 << 63:
                    return STAGES.index(stage), number
                case [stage, bytes() | None as position] if stage in STAGES:
                    return STAGES.index(stage), position
        return 0, None

    def _save(self) -> None:
        try:
            # Emptying the file first would make ext4 write it to the disk at once.
            with open(os.open(self._path, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
                file.write(msgpack.packb((STAGES[self._stage], self._position)))
                file.truncate()
        except OSError as error:
            if not is_disk_full(error):
                raise
