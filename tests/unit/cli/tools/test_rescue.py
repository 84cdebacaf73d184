"""`snapshot rescue` writes no file unless it has the whole database."""

import errno
import os
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from tests.support.observe.fake_member import FakeMember
from trouped.cli.etcdctl.errors import CommandError
from trouped.cli.tools import rescue
from trouped.transport.shm.table import Cell

HELD = {"links": ["absent", "absent-wal"]}
CLOSING = "the member is still closing its database; try again in a moment$"


@pytest.mark.parametrize(
    ("answer", "running", "error"),
    [
        (None, "root", "the member's supervisor does not answer$"),
        ({"links": []}, "applier", "the member holds no deleted database. .* use `snapshot save`$"),
        (HELD, "applier", CLOSING),
        (HELD, "snapshotter", CLOSING),
        (HELD, "root", rf"cannot copy the database to .*saved as .*\({os.geteuid()}\): .*absent"),
    ],
)
def test_a_refusal_names_its_cause(tmp_path, monkeypatch, answer, running, error):
    member = FakeMember(tmp_path, ("root", "applier", "snapshotter"))
    member.shm.set(running, Cell.PID, 1)
    monkeypatch.setattr(rescue, "local_member", lambda _: nullcontext(member.view()))
    monkeypatch.setattr(rescue, "ask_actor", lambda *_: answer)

    with pytest.raises(CommandError, match=f"^{error}"):
        rescue.run(SimpleNamespace(positional=[tmp_path / "saved"]))
    assert not [*tmp_path.glob("saved*")]


@pytest.mark.parametrize("is_source", [True, False])
def test_only_a_denied_source_asks_for_the_members_capabilities(tmp_path, monkeypatch, is_source):
    def deny(source, copy):
        raise PermissionError(errno.EACCES, "Permission denied", source if is_source else copy)

    monkeypatch.setattr(rescue, "_held_links", lambda _: HELD["links"])
    monkeypatch.setattr(rescue.shutil, "copyfile", deny)

    with pytest.raises(CommandError, match="Permission denied") as raised:
        rescue.run(SimpleNamespace(positional=[tmp_path / "saved"]))
    notes = getattr(raised.value, "__notes__", [])
    assert any("capabilities" in note for note in notes) == is_source


def test_the_whole_backup_is_synced_before_it_gets_its_name(tmp_path, monkeypatch):
    target, synced = tmp_path / "saved", []
    monkeypatch.setattr(rescue, "_held_links", lambda _: [__file__] * 2)
    monkeypatch.setattr(rescue, "dump", lambda _, file: (7, file.write(b"backup")))
    monkeypatch.setattr(os, "fsync", lambda fd: synced.append((os.fstat(fd), target.exists())))

    rescue.run(SimpleNamespace(positional=[target]))

    (file, was_named), (directory, is_named) = synced
    assert (file.st_size, was_named) == (len(b"backup"), False)
    assert (directory.st_ino, is_named) == (tmp_path.stat().st_ino, True)
