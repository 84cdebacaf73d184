"""Serves the Snapshot RPC: a child process writes a backup file, and the gateway streams it.

The file is created without a name in the database's directory, so nothing is left behind when a
process dies. Streaming starts only when the file is complete, so a slow client cannot keep the
child's database transaction open. The gateway sends one short burst per iteration of its event
loop, and serves its other clients in between.

A complete file holds only disk space, so it does not keep other backups from starting. If there are
too many files, or too little space for another, the backup whose client has been stalled longest
is ended to make room.
"""

from __future__ import annotations

import asyncio
import os
import subprocess
import threading
import time
from collections import deque
from collections.abc import Callable
from math import inf
from pathlib import Path
from typing import IO, Final

from trouped.actors.runtime.helper_process import failure_reason, start_helper
from trouped.base.records import frozen
from trouped.etcdpb.rpc_pb2 import SnapshotResponse
from trouped.kv.errors import REQUEST_TOO_MANY_REQUESTS, Code, EtcdError
from trouped.net.containment import guarded
from trouped.net.grpc.connection import Call
from trouped.storage.bolt.pages import SHA_BYTES
from trouped.storage.fs.gradual_removal import free_gradually
from trouped.storage.maintenance.snapshot import SPARE_BYTES
from trouped.transport.local.log import Logger

PROGRAM: Final = "trouped.storage.bolt.save"
WRITERS_MAX: Final = 4
"""The most child processes at once. Each keeps a read transaction open."""
FILES_MAX: Final = 16
"""The most backups at once. Each takes as much disk space as the database."""
FREE_FACTOR: Final = 2
"""A backup starts only if the disk has this many times as much free space as the others take."""
STALLED_SECONDS: Final = 5.0
"""A client that has read nothing for this long loses its backup if another needs the room."""
ABANDONED_SECONDS: Final = 600.0
"""A client that has read nothing for this long loses its backup in any case."""
POLL_SECONDS: Final = 0.25
STALLED: Final = "trouped: the snapshot was cancelled because the client stopped reading it"
WAITING_MAX: Final = 1000
BLOB_BYTES: Final = 32 << 10
BLOBS_PER_BURST: Final = 4
_REASON_BYTES: Final = 4096


@frozen
class _Order:
    """A client's request for a backup."""

    call: Call
    version: str
    authorize: Callable[[], None]


class Backups:
    """The running and queued backups of one gateway."""

    def __init__(self, directory: Path, loop: asyncio.AbstractEventLoop, log: Logger) -> None:
        self._directory = directory
        self._loop = loop
        self._log = log
        self._running: set[_Backup] = set()
        self._freeing: list[_Backup] = []  # ended, but their files still take space
        self._waiting: deque[_Order] = deque()
        self._is_polling = False

    def __len__(self) -> int:
        return len(self._running) + len(self._waiting)

    def start(self, call: Call, version: str, authorize: Callable[[], None] = lambda: None) -> None:
        """Stream a backup as SnapshotResponses, or queue the call until there is room.

        `authorize()` is called once the file is complete. If it raises EtcdError, nothing is sent.
        """
        if len(self._waiting) >= WAITING_MAX:
            self._waiting = deque(each for each in self._waiting if not each.call.closed)
        if len(self._waiting) >= WAITING_MAX:
            call.fail(REQUEST_TOO_MANY_REQUESTS)
            return
        self._waiting.append(_Order(call, version, authorize))
        self._begin_waiting()

    def _begin_waiting(self) -> None:
        self._freeing = [backup for backup in self._freeing if not backup.is_freed]
        while self._waiting and sum(not each.size for each in self._running) < WRITERS_MAX:
            order = self._waiting.popleft()
            if not order.call.closed and not self._begin(order):
                self._waiting.appendleft(order)
                if not self._freeing:
                    self._end_longest_stalled(STALLED_SECONDS)
                break
        if len(self) and not self._is_polling:
            self._is_polling = True
            self._loop.call_later(POLL_SECONDS, self._poll)

    def _poll(self) -> None:
        self._is_polling = False
        self._end_longest_stalled(ABANDONED_SECONDS)
        self._begin_waiting()

    def _begin(self, order: _Order) -> bool:
        """Start a backup or fail its call. Return False, and do neither, if there is no room."""
        try:
            if not self._has_room():
                return False
            backup = _Backup(order, self._directory, self._loop, self._ended)
        except OSError as error:
            self._ended(None, order.call, f"the data directory: {(error.strerror or '').lower()}")
            return True
        self._running.add(backup)
        self._log.info("sending database snapshot to client", client=order.call.peer)
        return True

    def _has_room(self) -> bool:
        """Return whether another file may be written. Raises OSError."""
        sizes = [backup.size for backup in (*self._running, *self._freeing)]
        if len(sizes) >= FILES_MAX:
            return False
        expected = max(sizes, default=0)  # of each file that is still being written
        taken = sum(size or expected for size in sizes)
        disk = os.statvfs(self._directory)
        return not taken or disk.f_bavail * disk.f_frsize >= FREE_FACTOR * taken + SPARE_BYTES

    def _end_longest_stalled(self, seconds: float) -> None:
        """End the backup whose client has read nothing for longest, if for at least `seconds`."""
        backup = min(self._running, key=lambda each: each.stalled_since, default=None)
        if backup is not None and backup.stalled_since + seconds <= time.monotonic():
            self._log.warning(
                "cancelled a snapshot whose client stopped reading", client=backup.call.peer
            )
            backup.call.finish(Code.ABORTED, STALLED)
            backup.abort()

    def _ended(self, backup: _Backup | None, call: Call, reason: str) -> None:
        if backup is not None:
            self._running.discard(backup)
            self._freeing.append(backup)
            self._loop.call_soon(self._begin_waiting)
        if not reason:
            assert backup is not None
            call.finish()
            self._log.info(
                "successfully sent database snapshot to client",
                client=call.peer,
                total_bytes=backup.size,
                took=f"{time.monotonic() - backup.began:.6f}s",
            )
        elif not call.closed:
            call.finish(Code.INTERNAL, f"trouped: no snapshot could be made: {reason}")
            self._log.warning("failed to make a snapshot for a client", error=reason)


class _Backup:
    """One running backup. `size` is the file's size in bytes, once the file is complete."""

    def __init__(
        self,
        order: _Order,
        directory: Path,
        loop: asyncio.AbstractEventLoop,
        ended: Callable[[_Backup | None, Call, str], None],
    ) -> None:
        """Start the child process that writes the file. Raises OSError."""
        from tempfile import TemporaryFile  # imported late: most gateways never make a backup

        self.began = time.monotonic()
        self.size = 0
        self.stalled_since = inf
        self.is_freed = False
        self.call = order.call
        self._order = order
        self._loop = loop
        self._ended = ended
        self._sent = 0
        self._reason = b""
        self._file: IO[bytes] = TemporaryFile(dir=directory, prefix="snapshot.")  # noqa: SIM115
        try:
            self._process = start_helper(
                PROGRAM, directory, os.getpid(), stdout=self._file, stderr=subprocess.PIPE
            )
        except OSError:
            self._file.close()
            raise
        assert self._process.stderr is not None
        self._errors = self._process.stderr
        loop.add_reader(self._errors.fileno(), self._read_stderr)
        self.call.on_close = self.abort

    def _read_stderr(self) -> None:
        """Collect the child's stderr. End of file means that the child is exiting."""
        output = os.read(self._errors.fileno(), _REASON_BYTES)
        self._reason = (self._reason + output)[-_REASON_BYTES:]
        if output:
            return
        self._close_stderr()
        if self._process.wait():  # returns almost at once
            self._end(failure_reason(self._process, self._reason))
            return
        self.size = os.fstat(self._file.fileno()).st_size
        try:
            self._order.authorize()
        except EtcdError as error:
            self.call.fail(error.status)
            self.abort()
        else:
            self._send()

    def _send(self) -> None:
        """Send the next few chunks of the backup, or wait if the client is not reading."""
        if self.call.closed:
            return
        self.stalled_since = inf
        last = self.size - SHA_BYTES
        for _ in range(BLOBS_PER_BURST):
            if not self.call.writable:
                self.call.on_drain, self.stalled_since = self._send, time.monotonic()
                return
            end = last if self._sent < last else self.size
            blob = os.pread(self._file.fileno(), min(BLOB_BYTES, end - self._sent), self._sent)
            self._sent += len(blob)
            left = max(0, last - self._sent)
            response = SnapshotResponse(
                remaining_bytes=left, blob=blob, version=self._order.version
            )
            self.call.send(response.SerializeToString())
            if self._sent == self.size:
                self._end("")
                return
        self._loop.call_soon(guarded(self.call, self._send))

    def abort(self) -> None:
        """Abort the backup, because its call has ended."""
        if self._process.returncode is None:
            self._process.kill()
            self._close_stderr()
        self._end("the call has ended")

    def _close_stderr(self) -> None:
        self._loop.remove_reader(self._errors.fileno())
        self._errors.close()

    def _end(self, reason: str) -> None:
        self.call.on_close = self.call.on_drain = None
        self._ended(self, self.call, reason)
        threading.Thread(target=self._clean_up, name="backup-close", daemon=True).start()

    def _clean_up(self) -> None:
        """Reap the child and free the file. Both can be slow, so this runs on a thread."""
        try:
            with self._file:
                self._process.wait()
                free_gradually(self._file.fileno())
        finally:
            self.is_freed = True
