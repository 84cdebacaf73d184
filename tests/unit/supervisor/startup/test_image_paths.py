"""In the image, a relative path means the same to every program, or a member refuses it."""

import errno
import os
import re
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.support.image.engine import ROOT
from trouped.base.image import IN_CONTAINER, TEMPORARY_DATA
from trouped.base.start_error import StartError
from trouped.cli import main, troupectl
from trouped.cli.command_line import Parser
from trouped.cli.tools.snapshot_restore import new_member
from trouped.supervisor import image, volumes
from trouped.supervisor.config.load import parse
from trouped.supervisor.startup import container, start

OWN, ETCD, BITNAMI = "trouped/default.etcd", "etcd/default.etcd", "bitnami/data"
OLD, M1 = "default.etcd", ["--name=m1", "--initial-cluster=m1=http://localhost:2380"]


class AcceptedError(Exception):
    """The start has passed the check of its paths."""


@pytest.fixture
def run(tmp_path, monkeypatch):
    """`run(mounts, data, flags)` returns the data directory of a member and a restore."""

    def accept(config, _):
        raise AcceptedError(config.data_dir)

    def member():
        with pytest.raises(AcceptedError) as accepted:
            start.start(parse(sys.argv[1:], {}), SimpleNamespace(log=lambda *_, **__: None))
        chosen.append(Path(str(accepted.value)).absolute())

    def restore():
        arguments = Parser().parse(["snapshot", "restore", "file", *sys.argv[1:]], {})
        chosen.append(new_member(arguments)[1].absolute())

    def run(mounts, data=(), flags=(), workdir="trouped"):
        lines = (f"2 1 0:2 / {tmp_path}/{point} rw - ext4 none rw\n" for point in mounts)
        (tmp_path / "mountinfo").write_text("".join(lines))
        for place in data:
            wal = tmp_path / place
            if not place.endswith("raft"):
                (wal / "member/db").mkdir(parents=True)
                wal /= "member/wal"
            wal.mkdir(parents=True)
            (wal / "0.wal").touch()
        for program in ("trouped", "troupectl"):
            monkeypatch.chdir(tmp_path / workdir)
            monkeypatch.setattr(sys, "argv", ["trouped-python", program, *flags])
            main.main()
        (agreed,) = set(chosen)
        return str(agreed.relative_to(tmp_path))

    chosen = []
    for name in ("trouped", "etcd", "bitnami", "other"):
        (tmp_path / name).mkdir()
    monkeypatch.setenv(IN_CONTAINER, "true")
    monkeypatch.delenv(TEMPORARY_DATA, raising=False)
    monkeypatch.setattr(volumes, "MOUNTS", tmp_path / "mountinfo")
    monkeypatch.setattr(image, "WORKDIR", tmp_path / "trouped")
    monkeypatch.setattr(image, "ETCD_WORKDIR", tmp_path / "etcd")
    monkeypatch.setattr(image, "BITNAMI_DATA_DIR", tmp_path / BITNAMI)
    monkeypatch.setattr(container, "ETCD_PLACES", (tmp_path / "etcd", tmp_path / "bitnami"))
    monkeypatch.setattr(image, "OLD_ETCD_WORKDIR", tmp_path)
    monkeypatch.setattr(start, "_checked", accept)
    # Importing the real module would change this process's signal handlers.
    monkeypatch.setitem(sys.modules, "trouped.cli.server", SimpleNamespace(main=member))
    monkeypatch.setattr(troupectl, "main", restore)
    monkeypatch.setattr(
        "trouped.cli.tools.snapshot_restore._check_directories_unused", lambda *_: None
    )
    name = (comm := Path("/proc/self/comm")).read_text()
    yield run
    comm.write_text(name.strip())


@pytest.mark.parametrize(
    ("mounts", "data", "flags", "expected"),
    [
        ([], [], [], OWN),
        (["etcd"], [], [], ETCD),
        (["etcd"], [], ["--data-dir=own"], "etcd/own"),
        (["etcd"], [ETCD, "etcd/raft"], ["--wal-dir=raft"], ETCD),
        (["etcd", "bitnami"], [OWN], [], OWN),  # as 0.6 has left it
        (["etcd/certs"], [], [], OWN),
        (["bitnami"], [], [], BITNAMI),
        (["bitnami"], [OWN], [], OWN),
        (["bitnami"], [BITNAMI], ["--data-dir=own"], "trouped/own"),
        (["etcd", "bitnami"], [], [], ETCD),
        (["etcd", "bitnami"], [BITNAMI], [], BITNAMI),
        ([OLD], [], [], OLD),
        ([OLD], [], M1, OLD),
        ([OLD, "m1.etcd"], [], M1, "m1.etcd"),
        ([OLD, "bitnami"], [], [], BITNAMI),
        ([OLD, "bitnami", "etcd"], [OLD], [], OLD),
        ([OLD, "etcd"], [], [], ETCD),
        ([OLD, "trouped"], [OWN], [], OWN),
    ],
)
def test_a_member_and_a_restore_choose_the_same_directory(run, mounts, data, flags, expected):
    assert run(mounts, data, flags) == expected


@pytest.mark.parametrize("data", [[], ["other/default.etcd", ETCD]])
def test_a_chosen_working_directory_is_respected(run, data):
    assert run(["etcd"], data, workdir="other") == "other/default.etcd"


def test_volumes_mean_nothing_outside_the_image(run, monkeypatch):
    monkeypatch.delenv(IN_CONTAINER)

    assert run(["etcd", "bitnami"], [ETCD, BITNAMI]) == OWN


@pytest.mark.parametrize(
    ("mounts", "data", "flags", "workdir", "seen"),
    [
        (["etcd"], [OWN, ETCD], [], "trouped", f"{OWN} has data, and .*{ETCD} has data"),
        (["etcd", "bitnami"], [ETCD, BITNAMI], [], "trouped", f"{BITNAMI} has data"),
        (["etcd"], [ETCD, "trouped/raft"], ["--wal-dir=raft"], "trouped", f"{ETCD} has data"),
        (["etcd"], [OWN, "etcd/raft"], ["--wal-dir=raft"], "trouped", "raft has no data, and"),
        (["etcd"], [ETCD], [], "other", f"has no data, and .*{ETCD} has data"),
        (["etcd"], [OWN], [], "etcd", f"has no data, and .*{OWN} has data"),
        ([OLD], [OWN, OLD], [], "trouped", f"{OWN} has data, and .*/{OLD} has data"),
        ([ETCD], [], [], "trouped", f"{ETCD} is on a volume"),
    ],
)
def test_an_ambiguous_path_is_refused(run, mounts, data, flags, workdir, seen):
    with pytest.raises(StartError, match=seen):
        run(mounts, data, flags, workdir)


@pytest.mark.parametrize(
    ("volume", "data", "flags"),
    [(OLD, [OWN], []), (OLD, [], [f"--data-dir={OLD}"]), ("data", [], ["--data-dir=data"])],
)
def test_data_is_not_lost_beside_the_volume_of_an_older_image(run, tmp_path, volume, data, flags):
    with pytest.raises(StartError, match=f"{volume}, but .* is on no volume") as refusal:
        run([volume], data, flags)

    assert refusal.value.advice.endswith(f"set --data-dir={tmp_path / volume}")
    assert refusal.value.advice.startswith("copy") == bool(data)
    with pytest.raises(StartError, match=f"{volume}, but .* is on no volume"):
        troupectl.main()


def test_the_volume_of_an_older_image_may_be_used(run, tmp_path):
    assert run(["default.etcd"], flags=[f"--data-dir={tmp_path}/default.etcd"]) == "default.etcd"


@pytest.fixture
def closed_volume(tmp_path, monkeypatch):
    """Deny access below etcd's volume, which no mode would do if root runs the tests."""
    real = os.stat

    def stat(path, **options):
        if str(path).startswith(f"{tmp_path}/etcd/"):
            raise PermissionError(errno.EACCES, "Permission denied", str(path))
        return real(path, **options)

    monkeypatch.setattr(os, "stat", stat)


def test_a_member_with_data_starts_beside_a_volume_that_it_may_not_enter(run, closed_volume):
    assert run(["etcd"], [OWN]) == OWN


def test_a_member_without_data_reports_a_volume_that_it_may_not_enter(run, closed_volume):
    with pytest.raises(PermissionError, match=ETCD):
        run(["etcd"], workdir="other")


def test_an_absolute_path_is_never_ambiguous(run, tmp_path):
    flags = [f"--data-dir={tmp_path}/{ETCD}", "--wal-dir=raft"]

    assert run(["etcd"], [OWN, ETCD, "trouped/raft"], flags) == ETCD


@pytest.mark.parametrize("place", ["etcd", "etcd/other.etcd", BITNAMI])
def test_a_member_does_not_start_empty_beside_etcds_data(run, tmp_path, place):
    (tmp_path / place / "member/snap/db").mkdir(parents=True)

    with pytest.raises(StartError, match="is etcd's"):
        run([place])


@pytest.mark.e2e
def test_the_entry_point_runs_other_commands_in_the_chosen_directory(tmp_path):
    (tmp_path / "entrypoint").symlink_to(ROOT / "deploy/entrypoint.sh")
    (tmp_path / "python3").write_text(f'#!/bin/sh\ncd "$CHOSEN" && exec {sys.executable} "$@"\n')
    (tmp_path / "python3").chmod(0o755)
    environ = os.environ | {"CHOSEN": str(tmp_path)}

    shown = subprocess.check_output(["sh", tmp_path / "entrypoint", "pwd"], env=environ, text=True)

    assert shown.strip() == str(tmp_path)


def test_the_images_work_where_their_programs_expect():
    found = re.findall(r"^WORKDIR (.+)", (ROOT / "Dockerfile").read_text(), re.MULTILINE)

    assert found[-2:] == [str(image.ETCD_WORKDIR), str(image.WORKDIR)]
