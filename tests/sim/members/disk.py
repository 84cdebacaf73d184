"""Volumes that are slow, fill up and lose unsynced writes, beneath the Raft log and SQLite alike.

After a power loss, each sector that was written since its file's last sync is either old or new.
Names are always durable here; the Raft simulation and the process tests also lose those.
"""

from __future__ import annotations

import errno
import os
from pathlib import Path
from random import Random

import apsw

from trouped.actors.simulated.disk import SYNC_SECONDS, Disk
from trouped.actors.simulated.scheduler import Killed, Scheduler
from trouped.storage.fs.checksum_vfs import base_vfs

CAPACITY_BYTES = 400 << 20
SECTOR_BYTES = 512


class Volume:
    def __init__(self, root: Path) -> None:
        self.root = root
        self.sync_seconds = SYNC_SECONDS
        self.limit_bytes: int | None = None
        """While other files fill the volume, the most that the member's can take."""
        self._synced: dict[int, bytes] = {}  # by inode, for the files with unsynced writes

    def files(self) -> list[Path]:
        return sorted(path for path in self.root.rglob("*") if path.is_file())

    def used_bytes(self) -> int:
        return sum(path.stat().st_size for path in self.files())

    def free_bytes(self) -> int:
        if self.limit_bytes is None:
            return CAPACITY_BYTES - (20 << 20)
        return max(0, self.limit_bytes - self.used_bytes())

    def before_write(self, descriptor: int, end: int) -> None:
        status = os.fstat(descriptor)
        if end > status.st_size and end - status.st_size > self.free_bytes():
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        if status.st_ino not in self._synced:
            self._synced[status.st_ino] = os.pread(descriptor, status.st_size, 0)

    def synced(self, descriptor: int) -> None:
        self._synced.pop(os.fstat(descriptor).st_ino, None)

    def lose_power(self, chance: Random) -> None:
        for path in self.files():
            if (old := self._synced.get(path.stat().st_ino)) is None:
                continue
            data, share = bytearray(path.read_bytes()), chance.choice((0.0, 0.1, 1.0))
            old = old.ljust(len(data), b"\0")[: len(data)]
            for at in range(0, len(data), SECTOR_BYTES):
                if chance.random() < share:
                    data[at : at + SECTOR_BYTES] = old[at : at + SECTOR_BYTES]
            path.write_bytes(data)
        self._synced.clear()


class FaultyDisks(Disk):
    """Each process writes to the volume of its machine."""

    def __init__(self, scheduler: Scheduler) -> None:
        super().__init__(scheduler)
        self.volumes: dict[str, Volume] = {}
        self._elsewhere = Volume(Path(os.devnull))
        self._vfs = _Vfs(self)
        self.before_change = lambda: None

    @property
    def volume(self) -> Volume:
        return self.volumes.get(self._scheduler.thread.process.machine.address, self._elsewhere)

    def statvfs(self, path: Path) -> os.statvfs_result:
        volume = self.volume if str(path).startswith(str(self.volume.root)) else self._elsewhere
        sizes = CAPACITY_BYTES // SECTOR_BYTES, *[volume.free_bytes() // SECTOR_BYTES] * 2
        return os.statvfs_result((SECTOR_BYTES, SECTOR_BYTES, *sizes, 0, 0, 0, 0, 255))

    def vfs(self) -> str:
        return "simulated"

    def create(self, path):
        self._changing()
        descriptor = super().create(path)
        self.volume.synced(descriptor)  # its inode may have been another file's
        return descriptor

    def pwrite(self, descriptor, parts, offset):
        self._changing()
        self.volume.before_write(descriptor, offset + sum(map(len, parts)))
        return super().pwrite(descriptor, parts, offset)

    def fdatasync(self, descriptor):
        self._scheduler.suspend(self.volume.sync_seconds)
        self._changing()
        self.volume.synced(descriptor)

    def rename(self, old, new):
        self._changing()
        super().rename(old, new)

    def unlink(self, path):
        self._changing()
        super().unlink(path)

    def _changing(self) -> None:
        if not self._scheduler.thread.process.is_alive:  # SIGKILL runs no `finally` block
            raise Killed
        self.before_change()


class _Vfs(apsw.VFS):
    def __init__(self, disks: FaultyDisks) -> None:
        super().__init__("simulated", base_vfs())
        self._disks = disks

    def xOpen(self, name, flags):
        return _File(self._disks.volume, name, flags)


class _File(apsw.VFSFile):
    """Its syncs take no time, because SQLite's locks cannot wait in virtual time."""

    def __init__(self, volume: Volume, name, flags) -> None:
        super().__init__(base_vfs(), name, flags)
        path = name.filename() if isinstance(name, apsw.URIFilename) else name
        self._volume = volume
        self._descriptor = os.open(path, os.O_RDONLY) if path else None  # None if temporary

    def xWrite(self, data, offset):
        if self._descriptor is not None:
            try:
                self._volume.before_write(self._descriptor, offset + len(data))
            except OSError as error:
                raise apsw.FullError(str(error)) from None
        super().xWrite(data, offset)

    def xLock(self, level):
        try:
            super().xLock(level)
        except apsw.IOError:  # a closing reader tries for a write lock, and SQLite ignores this
            raise apsw.BusyError from None

    def xSync(self, flags):
        if self._descriptor is not None:
            self._volume.synced(self._descriptor)

    def xClose(self):
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None
        super().xClose()
