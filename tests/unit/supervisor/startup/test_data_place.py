"""Which data will not last, and which unusable files keep a member from starting."""

from __future__ import annotations

import os
from types import SimpleNamespace

import pytest

from trouped.base.image import IN_CONTAINER, TEMPORARY_DATA
from trouped.base.start_error import StartError
from trouped.supervisor import volumes
from trouped.supervisor.startup.file_access import check_access

SINK = SimpleNamespace(log=lambda *_, **__: None)


@pytest.fixture
def mount(tmp_path, monkeypatch):
    monkeypatch.setattr(volumes, "MOUNTS", table := tmp_path / "mountinfo")
    monkeypatch.chdir(tmp_path)

    def mount(point, source="/", kind="ext4"):
        root = "1 0 0:1 / / rw - overlay overlay rw"
        table.write_text(f"{root}\n2 1 0:2 {source} {tmp_path}/{point} rw - {kind} none rw\n")

    return mount


@pytest.mark.parametrize(
    ("mounted", "reason"),
    [
        (("data", "/", "tmpfs"), "in memory (tmpfs)"),
        (("data", "/", "ramfs"), "in memory (ramfs)"),
        (
            ("data", f"/docker/volumes/{'a' * 64}/_data"),
            "on an anonymous volume, which a new container does not get",
        ),
        (
            ("data", "/pods/1/volumes/kubernetes.io~empty-dir/data"),
            "on an emptyDir, which is deleted with the pod",
        ),
        (("other",), "on no volume, and is deleted with the container"),
    ],
)
def test_data_that_will_not_last_is_recognised(mount, monkeypatch, mounted, reason):
    monkeypatch.setenv(IN_CONTAINER, "true")
    mount("data", "/docker/volumes/named/_data")
    assert not volumes.volatility("data/m1", "")

    mount(*mounted)
    assert volumes.volatility("", "data/m1") == f"{os.getcwd()}/data/m1 is {reason}"
    monkeypatch.setenv(TEMPORARY_DATA, "true")
    assert volumes.volatility("data/m1") == ""


def test_only_unusable_data_stops_a_start(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "access", lambda path, *_, **__: path.is_dir())  # even for root
    (tmp_path / "db").mkdir()
    for name in ("db/checkpointed", "scrub", "notes"):
        (tmp_path / name).write_text("x")
    check_access(tmp_path, tmp_path / "wal", SINK)
    assert {path.name for path in tmp_path.rglob("*")} == {"db", "notes"}

    (tmp_path / "db/db.0-0").write_text("x")
    with pytest.raises(StartError, match=r"db\.0-0: permission denied") as refusal:
        check_access(tmp_path, tmp_path / "wal", SINK)
    assert "chown" in refusal.value.advice
