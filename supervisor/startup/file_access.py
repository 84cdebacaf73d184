"""Deals with files that a member cannot open, as after one start as root."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from trouped.base.start_error import StartError
from trouped.daemon.log_sink import LogSink
from trouped.storage.fs.presence import is_directory, path_exists
from trouped.supervisor.image import root_image_advice

DISPOSABLE: Final = (
    *("db/checkpointed", "scrub", "ballast", "cluster-token"),
    *("backup-state", ".backup-state", "token-ages", ".token-ages.*", "*.new"),
)
"""Patterns of the files in `member/` that hold only hints, and that the member writes again."""


def check_access(member_dir: Path, wal_dir: Path, sink: LogSink) -> None:
    """Delete the hints that are unusable. Raises StartError for unusable data, and OSError."""
    for path in (path for pattern in DISPOSABLE for path in member_dir.glob(pattern)):
        if not _is_usable(path):
            path.unlink()
            sink.log("warn", "deleted a hint file that this user cannot use", path=str(path))
    database = member_dir / "db"
    for path in (database, wal_dir, *database.glob("db.*"), *wal_dir.glob("*.wal")):
        if not _is_usable(path) and (is_directory(path) or path.stat().st_size):
            raise start_error(PermissionError(0, "Permission denied", str(path)))


def _is_usable(path: Path) -> bool:
    return not path_exists(path) or os.access(path, os.R_OK | os.W_OK, effective_ids=True)


def start_error(error: OSError) -> StartError:
    """Describe the failure to use a file, with its remedy if that is known."""
    text, advice = f"{error.filename}: {(error.strerror or '').lower()}", ""
    if isinstance(error, PermissionError):
        user = f"{os.geteuid()}:{os.getegid()}"
        advice = (
            f"the member runs as user {user}, which must own this: `chown -R {user}` it; in "
            f"Kubernetes, set `fsGroup: {os.getegid()}` in the pod's securityContext"
            f"{root_image_advice()}"
        )
    return StartError(text, "cannot use a file that the member needs", advice=advice)
