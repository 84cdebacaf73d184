"""An archive's destination in a directory, on a local or network file system with hard links."""

from __future__ import annotations

import os
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Final

from trouped.storage.archive.bucket import CHUNK_BYTES
from trouped.storage.archive.errors import ArchiveError, DamagedError, NameTakenError
from trouped.storage.fs.files import OsFiles, sync_ancestors
from trouped.storage.fs.write_behind import begin_writing

PARTIAL: Final = "partial"
"""The folder of files that are still being written."""
ABANDONED_SECONDS: Final = 3600
SPARE_BYTES: Final = 256 << 20
"""The free space that is left untouched, because a member may be using the same disk."""


class DirectoryBucket:
    """Implements `Bucket`. Only the owner can read the files, which hold all keys and users."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._files = OsFiles()

    def create(self, name: str, chunks: Iterable[bytes]) -> None:
        """Implement `Bucket.create`. Unlike a rename, a hard link never replaces a file."""
        path = self._root / name
        with self._errors("write", name):
            for folder in (self._root, self._root / PARTIAL, path.parent):
                if not folder.is_dir():
                    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
                    sync_ancestors(folder, self._files)
            with NamedTemporaryFile(dir=self._root / PARTIAL) as file:
                for chunk in chunks:
                    if self._files.free_bytes(self._root) < SPARE_BYTES + len(chunk):
                        raise ArchiveError(f"cannot write {path}: the disk is nearly full")
                    file.write(chunk)
                    begin_writing(file.fileno())
                file.flush()
                os.fsync(file.fileno())
                try:
                    os.link(file.name, path)
                except FileExistsError:
                    raise NameTakenError(f"{name} exists") from None
            self._files.sync_directory(path.parent)

    def read(self, name: str) -> Iterator[bytes]:
        """Implement `Bucket.read`."""
        with self._errors("read", name):
            try:
                with (self._root / name).open("rb") as file:
                    while chunk := file.read(CHUNK_BYTES):
                        yield chunk
            except FileNotFoundError:
                raise DamagedError(f"{name} is missing") from None

    def names(self, folder: str, after: str = "") -> Iterator[str]:
        """Implement `Bucket.names`."""
        with self._errors("list", folder):
            found = (f"{folder}/{name}" for name in self._list(folder))
            return iter(sorted(name for name in found if name > after))

    def delete(self, names: Sequence[str]) -> None:
        """Implement `Bucket.delete`. Also delete the partial files of writers that were killed."""
        for name in names:
            with self._errors("delete", name):
                (self._root / name).unlink(missing_ok=True)
        with self._errors("clean", PARTIAL):
            for name in self._list(PARTIAL):
                path = self._root / PARTIAL / name
                with suppress(FileNotFoundError):  # its writer has finished
                    if path.stat().st_mtime < time.time() - ABANDONED_SECONDS:
                        path.unlink()

    def identity(self) -> object:
        """Implement `Bucket.identity`."""
        with self._errors("find", ""):
            try:
                status = self._root.stat()
            except FileNotFoundError:
                return None
        return status.st_dev, status.st_ino

    def _list(self, folder: str) -> list[str]:
        try:
            return os.listdir(self._root / folder)
        except FileNotFoundError:
            return []

    @contextmanager
    def _errors(self, verb: str, name: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            reason = (error.strerror or str(error)).lower()
            raise ArchiveError(f"cannot {verb} {self._root / name}: {reason}") from None
