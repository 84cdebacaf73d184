"""Serves the Snapshot RPC: a child process produces a backup, and the gateway streams it.

The backup arrives through a pipe. For a slow client, the child writes the rest to a spill file and
exits (storage/bolt/save.py). That file has no name, so nothing is left behind when a process dies.
The gateway sends one blob per iteration of its event loop, and serves its other clients in between.

If there are too many backups, the one whose client has been stalled longest is ended to make room.
A backup also ends if the member needs its disk space for writes (storage/bolt/headroom.py).
"""

import asyncio
import os
import subprocess
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import IO, Final

from trouped.actors.gateway.egress_gate import EgressGate
from trouped.actors.runtime.helper_process import failure_reason, start_helper
from trouped.base.records import frozen
from trouped.environment import env
from trouped.etcdpb.rpc_pb2 import SnapshotResponse
from trouped.kv.errors import Code, EtcdError, Status
from trouped.net.containment import guarded
from trouped.net.grpc.connection import Call
from trouped.policy.egress import Outlet
from trouped.storage.bolt.headroom import EXHAUSTED, POLL_SECONDS, Headroom
from trouped.storage.bolt.pages import SHA_BYTES
from trouped.storage.db.database import DatabaseError
from trouped.storage.fs.failures import raise_if_io_error
from trouped.storage.fs.gradual_removal import free_gradually
from trouped.transport.local.log import Logger

PROGRAM: Final = "trouped.storage.bolt.save"
WRITERS_MAX: Final = 4
"""The most child processes at once. Each keeps a read transaction open."""
FILES_MAX: Final = 16
"""The most backups at once. Each may take as much disk space as the database."""
STALLED_SECONDS: Final = 5.0
"""A client that has read nothing for this long loses its backup if another needs the room."""
ABANDONED_SECONDS: Final = 600.0
"""A client that has read nothing for this long loses its backup in any case."""
STALLED: Final = "trouped: the snapshot was cancelled because the client stopped reading it"
NOT_CURRENT: Final = (
    "this member cannot confirm that it has all writes; use another member or, if the quorum is "
    "lost, `troupectl snapshot save --allow-stale`"
)
BLOB_BYTES: Final = 255 << 10
_PREAMBLE_BYTES: Final = 16  # storage/bolt/dump.py
_REASON_BYTES: Final = 4096


@frozen
class _Order:
    """A client's request for a backup."""

    call: Call
    header: Callable[[int], bytes]
    version: str
    authorize: Callable[[], None]
    gate: EgressGate


class BackupRead:
    """Stands in for a Snapshot call during its linearizable read, to add a remedy to the error."""

    def __init__(self, call: Call) -> None:
        self._call = call
        self.abort = call.abort

    @property
    def closed(self) -> bool:
        """Whether the call has ended."""
        return self._call.closed

    def fail(self, status: Status) -> None:
        """End the call. etcdctl would retry an UNAVAILABLE error forever, and never show it."""
        if status.code is Code.UNAVAILABLE:
            self._call.finish(Code.FAILED_PRECONDITION, f"{status.text}: {NOT_CURRENT}")
        else:
            self._call.fail(status)


class Backups:
    """The running and queued backups of one gateway."""

    def __init__(
        self,
        directory: Path,
        raft_log: Path,
        loop: asyncio.AbstractEventLoop,
        log: Logger,
        gate: EgressGate,
        on_large: Callable[[], None],
    ) -> None:
        self._directory = directory
        self._raft_log = raft_log
        self._loop = loop
        self._log = log
        self._running: dict[_Backup, None] = {}
        self._freeing: list[_Backup] = []  # ended, but their files still take space
        self._waiting: deque[_Order] = deque()
        self._is_polling = False
        self._gate = gate
        self._on_large = on_large  # called before large buffers are used

    def __len__(self) -> int:
        return len(self._running) + len(self._waiting)

    def start(
        self,
        call: Call,
        header: Callable[[int], bytes],
        version: str,
        authorize: Callable[[], None] = lambda: None,
    ) -> None:
        """Stream a backup as SnapshotResponses, or queue the call until there is room.

        Each has `header(revision)` for the backup's revision. `authorize()` is called once the
        content is fixed. If it raises EtcdError, nothing is sent.
        """
        self._waiting.append(_Order(call, header, version, authorize, self._gate))
        self._begin_waiting()

    def _begin_waiting(self) -> None:
        self._freeing = [backup for backup in self._freeing if not backup.is_freed]
        while self._waiting:
            writers = [backup for backup in self._running if backup.is_writing]
            if self._waiting[0].call.closed:
                self._waiting.popleft()
            elif len(writers) >= WRITERS_MAX:
                self._end_longest_stalled(writers, STALLED_SECONDS)
                break
            elif len(self._running) + len(self._freeing) >= FILES_MAX:
                if not self._freeing:
                    self._end_longest_stalled(self._running, STALLED_SECONDS)
                break
            else:
                self._begin(self._waiting.popleft())
        if len(self) and not self._is_polling:
            self._is_polling = True
            self._loop.call_later(POLL_SECONDS, self._poll)

    def _poll(self) -> None:
        self._is_polling = False
        self._on_large()
        self._end_longest_stalled(self._running, ABANDONED_SECONDS)
        for backup in list(self._running):
            backup.check_space()
        self._begin_waiting()

    def _begin(self, order: _Order) -> None:
        """Start a backup, or fail its call."""
        try:
            backup = _Backup(order, self._directory, self._raft_log, self._loop, self._ended)
        except (OSError, DatabaseError) as error:
            self._ended(None, order.call, _describe(error))
            return
        self._running[backup] = None
        self._log.info("sending database snapshot to client", client=order.call.peer)

    def _end_longest_stalled(self, backups: Iterable[_Backup], seconds: float) -> None:
        """End the backup whose client has read nothing for longest, if for at least `seconds`."""
        backup = min(backups, key=lambda each: each.stalled_since, default=None)
        if backup is not None and backup.stalled_since + seconds <= env.monotonic():
            self._log.warning(
                "cancelled a snapshot whose client stopped reading", client=backup.call.peer
            )
            backup.call.finish(Code.ABORTED, STALLED)
            backup.abort()

    def _ended(self, backup: _Backup | None, call: Call, reason: str) -> None:
        if backup is not None:
            self._running.pop(backup, None)
            self._freeing.append(backup)
            self._loop.call_soon(self._begin_waiting)
        if not reason:
            assert backup is not None
            call.finish(Code.OK)
            self._log.info(
                "successfully sent database snapshot to client",
                client=call.peer,
                total_bytes=backup.size,
                took=f"{env.monotonic() - backup.began:.6f}s",
            )
        elif not call.closed:
            call.finish(Code.INTERNAL, f"trouped: no snapshot could be made: {reason}")
            self._log.warning("failed to make a snapshot for a client", error=reason)


def _describe(error: OSError | DatabaseError) -> str:
    raise_if_io_error(error)
    if isinstance(error, OSError):
        return f"the data directory: {(error.strerror or '').lower()}"
    return str(error)


class _Backup:
    """One running backup. `size` is its size in bytes, once the child has announced that."""

    def __init__(
        self,
        order: _Order,
        directory: Path,
        raft_log: Path,
        loop: asyncio.AbstractEventLoop,
        ended: Callable[[_Backup | None, Call, str], None],
    ) -> None:
        """Start the child process. Raises OSError and DatabaseError."""
        from tempfile import TemporaryFile  # imported late: most gateways never make a backup

        self.began = env.monotonic()
        self.size = self._revision = 0
        self.stalled_since = inf
        self.is_freed = False
        self.call = order.call
        self._order = order
        self._loop = loop
        self._ended = ended
        self._sent = 0
        self._blob = b""  # the part of the next blob that has been read
        self._reason = b""
        self._headroom = Headroom(directory, raft_log)
        self._file: IO[bytes] = TemporaryFile(dir=directory, prefix="snapshot.")  # noqa: SIM115
        try:
            self._process = start_helper(
                PROGRAM, directory, raft_log, os.getpid(), stdin=self._file, stderr=subprocess.PIPE
            )
        except OSError:
            self._file.close()
            raise
        assert self._process.stderr is not None
        assert self._process.stdout is not None
        self._errors, self._pipe = self._process.stderr, self._process.stdout
        os.set_blocking(self._pipe.fileno(), False)
        self._resume()
        loop.add_reader(self._errors.fileno(), self._read_stderr)
        self.call.on_close = self.abort

    @property
    def is_writing(self) -> bool:
        """Whether the child is still running."""
        return not self._errors.closed

    def check_space(self) -> None:
        """End the backup if it holds disk space that the member needs."""
        try:
            holds_space = self.is_writing or os.fstat(self._file.fileno()).st_size
            if holds_space and self._headroom.is_exhausted():
                self._end(EXHAUSTED)
        except (OSError, DatabaseError) as error:
            self._end(_describe(error))

    def _read_stderr(self) -> None:
        """Collect the child's stderr. End of file means that the child is exiting."""
        output = os.read(self._errors.fileno(), _REASON_BYTES)
        self._reason = (self._reason + output)[-_REASON_BYTES:]
        if output:
            return
        self._close_stderr()
        if self._process.wait():  # returns almost at once
            self._end(failure_reason(self._process, self._reason))
        else:
            os.lseek(self._file.fileno(), 0, os.SEEK_SET)

    def _resume(self) -> None:
        """Send while the pipe is readable. It stays so at its end, when the spill file is sent."""
        self.call.on_drain, self.stalled_since = None, inf
        self._loop.add_reader(self._pipe.fileno(), guarded(self.call, self._send))

    def _send(self) -> None:
        """Send the next blob if it is complete, or pause if the client is not reading."""
        if not self.size:
            self._read_preamble()
            return
        if not self.call.has_room(BLOB_BYTES):
            self._loop.remove_reader(self._pipe.fileno())
            self.call.on_drain, self.stalled_since = self._resume, env.monotonic()
            return
        if not self._order.gate.allows(Outlet.BACKUP):
            self._loop.remove_reader(self._pipe.fileno())
            self._order.gate.stops(self.call, self._after_verdict)
            return
        left = self.size - SHA_BYTES - self._sent
        if blob := self._read(min(BLOB_BYTES, left) or SHA_BYTES):
            self._sent += len(blob)
            response = SnapshotResponse(
                remaining_bytes=max(0, left - len(blob)), blob=blob, version=self._order.version
            )
            self.call.send(self._order.header(self._revision) + response.SerializeToString())
            if self._sent == self.size:
                self._end("")

    def _after_verdict(self) -> None:
        if not self.call.closed:
            self._resume()
        elif not self._pipe.closed:
            self.abort()

    def _read_preamble(self) -> None:
        if preamble := self._read(_PREAMBLE_BYTES):
            self.size, self._revision = int.from_bytes(preamble[:8]), int.from_bytes(preamble[8:])
            try:
                self._order.authorize()
            except EtcdError as error:
                self.call.fail(error.status)
                self.abort()

    def _read(self, size: int) -> bytes:
        """Return the child's next `size` bytes, or none if they have not all arrived."""
        missing = size - len(self._blob)
        with suppress(BlockingIOError):
            data = os.read(self._pipe.fileno(), missing)
            if not data and not self.is_writing:
                data = os.read(self._file.fileno(), missing)
                assert data, "the backup is shorter than announced"
            self._blob += data
        if len(self._blob) < size:
            return b""
        blob, self._blob = self._blob, b""
        return blob

    def abort(self) -> None:
        """Abort the backup, because its call has ended."""
        self._end("the call has ended")

    def _close_stderr(self) -> None:
        self._loop.remove_reader(self._errors.fileno())
        self._errors.close()

    def _end(self, reason: str) -> None:
        if self._pipe.closed:
            return
        if self.is_writing:
            self._process.kill()
            self._close_stderr()
        self._loop.remove_reader(self._pipe.fileno())
        self._pipe.close()
        self.call.on_close = self.call.on_drain = None
        self._ended(self, self.call, reason)
        env.start_thread("backup-close", self._clean_up)

    def _clean_up(self) -> None:
        """Reap the child and free the file. Both can be slow, so this runs on a thread."""
        try:
            with self._file:
                self._process.wait()
                free_gradually(self._file.fileno(), until=self._headroom.is_exhausted)
        finally:
            self.is_freed = True
