"""The Snapshot RPC with a real child process: streaming, backpressure and cleanup."""

import asyncio
import errno
import os
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import IO, Any

import pytest

from tests.support.actors.gateway_parts import open_gate
from tests.support.storage.database_driver import filled
from tests.support.storage.snapshot_files import snapshot_files
from trouped.actors.gateway.admin.backups import (
    BLOB_BYTES,
    NOT_CURRENT,
    STALLED,
    WRITERS_MAX,
    BackupRead,
    Backups,
)
from trouped.actors.gateway.listeners import is_fatal
from trouped.api.header import HeaderWriter
from trouped.etcdpb.rpc_pb2 import SnapshotResponse
from trouped.kv.errors import NO_LEADER, USER_EMPTY, Code, EtcdError, Status
from trouped.storage.bolt.headroom import EXHAUSTED, Headroom
from trouped.storage.bolt.reader import BoltFile
from trouped.storage.bolt.records import KEY, decode_changes
from trouped.transport.local.log import Logger

pytestmark = pytest.mark.e2e
HEADER = HeaderWriter(1, 2)
NO_RAFT_LOG = Path("/nonexistent")
MODULE = "trouped.actors.gateway.admin.backups"


class Caller:
    """A fake call that stops the event loop when it finishes."""

    peer = "client"

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self.closed = False
        self.writable = True
        self.on_drain: Callable[[], None] | None = None
        self.on_close: Callable[[], None] | None = None
        self.sent: list[SnapshotResponse] = []
        self.outcome: Any = None

    def has_room(self, size: int = 0) -> bool:
        return self.writable

    def send(self, message: bytes) -> None:
        self.sent.append(SnapshotResponse.FromString(message))

    def finish(self, code: int = 0, text: str = "") -> None:
        self.closed = True
        self.outcome = code, text
        self._loop.stop()

    def fail(self, status: Status) -> None:
        self.closed = True
        self.outcome = status

    def hang_up(self) -> None:
        self.closed = True
        assert self.on_close is not None
        self.on_close()


class Log(Logger):
    """A logger that records its messages."""

    def __init__(self) -> None:
        super().__init__(-1, "gateway-0")
        self.lines: list[str] = []

    def _write(self, level: str, msg: str, fields: dict[str, Any]) -> None:
        self.lines.append(msg)


@pytest.fixture
def loop() -> Iterator[asyncio.AbstractEventLoop]:
    made = asyncio.new_event_loop()
    yield made
    made.close()


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    database = filled(tmp_path)
    database.put(*(f"k{number:03}" for number in range(300)), value=b"v" * 10_000)  # exceeds a pipe
    database.store.close()
    return tmp_path / "db"


def until(loop: asyncio.AbstractEventLoop, condition: Callable[[], bool]) -> None:
    end = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < end
        loop.call_later(0.01, loop.stop)
        loop.run_forever()


def children() -> set[str]:
    return set(Path(f"/proc/{os.getpid()}/task/{os.getpid()}/children").read_text().split())


@pytest.mark.parametrize("is_slow", [False, True])
def test_a_client_gets_a_whole_backup(
    is_slow: bool, loop: asyncio.AbstractEventLoop, directory: Path, tmp_path: Path
) -> None:
    backups, call = (
        Backups(directory, NO_RAFT_LOG, loop, Log(), open_gate(), lambda: None),
        Caller(loop),
    )

    before, call.writable = children(), not is_slow
    backups.start(call, HEADER, "3.7.0")
    if is_slow:
        until(loop, lambda: not children() - before)  # the read transaction has ended
        call.writable = True
        call.on_drain()
    until(loop, lambda: call.closed)

    assert call.outcome == (0, "")
    *blobs, sha = call.sent
    assert {len(one.blob) for one in blobs[:-1]} == {BLOB_BYTES}
    left = sum(len(one.blob) for one in blobs)
    for one in blobs:
        left -= len(one.blob)
        assert (one.remaining_bytes, one.version) == (left, "3.7.0")
    assert {one.header.revision for one in call.sent} == {301}
    assert (len(sha.blob), sha.remaining_bytes) == (32, 0)
    (tmp_path / "file").write_bytes(b"".join(one.blob for one in call.sent))
    with BoltFile(tmp_path / "file") as file:
        file.check_sha()
        changes = list(decode_changes(file.entries(KEY)))
    assert [change[1] for change in changes] == [b"k%03d" % n for n in range(300)]
    assert len(backups) == 0


def test_other_work_runs_between_blobs(loop: asyncio.AbstractEventLoop, directory: Path) -> None:
    (call,) = stall(
        Backups(directory, NO_RAFT_LOG, loop, Log(), open_gate(), lambda: None), loop, 1
    )
    seen: list[int] = []
    loop.call_soon(loop.call_soon, lambda: seen.append(len(call.sent)))

    call.writable = True
    call.on_drain()
    until(loop, lambda: call.closed)

    assert seen in ([0], [1])
    assert len(call.sent) > 2


def test_a_client_that_does_not_read_is_waited_for(
    loop: asyncio.AbstractEventLoop, directory: Path
) -> None:
    backups, call = (
        Backups(directory, NO_RAFT_LOG, loop, Log(), open_gate(), lambda: None),
        Caller(loop),
    )
    call.writable = False

    backups.start(call, HEADER, "")
    until(loop, lambda: call.on_drain is not None)

    assert not call.sent
    call.writable = True
    call.on_drain()  # type: ignore[misc]
    until(loop, lambda: call.closed)
    assert call.outcome == (0, "")


def test_a_disconnect_leaves_no_process_or_file_behind(
    loop: asyncio.AbstractEventLoop, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    backups, before = (
        Backups(directory, NO_RAFT_LOG, loop, Log(), open_gate(), lambda: None),
        children(),
    )
    files = set(os.listdir("/proc/self/fd"))
    early, late = Caller(loop), Caller(loop)
    late.writable = False
    backups.start(late, HEADER, "")
    until(loop, lambda: late.on_drain is not None)
    backups.start(early, HEADER, "")
    assert children() - before

    waiting: list[str] = []
    wait = subprocess.Popen.wait

    def noted(process: Any) -> int:
        waiting.append(threading.current_thread().name)
        return wait(process)

    monkeypatch.setattr(subprocess.Popen, "wait", noted)
    early.hang_up()
    late.hang_up()

    assert len(backups) == 0
    until(loop, lambda: not children() - before)
    assert set(waiting) == {"backup-close"}  # not the loop's thread, which must not block
    until(loop, lambda: set(os.listdir("/proc/self/fd")) == files)
    assert not snapshot_files(directory)


def test_backups_over_the_limit_are_queued(
    loop: asyncio.AbstractEventLoop, directory: Path
) -> None:
    backups = Backups(directory, NO_RAFT_LOG, loop, Log(), open_gate(), lambda: None)
    calls = [Caller(loop) for _ in range(WRITERS_MAX + 1)]

    for call in calls:
        backups.start(call, HEADER, "")

    *running, waiting = calls
    assert waiting.on_close is None  # not started
    for call in running:
        call.hang_up()
    until(loop, lambda: waiting.on_close is not None)
    waiting.hang_up()


def stall(backups: Backups, loop: asyncio.AbstractEventLoop, count: int) -> list[Caller]:
    """Start backups whose clients read nothing, and wait until they could be sent."""
    calls = [Caller(loop) for _ in range(count)]
    for call in calls:
        call.writable = False
        backups.start(call, HEADER, "")
    until(loop, lambda: all(call.on_drain for call in calls))
    return calls


def test_stalled_backups_do_not_delay_the_next_and_can_resume(
    loop: asyncio.AbstractEventLoop, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(f"{MODULE}.WRITERS_MAX", 1)
    monkeypatch.setattr(f"{MODULE}.STALLED_SECONDS", 60)
    backups, call = (
        Backups(directory, NO_RAFT_LOG, loop, Log(), open_gate(), lambda: None),
        Caller(loop),
    )
    (stalled,) = stall(backups, loop, 1)

    backups.start(call, HEADER, "")
    until(loop, lambda: call.closed)
    stalled.writable = True
    stalled.on_drain()
    until(loop, lambda: stalled.closed)

    assert call.outcome == stalled.outcome == (0, "")


def test_the_longest_stalled_backup_is_cancelled_to_make_room(
    loop: asyncio.AbstractEventLoop, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(f"{MODULE}.STALLED_SECONDS", 0)
    backups, call = (
        Backups(directory, NO_RAFT_LOG, loop, Log(), open_gate(), lambda: None),
        Caller(loop),
    )
    older, newer = stall(backups, loop, 1) + stall(backups, loop, 1)
    monkeypatch.setattr(f"{MODULE}.FILES_MAX", 2)

    backups.start(call, HEADER, "")
    until(loop, lambda: call.closed)

    assert (older.outcome, newer.outcome) == ((Code.ABORTED, STALLED), None)
    assert call.outcome == (0, "")
    newer.hang_up()


def test_a_backup_ends_when_the_member_needs_its_space(
    loop: asyncio.AbstractEventLoop, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    backups, files = (
        Backups(directory, NO_RAFT_LOG, loop, Log(), open_gate(), lambda: None),
        set(os.listdir("/proc/self/fd")),
    )
    (call,) = stall(backups, loop, 1)

    monkeypatch.setattr(Headroom, "is_exhausted", lambda self: True)

    until(loop, lambda: set(os.listdir("/proc/self/fd")) <= files)
    assert call.outcome[1].endswith(EXHAUSTED)


def test_an_abandoned_backup_frees_its_file(
    loop: asyncio.AbstractEventLoop, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    backups, files = (
        Backups(directory, NO_RAFT_LOG, loop, Log(), open_gate(), lambda: None),
        set(os.listdir("/proc/self/fd")),
    )
    (call,) = stall(backups, loop, 1)

    monkeypatch.setattr(f"{MODULE}.ABANDONED_SECONDS", 0)

    until(loop, lambda: set(os.listdir("/proc/self/fd")) <= files)
    assert (call.outcome, len(backups)) == ((Code.ABORTED, STALLED), 0)


def test_nothing_is_sent_to_a_client_that_lost_access_meanwhile(
    loop: asyncio.AbstractEventLoop, directory: Path
) -> None:
    backups, call = (
        Backups(directory, NO_RAFT_LOG, loop, Log(), open_gate(), lambda: None),
        Caller(loop),
    )

    def refuse() -> None:
        raise EtcdError(USER_EMPTY)

    backups.start(call, HEADER, "", refuse)
    until(loop, lambda: call.closed)

    assert (call.outcome, call.sent, len(backups)) == (USER_EMPTY, [], 0)


def test_a_failure_is_reported_in_one_line(loop: asyncio.AbstractEventLoop, tmp_path: Path) -> None:
    log, call = Log(), Caller(loop)
    backups = Backups(
        tmp_path, NO_RAFT_LOG, loop, log, open_gate(), lambda: None
    )  # there is no database

    backups.start(call, HEADER, "")
    until(loop, lambda: call.closed)

    code, text = call.outcome
    assert code == Code.INTERNAL
    assert text.startswith("trouped: no snapshot could be made: ")
    assert "CURRENT does not exist" in text
    assert log.lines[-1] == "failed to make a snapshot for a client"


@pytest.mark.parametrize("step", ["create", "write"])
def test_an_io_error_in_the_spill_file_is_fatal(loop, directory, monkeypatch, step) -> None:
    def broken(**_: object) -> IO[bytes]:
        if step == "create":
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return Path("/proc/self/mem").open("r+b", buffering=0)  # its start fails with EIO

    monkeypatch.setattr("tempfile.TemporaryFile", broken)
    call, failures = Caller(loop), []
    call.writable = False
    loop.set_exception_handler(lambda _, context: failures.append(context["exception"]))
    backups = Backups(directory, NO_RAFT_LOG, loop, Log(), open_gate(), lambda: None)

    loop.call_soon(backups.start, call, HEADER, "")
    until(loop, lambda: bool(failures))

    assert is_fatal(failures[0])
    assert "input/output error" in str(failures[0]).lower()


def test_a_failed_read_before_a_backup_ends_its_call() -> None:
    ends: list[Any] = []
    call: Any = SimpleNamespace(
        fail=ends.append, finish=lambda *end: ends.append(end), abort=lambda: ends.append("aborted")
    )

    BackupRead(call).fail(USER_EMPTY)
    BackupRead(call).fail(NO_LEADER)
    BackupRead(call).abort()

    remedy = Code.FAILED_PRECONDITION, f"{NO_LEADER.text}: {NOT_CURRENT}"
    assert ends == [USER_EMPTY, remedy, "aborted"]
