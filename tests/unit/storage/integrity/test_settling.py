"""A start notices files that do not belong together, and repairs them if the Raft log allows."""

import os
import shutil
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.actors.log import KeptLog
from tests.support.storage.checks import content_after_replay, start, visible
from tests.support.storage.stopped_member import TERM, MemberFiles
from tests.support.supervisor.toys import eventually
from trouped.environment import Environment
from trouped.raft.state import SnapshotMetadata
from trouped.storage.archive.journal import journal_start
from trouped.storage.db.checkpoint_record import CHECKPOINT_RECORD
from trouped.storage.db.database import (
    CURRENT,
    FIRST_FILE,
    DamagedDatabaseError,
    create,
    open_writer,
)
from trouped.storage.integrity.opening import find_doubt
from trouped.storage.maintenance.checkpoint import Checkpointer
from trouped.supervisor.config.load import parse
from trouped.supervisor.startup.data_check import DAMAGE_MANUAL, check_database, note_clean_stop


@pytest.fixture
def files(tmp_path: Path) -> MemberFiles:
    files = MemberFiles(tmp_path / "data")
    for number in range(120):
        files.put(b"k/%03d" % number + b"." * 50, b"old")
    files.release_log()
    return files


def test_a_verification_is_remembered_at_once(files: MemberFiles, tmp_path: Path) -> None:
    directory = files.copy(tmp_path / "copy") / "member/db"
    files.stop()
    assert find_doubt(directory)

    start(directory)

    assert not find_doubt(directory)


def leave_older_file(files: MemberFiles, meanwhile=lambda: None):
    """Kill the member, and put an older database file under its WAL. Return the right content."""
    directory = files.data_dir / "member/db"
    older = (directory / FIRST_FILE).read_bytes()
    files.put(b"k/000" + b"." * 50, b"new")
    meanwhile()
    with closing(Checkpointer(directory)) as checkpointer:
        checkpointer.run()
    files.put(b"k/119" + b"." * 50, b"new")
    wal = (directory / f"{FIRST_FILE}-wal").read_bytes()
    content = files.stop()
    assert not find_doubt(directory)
    (directory / FIRST_FILE).write_bytes(older)
    (directory / f"{FIRST_FILE}-wal").write_bytes(wal)
    return visible(content)


@pytest.mark.parametrize("is_copied", [False, True])
@pytest.mark.parametrize("has_snapshot", [False, True])
def test_an_older_database_file_is_repaired(files, tmp_path, is_copied, has_snapshot) -> None:
    def record_snapshot() -> None:
        if has_snapshot:
            machine = files.machine
            files.wal.save_snapshot(
                SnapshotMetadata(machine.applied_index, TERM, machine.conf_state)
            )

    content = leave_older_file(files, record_snapshot)
    member = (files.copy(tmp_path / "copy") if is_copied else files.data_dir) / "member"

    start(member / "db")

    assert content_after_replay(member / "db") == content
    assert (member / "mismatched-1" / f"{FIRST_FILE}-wal").exists()


@pytest.mark.parametrize("has_backup", [False, True])
def test_a_repair_is_logged_and_keeps_the_backups_journal(files, tmp_path, has_backup) -> None:
    leave_older_file(files)
    url, log = (tmp_path / "backup").as_uri() if has_backup else "", KeptLog()
    config = parse([f"--data-dir={files.data_dir}", f"--backup-url={url}"], {})
    doubt = find_doubt(config.member_dir / "db")

    check_database(config, log)

    verifying, (_, repairing, _), (level, applied, fields) = log.take()
    assert verifying == ("info", "verifying the database", {"reason": doubt})
    assert repairing.endswith(f"the replaced files are in {config.member_dir}/mismatched-1")
    assert applied == "applied 1 entries of the Raft log again"  # the last commit is not logged
    assert (level, fields) == ("warn", {"manual": DAMAGE_MANUAL})
    with closing(open_writer(config.member_dir / "db")) as connection:
        assert bool(journal_start(connection)) == has_backup


def test_without_the_entries_the_files_are_refused_and_left_alone(files) -> None:
    def release_entries() -> None:
        files.wal.end_segment(files.wal.numbers[-1])
        files.release_log()

    leave_older_file(files, release_entries)
    directory = files.data_dir / "member/db"
    before = {path: path.read_bytes() for path in directory.iterdir()}

    with pytest.raises(DamagedDatabaseError, match="does not reach back far enough"):
        check_database(parse([f"--data-dir={files.data_dir}"], {}), KeptLog())

    assert {path: path.read_bytes() for path in directory.iterdir()} == before


def test_a_repair_does_not_go_back_to_an_older_raft_log(files, tmp_path) -> None:
    copy = files.copy(tmp_path / "copy", "wal")
    leave_older_file(files)

    with pytest.raises(DamagedDatabaseError, match="the Raft log ends at index"):
        start(files.copy(copy, "db") / "member/db")


def test_a_database_survives_the_loss_of_current(files) -> None:
    content, directory = files.stop(), files.data_dir / "member/db"
    (directory / CURRENT).unlink()

    start(directory)

    assert content_after_replay(directory) == content


def test_an_interrupted_creation_raises_no_doubt(tmp_path: Path) -> None:
    create(tmp_path)
    (tmp_path / CURRENT).unlink()
    assert not find_doubt(tmp_path)


@pytest.mark.parametrize("overwrites", [False, True])
def test_a_copy_at_the_same_path_raises_a_doubt(files, tmp_path: Path, overwrites: bool) -> None:
    directory, copy = files.data_dir / "member/db", files.copy(tmp_path / "copy")
    (clock := tmp_path / "clock").touch()  # file times advance only with the kernel's ticks
    copied = clock.stat().st_mtime_ns
    eventually(lambda: clock.touch() or clock.stat().st_mtime_ns > copied, "the next tick")
    with closing(Checkpointer(directory)) as checkpointer:
        checkpointer.run()
    files.stop()
    if not overwrites:
        shutil.rmtree(files.data_dir)

    shutil.copytree(copy, files.data_dir, dirs_exist_ok=True)

    assert "the files have been copied" in find_doubt(directory)


@pytest.mark.parametrize(
    ("events", "reason"),
    [
        ("", ""),
        ("stop", ""),
        ("stop reboot", ""),
        ("stop chmod leave_empty_wal", ""),
        ("stop reboot start", ""),
        ("stop start modify", ""),
        ("reboot start", ""),
        ("hide_boot start stop", ""),
        ("reboot", "the machine has restarted"),
        ("stop start reboot", "the machine has restarted"),
        ("hide_boot start", "the machine has restarted"),
        ("stop modify", "has been modified"),
        ("stop reboot modify", "has been modified"),
        ("stop run_0_8", "an older release"),
    ],
)
def test_a_start_verifies_only_if_a_write_may_be_lost(files, monkeypatch, events, reason) -> None:
    config, log = parse([f"--data-dir={files.data_dir}"], {}), KeptLog()
    database = config.member_dir / "db" / FIRST_FILE
    files.stop()
    actions = {
        "start": lambda: check_database(config, KeptLog()),
        "stop": lambda: note_clean_stop(config, log),
        "reboot": lambda: monkeypatch.setattr(Environment, "boot_id", lambda _: "another"),
        "hide_boot": lambda: monkeypatch.setattr(
            Environment, "boot_id", lambda _: database.with_name("hidden").read_text()
        ),
        "modify": lambda: os.utime(database, (1, 1)),
        "chmod": lambda: database.chmod(0o660),
        "leave_empty_wal": Path(f"{database}-wal").touch,
        "run_0_8": lambda: os.truncate(database.with_name(CHECKPOINT_RECORD), 48),
    }
    for event in events.split():
        actions[event]()

    check_database(config, log)

    reasons = [fields["reason"] for _, _, fields in log.take()]
    assert [reason in one for one in reasons] == ([True] if reason else [])


def test_an_io_error_in_the_record_of_a_clean_stop_is_raised(files: MemberFiles) -> None:
    config = parse([f"--data-dir={files.data_dir}"], {})
    files.stop()
    record = config.member_dir / "db" / CHECKPOINT_RECORD
    record.unlink(missing_ok=True)
    record.symlink_to("/proc/self/mem")  # a write near its start fails with EIO

    with pytest.raises(OSError, match="Input/output error"):
        note_clean_stop(config, KeptLog())
