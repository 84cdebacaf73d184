"""Serves the Snapshot RPC: a child process writes a backup file, and the gateway streams it.

The file is created without a name in the database's directory, so nothing is left behind when a
process dies. Streaming starts only when the file is complete, so a slow client cannot keep the
child's database transaction open. When the CPUs are busy, the gateway pauses between bursts of
sending, to leave most of its event loop's time to other clients.
"""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import IO, Final

from trouped.actors.gateway.admin.cpu_pressure import CpuWait
from trouped.etcdpb.rpc_pb2 import SnapshotResponse
from trouped.kv.errors import REQUEST_TOO_MANY_REQUESTS, Code
from trouped.net.containment import guarded
from trouped.net.grpc.connection import Call
from trouped.storage.bolt.pages import SHA_BYTES
from trouped.storage.fs.gradual_removal import free_gradually
from trouped.transport.local.log import Logger

PROGRAM: Final = "trouped.storage.bolt.save"
BACKUPS_MAX: Final = 4
"""The most backups at once. Each takes as much disk space as the database."""
WAITING_MAX: Final = 1000
BLOB_BYTES: Final = 32 << 10
BLOBS_PER_BURST: Final = 4
PAUSE_FACTOR: Final = 6
"""On busy CPUs, each burst of sending is followed by a pause this many times as long."""
_REASON_BYTES: Final = 4096


class Backups:
    """The running and queued backups of one gateway."""

    def __init__(
        self, directory: Path, loop: asyncio.AbstractEventLoop, log: Logger, cpu: CpuWait
    ) -> None:
        """`cpu` measures how long the event loop's thread waits for a CPU."""
        self._directory = directory
        self._loop = loop
        self._log = log
        self._cpu = cpu
        self._running: set[_Backup] = set()
        self._waiting: deque[tuple[Call, str]] = deque()

    def __len__(self) -> int:
        return len(self._running) + len(self._waiting)

    def start(self, call: Call, version: str) -> None:
        """Stream a backup as SnapshotResponses, or queue the call if too many are running."""
        if len(self._waiting) >= WAITING_MAX:
            self._waiting = deque(each for each in self._waiting if not each[0].closed)
        if len(self._waiting) >= WAITING_MAX:
            call.fail(REQUEST_TOO_MANY_REQUESTS)
            return
        self._waiting.append((call, version))
        self._begin_waiting()

    def _begin_waiting(self) -> None:
        while self._waiting and len(self._running) < BACKUPS_MAX:
            call, version = self._waiting.popleft()
            if not call.closed:
                self._begin(call, version)

    def _begin(self, call: Call, version: str) -> None:
        try:
            backup = _Backup(call, version, self._directory, self._loop, self._cpu, self._ended)
        except OSError as error:
            self._ended(None, call, f"the data directory: {(error.strerror or '').lower()}")
            return
        self._running.add(backup)
        self._log.info("sending database snapshot to client", client=call.peer)

    def _ended(self, backup: _Backup | None, call: Call, reason: str) -> None:
        if backup is not None:
            self._running.discard(backup)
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
        call: Call,
        version: str,
        directory: Path,
        loop: asyncio.AbstractEventLoop,
        cpu: CpuWait,
        ended: Callable[[_Backup | None, Call, str], None],
    ) -> None:
        """Start the child process that writes the file. Raises OSError."""
        from tempfile import TemporaryFile  # imported late: most gateways never make a backup

        self.began = time.monotonic()
        self.size = 0
        self._call = call
        self._version = version
        self._loop = loop
        self._cpu = cpu
        self._ended = ended
        self._sent = 0
        self._reason = b""
        self._file: IO[bytes] = TemporaryFile(dir=directory, prefix="snapshot.")  # noqa: SIM115
        command = [sys.executable, "-P", "-m", PROGRAM, os.fspath(directory), str(os.getpid())]
        try:
            # Start the child in its own process session. Linux may divide CPU time by session
            # (autogroup), and niceness counts only within one. In the actors' session the child
            # would use up their share, which doubles the latency of puts.
            self._process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=self._file,
                stderr=subprocess.PIPE,
                start_new_session=True,
            )
        except OSError:
            self._file.close()
            raise
        assert self._process.stderr is not None
        self._errors = self._process.stderr
        loop.add_reader(self._errors.fileno(), self._read_stderr)
        call.on_close = self._abort

    def _read_stderr(self) -> None:
        """Collect the child's stderr. End of file means that the child is exiting."""
        output = os.read(self._errors.fileno(), _REASON_BYTES)
        self._reason = (self._reason + output)[-_REASON_BYTES:]
        if output:
            return
        self._close_stderr()
        if self._process.wait():  # returns almost at once
            lines = self._reason.decode(errors="replace").split("\n")
            self._end(next((line for line in reversed(lines) if line), "its process was killed"))
            return
        self.size = os.fstat(self._file.fileno()).st_size
        self._send()

    def _send(self) -> None:
        """Send the next few chunks of the backup, or wait if the client is not reading."""
        if self._call.closed:
            return
        begun = time.monotonic()
        last = self.size - SHA_BYTES
        for _ in range(BLOBS_PER_BURST):
            if not self._call.writable:
                self._call.on_drain = self._send
                return
            end = last if self._sent < last else self.size
            blob = os.pread(self._file.fileno(), min(BLOB_BYTES, end - self._sent), self._sent)
            self._sent += len(blob)
            left = max(0, last - self._sent)
            response = SnapshotResponse(remaining_bytes=left, blob=blob, version=self._version)
            self._call.send(response.SerializeToString())
            if self._sent == self.size:
                self._end("")
                return
        now = time.monotonic()
        self._cpu.poll(now)
        pause = PAUSE_FACTOR * (now - begun) if self._cpu.is_busy else 0
        self._loop.call_later(pause, guarded(self._call, self._send))

    def _abort(self) -> None:
        """Abort the backup, because the client has disconnected."""
        if self._process.returncode is None:
            self._process.kill()
            self._close_stderr()
        self._end("the client disconnected")

    def _close_stderr(self) -> None:
        self._loop.remove_reader(self._errors.fileno())
        self._errors.close()

    def _end(self, reason: str) -> None:
        self._call.on_close = self._call.on_drain = None
        self._ended(self, self._call, reason)
        threading.Thread(target=self._clean_up, name="backup-close", daemon=True).start()

    def _clean_up(self) -> None:
        """Reap the child and free the file. Both can be slow, so this runs on a thread."""
        self._process.wait()
        free_gradually(self._file.fileno())
        self._file.close()
