"""Measures the volumes that hold a member's database and its Raft log."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from trouped.observe.health.schema import Volume


def volumes(data_dir: str, wal_dir: str) -> list[Volume]:
    """Describe the volume of --data-dir, and then that of --wal-dir if it is another one."""
    by_device: dict[int, Volume] = {}
    for flag, path in (("data-dir", data_dir), ("wal-dir", wal_dir or data_dir)):
        with suppress(OSError):  # a failed volume must not hide the member's other vitals
            disk = os.statvfs(path)
            has_inode_limit = disk.f_files > 0 and disk.f_favail >= 0
            volume: Volume = {
                "flag": flag,
                "path": os.fsencode(os.path.abspath(path)).decode(errors="replace"),
                "size_bytes": disk.f_blocks * disk.f_frsize,
                "available_bytes": disk.f_bavail * disk.f_frsize,
                "inodes": disk.f_files if has_inode_limit else 0,
                "free_inodes": disk.f_favail,
            }
            by_device.setdefault(os.stat(path).st_dev, volume)
    return list(by_device.values())
