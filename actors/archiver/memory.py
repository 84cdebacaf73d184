"""What the archiver remembers across restarts, in the file `member/backup-state`.

The file is local, not synced, and safe to delete. Without it, the archiver waits before it
continues the archive (takeover.py), and dates the changes that were left by its own start.
"""

import zlib
from bisect import bisect_right
from collections.abc import Iterable
from contextlib import suppress
from itertools import groupby, repeat
from pathlib import Path
from typing import Any, Final

import msgpack

from trouped.environment import env
from trouped.storage.archive.changes import Mark, View
from trouped.storage.archive.clock import Clock
from trouped.storage.archive.dating import Dated, Dating
from trouped.storage.archive.segment import Header, Position

FILE_NAME: Final = "backup-state"
MARKS_MAX: Final = 8192
RECENT_MARKS: Final = 1024
"""The newest marks are never thinned out."""
ARCHIVED_MS: Final = 86_400_000
"""Archived marks are kept too, in case the destination turns out to be a mount point."""


class Marks:
    """Remembers when the member reached which position, because revisions have no timestamps.

    The list is bounded and thread-safe. When it is full, it is thinned out evenly in time.
    Followers keep marks too, so a new leader can date the changes that the old one did not archive.
    """

    def __init__(self, marks: Iterable[Mark] = ()) -> None:
        self._lock = env.lock()
        self._archived: list[Mark] = []
        self._waiting = list(marks)
        self.sampled_ms = 0
        """The last time at which the member had not passed the newest mark; 0 if unknown."""

    def add(self, mark: Mark) -> None:
        """Add a sample that was taken between its two times, if the member has advanced."""
        with self._lock:
            last = self._waiting or self._archived
            if not last or mark.position > last[-1].position:
                self._waiting = _bounded(self._waiting, [mark._replace(since_ms=self.sampled_ms)])
            self.sampled_ms = mark.since_ms

    def after(self, position: Position) -> list[Mark]:
        """Note that the archive ends at a position, and return the later marks."""
        with self._lock:
            archived = self._archived
            cut = bisect_right(archived, position, key=lambda mark: mark.position)
            marks = archived[cut:] + self._waiting
            del archived[cut:]
            if marks:
                oldest_ms = marks[0].time_ms - ARCHIVED_MS
                del archived[: bisect_right(archived, oldest_ms, key=lambda mark: mark.time_ms)]
            cut = bisect_right(marks, position, key=lambda mark: mark.position)
            self._archived, self._waiting = _bounded(archived, marks[:cut]), marks[cut:]
            return marks[cut:]

    def waiting(self) -> list[Mark]:
        """Return the marks that are not archived."""
        with self._lock:
            return list(self._waiting)


def _bounded(marks: list[Mark], added: list[Mark]) -> list[Mark]:
    """Extend a list. If it is full, keep only the last of the older marks in each interval.

    Intervals are powers of two, so that the errors of repeated thinning do not add up.
    """
    marks += added
    if len(marks) <= MARKS_MAX:
        return marks
    older, bits = marks[:-RECENT_MARKS], 8
    while len(older) > MARKS_MAX * 3 // 4:
        intervals = (list(one) for _, one in groupby(older, lambda mark: mark.time_ms >> bits))  # noqa: B023
        older = [one[-1]._replace(since_ms=one[0].since_ms) for one in intervals]
        bits += 1
    return older + marks[-RECENT_MARKS:]


class Memory:
    """The archiver's state. Its times are steady times (storage/archive/clock.py)."""

    def __init__(self, member_dir: Path, url: str, clock: Clock) -> None:
        self._path = member_dir / FILE_NAME
        self._url = zlib.crc32(url.encode(errors="surrogateescape"))
        self._clock = clock
        self._boot_id = clock.boot_id()
        self.marks = Marks()
        self.dating = Dating(clock)
        self.first_session = 0
        """The member's first known session in this very directory, since the machine's boot."""
        self.was_copied = False
        """Whether the file was written in another directory, and no archive knows this one yet."""
        self.sequence = 0
        """The last segment of its own history that the member has seen at this URL."""
        self.complete_ms = clock.steady_ms()
        """When the backup was last up to date. It is a guess while `sequence` is 0."""
        with suppress(FileNotFoundError, zlib.error):  # a power loss can tear the file
            self._load(self._path.read_bytes())

    def is_known_to(self, view: View, head: Header) -> bool:
        """Return whether a segment's writer knew that the member runs in this very directory."""
        return view.session_place(head.session) >= view.session_place(self.first_session)

    def saw(self, view: View, head: Header) -> None:
        """Note the end of an archive that holds this member's history."""
        if not self.sequence and not view.is_archived(head):
            self.complete_ms = min(self.complete_ms, head.time_ms - self._clock.offset_ms())
        self.sequence = head.sequence
        self.was_copied = self.was_copied and not self.is_known_to(view, head)

    def save(self) -> None:
        """Write the file. Raises OSError."""
        place, marks = self._path.parent.stat(), self.marks.waiting()
        data = msgpack.packb(
            {
                "url": self._url,
                "place": (self._boot_id, place.st_dev, place.st_ino),
                "clock": (self._clock.steady_ms(), self._clock.offset_ms()),
                "first_session": self.first_session,
                "was_copied": self.was_copied,
                "sequence": self.sequence,
                "complete_ms": self.complete_ms,
                "dated": self.dating.recent,
                "marks": [(mark.position, mark.time_ms) for mark in marks],
                "marks_since": [mark.since_ms for mark in marks],
            }
        )
        partial = self._path.with_name(f".{FILE_NAME}")
        partial.touch(0o600)
        partial.write_bytes(zlib.compress(data, 1))  # for its checksum
        partial.replace(self._path)

    def _load(self, data: bytes) -> None:
        saved: dict[str, Any] = msgpack.unpackb(zlib.decompress(data))
        boot_id, device, inode = saved["place"]
        place = self._path.parent.stat()
        self.was_copied = saved["was_copied"] or inode != place.st_ino
        if (boot_id, device, inode) == (self._boot_id, place.st_dev, place.st_ino):
            self.first_session = saved["first_session"]
            marks = zip(saved["marks"], saved.get("marks_since", repeat(0)), strict=False)
            self.marks = Marks(Mark(Position(*at), ms, since_ms) for (at, ms), since_ms in marks)
        if saved["url"] != self._url:
            return
        self.sequence = saved["sequence"]
        if boot_id == self._boot_id:
            self.complete_ms = saved["complete_ms"]
            self.dating = Dating(self._clock, [Dated(*one) for one in saved["dated"]])
        else:
            steady_ms, offset_ms = saved["clock"]
            down_ms = self.complete_ms + self._clock.offset_ms() - (steady_ms + offset_ms)
            self.complete_ms -= steady_ms - saved["complete_ms"] + max(0, down_ms)
