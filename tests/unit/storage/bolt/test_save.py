"""The backup process stops before it fills the disk, and when its gateway is gone."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from trouped.storage.bolt import save
from trouped.storage.bolt.save import NICE, WatchedFile
from trouped.storage.maintenance.snapshot import SPARE_BYTES


def opened(path: Path, parent: int) -> WatchedFile:
    return WatchedFile(os.open(path, os.O_RDWR | os.O_CREAT), parent)


def test_backup_stops_before_filling_the_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with opened(tmp_path / "file", os.getppid()) as file:
        assert file.write(b"first") == 5
        left = SimpleNamespace(f_bavail=SPARE_BYTES // 4096, f_frsize=4096)
        monkeypatch.setattr(os, "fstatvfs", lambda descriptor: left)

        with pytest.raises(OSError, match="No space left on device"):
            file.write(b"second")

    assert (tmp_path / "file").read_bytes() == b"first"


def test_what_is_written_goes_to_the_disk_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    begun: list[tuple[int, int]] = []
    monkeypatch.setattr(save, "begin_writing", lambda _, *where: begun.append(where))

    with opened(tmp_path / "file", os.getppid()) as file:
        file.write(b"first")
        file.write(b"second")
        file.seek(0)
        file.write(b"F")

    assert begun == [(0, 5), (5, 11), (0, 1)]


@pytest.mark.e2e
def test_nothing_is_written_for_a_gateway_that_has_gone(tmp_path: Path) -> None:
    child = os.fork()
    if not child:
        with opened(tmp_path / "file", os.getppid() + 1) as file:
            file.write(b"for nobody")
        os._exit(0)

    _, status = os.waitpid(child, 0)

    assert os.waitstatus_to_exitcode(status) == 1
    assert (tmp_path / "file").read_bytes() == b""


@pytest.mark.e2e
def test_backup_lowers_its_process_and_session_priority() -> None:
    code = """if True:
        import os, pathlib
        from trouped.storage.bolt.save import lower_priority
        lower_priority()
        group = pathlib.Path("/proc/self/autogroup")
        print(os.nice(0), group.read_text() if group.exists() and os.access(group, os.W_OK) else "")
    """

    done = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, start_new_session=True
    )

    niceness, _, group = done.stdout.strip().partition(" ")
    assert niceness == str(os.nice(0) + NICE)
    assert not group or group.endswith(f"nice {NICE}")
