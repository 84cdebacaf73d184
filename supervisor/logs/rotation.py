"""--enable-log-rotation: the one file among the outputs of the log, as etcd's lumberjack keeps it.

Rules:
1. Root alone writes the log and has it open. So a full file gets another name between two lines,
   and none is lost or cut.
2. Old files are removed, and packed by a thread, after each change of files; old ones also at a
   start. What was not packed to the end is packed anew.
3. A file that can't be replaced goes on growing: a log is worth more than its size. It is tried
   again a megabyte later.
"""

from __future__ import annotations

import json
import os
import re
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from trouped.base.records import frozen
from trouped.supervisor.logs.sink import Outlet, opened

MEGABYTE: Final = 1024 * 1024
DEFAULT_MEGABYTES: Final = 100
PACKED: Final = ".gz"
_TIME: Final = re.compile(r"\d{4}-\d\d-\d\dT\d\d-\d\d-\d\d\.\d{3}")
_FORMAT: Final = "%Y-%m-%dT%H-%M-%S.%f"


@frozen
class Rotation:
    """When to begin a new file and what to keep; 0 backups or days: no limit."""

    bytes_max: int
    backups_max: int
    days_max: int
    local_time: bool
    compress: bool

    @classmethod
    def of(cls, text: str) -> Rotation:
        """Read what --log-rotation-config-json says, which was found to be good."""
        given = {name.lower(): value for name, value in (json.loads(text) or {}).items()}
        megabytes = given.get("maxsize") or 0
        return cls(
            bytes_max=(megabytes if megabytes > 0 else DEFAULT_MEGABYTES) * MEGABYTE,
            backups_max=given.get("maxbackups") or 0,
            days_max=given.get("maxage") or 0,
            local_time=bool(given.get("localtime")),
            compress=bool(given.get("compress")),
        )


class RotatingOutlet(Outlet):
    """A file that is replaced when it is full."""

    def __init__(self, path: str, descriptor: int, rotation: Rotation) -> None:
        super().__init__(descriptor)
        self._path = Path(path).absolute()
        self._rotation = rotation
        self._packing: threading.Thread | None = None
        self._size = os.fstat(self._descriptor).st_size
        self._full = rotation.bytes_max
        with suppress(OSError):
            self._remove_old()

    def put(self, line: bytes) -> bool:
        """Write a line, into a new file if the old one has no room for it."""
        if self._size + len(line) > self._full:
            self.flush()
            if not self._waiting:
                with suppress(OSError, RuntimeError):  # rule 3; RuntimeError: no thread can be had
                    self._rotate()
        self._size += len(line)
        return super().put(line)

    def _rotate(self) -> None:
        """Give the file its other name, and begin a new one with its rights and owner."""
        old = os.fstat(self._descriptor)
        self._full = self._size + MEGABYTE
        backup = self._backup_name()
        try:
            self._path.rename(backup)
        except OSError:  # no right, or somebody has taken it away: rule 3
            return
        try:
            descriptor = opened(str(self._path))
        except OSError:
            backup.rename(self._path)
            return
        with suppress(PermissionError):
            os.fchmod(descriptor, old.st_mode & 0o777)
            os.fchown(descriptor, old.st_uid, old.st_gid)
        self.replace(descriptor)
        self._size, self._full = 0, self._rotation.bytes_max
        self._remove_old()
        if self._rotation.compress and (self._packing is None or not self._packing.is_alive()):
            self._packing = threading.Thread(target=self._pack_all, name="log", daemon=True)
            self._packing.start()

    def _backup_name(self) -> Path:
        """Return a name nobody has; two files may be full in the same millisecond."""
        while True:
            now = datetime.now(None if self._rotation.local_time else UTC)
            path = self._path
            name = path.with_name(f"{path.stem}-{now.strftime(_FORMAT)[:-3]}{path.suffix}")
            if not (name.exists() or name.with_name(name.name + PACKED).exists()):
                return name
            time.sleep(0.001)

    def _backups(self) -> Iterator[tuple[str, Path]]:
        """Return the old files with their times."""
        start, end = f"{self._path.stem}-", self._path.suffix
        for path in self._path.parent.iterdir():
            plain = path.name.removesuffix(PACKED)
            moment = plain.removeprefix(start).removesuffix(end)
            if plain == f"{start}{moment}{end}" and _TIME.fullmatch(moment):
                yield moment, path

    def _remove_old(self) -> None:
        rotation = self._rotation
        if not (rotation.backups_max > 0 or rotation.days_max > 0):
            return
        found = sorted(self._backups(), reverse=True)
        moments = list(dict.fromkeys(moment for moment, _ in found))
        kept = set(moments[: rotation.backups_max] if rotation.backups_max > 0 else moments)
        now = datetime.now(None if rotation.local_time else UTC)
        if 0 < rotation.days_max < now.toordinal():
            oldest = (now - timedelta(days=rotation.days_max)).strftime(_FORMAT)
            kept = {moment for moment in kept if moment >= oldest}
        for moment, path in found:
            if moment not in kept:
                with suppress(OSError):
                    path.unlink()

    def _pack_all(self) -> None:
        """Pack what is not packed yet (in a thread of its own)."""
        for _, path in sorted(self._backups()):
            if not path.name.endswith(PACKED):
                with suppress(OSError):  # it was removed, or there is no room: it stays as it is
                    pack(path)


def pack(path: Path) -> None:
    """Replace a file by a packed one, with its rights and owner."""
    import gzip
    import shutil

    target = path.with_name(path.name + PACKED)
    status = path.stat()
    try:
        with path.open("rb") as source, target.open("wb") as sink:
            os.fchmod(sink.fileno(), status.st_mode & 0o777)
            with suppress(PermissionError):
                os.fchown(sink.fileno(), status.st_uid, status.st_gid)
            with gzip.GzipFile(fileobj=sink, filename="", mode="wb") as packed:
                shutil.copyfileobj(source, packed, MEGABYTE)
    except OSError:
        target.unlink(missing_ok=True)
        raise
    path.unlink()
