"""Saves a database that another program has deleted, such as by an accidental `rm -rf`.

The actors' open descriptors are then the only way to the data. The supervisor opens the files too,
through /proc, before it stops the actors. It writes them back once nothing changes them any more.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from trouped.daemon.log_sink import LogSink
from trouped.storage.db.database import exists, generation, is_database_name
from trouped.storage.fs.deleted_files import recreate_directory, write_back
from trouped.storage.fs.files import OsFiles


class DeletedData:
    """The deleted files of one member."""

    def __init__(self, data_dir: Path, wal_dir: str, sink: LogSink) -> None:
        self._database = (data_dir / "member" / "db").resolve()
        self._raft_log = Path(wal_dir or data_dir / "member" / "wal").resolve()
        self._sink = sink
        self._held: dict[Path, int] = {}

    def hold(self, pids: Iterable[int], *, is_only_copy: bool) -> None:
        """Keep the files open, if these processes use a database that has been deleted.

        A whole directory is brought back only for the only copy, since its small files are lost.
        """
        if not (is_only_copy or self._database.exists()):
            return
        links = {path: link for pid in pids for link, path in _deleted_files(pid)}
        if not any(map(self._is_current, links)):
            return
        for path, link in links.items():
            is_segment = path.parent == self._raft_log and path.suffix == ".wal"
            is_database = self._is_current(path.with_name(path.name.removesuffix("-wal")))
            if (is_segment or is_database) and path not in self._held:
                with suppress(FileNotFoundError):  # the process has just closed it
                    self._held[path] = os.open(link, os.O_RDONLY | os.O_CLOEXEC)

    def _is_current(self, path: Path) -> bool:
        if path.parent != self._database or not is_database_name(path.name):
            return False
        return not exists(self._database) or generation(self._database) == path.name

    def write_back(self) -> None:
        """Write the files to their paths, but replace none. No actor may be running."""
        files, saved = OsFiles(), []
        # A database without its SQLite WAL would look whole, so the WAL comes first.
        for path, descriptor in sorted(self._held.items(), reverse=True):
            try:
                if not path.exists():
                    recreate_directory(path.parent, files)
                    write_back(descriptor, path, files.inode(path.parent), files)
                    saved.append(str(path))
            except OSError as error:
                self._sink.log(
                    "error", "cannot save a deleted file", path=str(path), error=str(error)
                )
            os.close(descriptor)
        if saved:
            advice = "start the member again. To discard its data, delete it while it is stopped"
            self._sink.log("error", "wrote deleted data back", files=saved, advice=advice)


def _deleted_files(pid: int) -> list[tuple[Path, Path]]:
    """Return a process's links in /proc to deleted files, each with the path that its file had."""
    found = []
    with suppress(OSError):  # it has exited
        for link in Path(f"/proc/{pid}/fd").iterdir():
            with suppress(FileNotFoundError):
                if (target := os.readlink(link)).endswith(" (deleted)"):
                    found.append((link, Path(target.removesuffix(" (deleted)"))))
    return found
