"""A restore that is killed leaves a data directory on which no member starts."""

from __future__ import annotations

from pathlib import Path

import pytest

from trouped.storage.bolt.restore import NewCluster, restoring
from trouped.supervisor.config.errors import StartError
from trouped.supervisor.startup.data_directory import check_data_dir


@pytest.mark.parametrize("has_wal_dir", [False, True])
def test_no_member_starts_until_the_restore_is_complete(tmp_path: Path, has_wal_dir: bool) -> None:
    founding = NewCluster("m1", {"m1": ("http://localhost:2380",)}, "token")
    data_dir, wal_dir = tmp_path / "data", tmp_path / "wal" if has_wal_dir else None

    with restoring(data_dir, founding, wal_dir), pytest.raises(StartError, match="interrupted"):
        check_data_dir(data_dir)

    check_data_dir(data_dir)
