"""Remembers when the member reached which position, because revisions have no timestamps.

Followers keep marks too, so a new leader can date the changes that the old one did not archive.
"""

from __future__ import annotations

from threading import Lock
from typing import Final

from trouped.storage.archive.changes import Mark
from trouped.storage.archive.segment import Position

MARKS_MAX: Final = 4096


class Marks:
    """A bounded, thread-safe list of marks. When it is full, its older half is thinned out."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._marks: list[Mark] = []

    def add(self, mark: Mark) -> None:
        """Add a mark, unless the member has not advanced."""
        with self._lock:
            if not self._marks or mark.position > self._marks[-1].position:
                self._marks.append(mark)
            if len(self._marks) > MARKS_MAX:
                del self._marks[: MARKS_MAX // 2 : 2]

    def after(self, position: Position) -> list[Mark]:
        """Forget the marks up to a position, and return the others."""
        with self._lock:
            self._marks = [mark for mark in self._marks if mark.position > position]
            return list(self._marks)
