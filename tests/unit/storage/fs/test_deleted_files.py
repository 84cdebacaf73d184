"""Files that another program deletes are written back, but never over someone else's."""

from __future__ import annotations

import os
import shutil
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.support.storage.checks import content_after_replay, start
from tests.support.storage.stopped_member import MemberFiles
from trouped.storage.db.database import DatabaseError
from trouped.storage.maintenance.checkpoint import Checkpointer
from trouped.storage.wal.errors import WalDiskError
from trouped.supervisor.deleted_data import DeletedData


def test_deleted_segments_are_written_back(tmp_path: Path) -> None:
    files = MemberFiles(tmp_path)
    files.put(b"k", bytes(40_000))
    for path in tmp_path.glob("member/wal/*.wal"):
        path.unlink()
    assert not files.wal.is_end_named()

    assert files.wal.write_back_deleted(with_directory=False) == files.wal.segments

    files.put(b"later")
    assert files.stop() == content_after_replay(tmp_path / "member/db")


@pytest.mark.parametrize("replaced", ["directory", "segment"])
def test_a_replaced_raft_log_takes_no_more_writes(tmp_path: Path, replaced: str) -> None:
    files, log = MemberFiles(tmp_path), tmp_path / "member/wal"
    if replaced == "directory":
        shutil.rmtree(log)
        log.mkdir()
    else:
        files.wal.path_of(0).unlink()
        files.wal.path_of(0).touch()

    for step in (lambda: files.wal.write_back_deleted(with_directory=True), files.wal.sync):
        with pytest.raises(WalDiskError, match="is gone"):
            step()
    assert not any(path.stat().st_size for path in log.glob("*.wal"))


@pytest.mark.parametrize("pattern", ["*", "db.0-0", "*-wal", "*-shm"])
def test_a_deleted_database_is_saved_before_the_member_stops(tmp_path: Path, pattern: str) -> None:
    files, directory = MemberFiles(tmp_path / "data"), tmp_path / "data/member/db"
    files.release_log()
    files.put(b"k")
    with closing(Checkpointer(directory)) as checkpointer:
        for path in directory.glob(pattern):
            path.unlink()
        with pytest.raises(DatabaseError, match="was deleted"):
            checkpointer.check_names()
        deleted = DeletedData(tmp_path / "data", "", SimpleNamespace(log=lambda *_, **__: None))
        deleted.hold([os.getpid()], is_only_copy=False)
    deleted.write_back()
    left = files.copy(tmp_path / "left") / "member/db"

    start(left)

    assert content_after_replay(left) == files.stop()
