"""Runs the work of the actors' helper programs in simulated processes, behind real pipes."""

import json
import os
import signal
from base64 import b32encode
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from subprocess import PIPE
from typing import IO, Any

import msgpack

from trouped.actors.simulated.scheduler import Killed, Scheduler
from trouped.environment import env

_READ_BYTES = 1 << 16


class Helper:
    """Stands in for the `Popen` of a helper program. It ends with the process that started it."""

    def __init__(
        self, scheduler: Scheduler, module: str, arguments: Sequence[Any], stdin: int | IO[bytes]
    ) -> None:
        self._scheduler = scheduler
        self.returncode: int | None = None
        if stdin == PIPE:
            self._input, self.stdin = _pipe()
        else:
            descriptor = stdin if isinstance(stdin, int) else stdin.fileno()
            self._input = os.fdopen(os.dup(descriptor), "r+b", buffering=0)
        self.stdout, self._output = _pipe()
        self.stderr, self._errors = _pipe()
        programs: dict[str, Any] = {
            "trouped.actors.gateway.admin.password_hasher": self._hash_passwords,
            "trouped.storage.archive.snapshot_program": self._archive_snapshot,
            "trouped.storage.bolt.save": self._save_backup,
            "trouped.storage.usage.program": self._measure_usage,
        }
        parent = scheduler.thread.process
        main = partial(programs[module], *arguments)
        self._process = scheduler.spawn(f"{parent.name}/helper", parent.machine, main)
        (self._thread,) = self._process.threads
        self._process.at_exit[self] = self._exited
        parent.at_exit[self] = self.kill

    def poll(self) -> int | None:
        """Return the exit code, or None while the program runs."""
        return self.returncode

    def wait(self) -> int | None:
        """Wait for the exit code."""
        self._thread.join()
        return self.returncode

    def communicate(self, timeout: float | None = None) -> tuple[bytes, bytes]:
        """Wait for the exit, and return the output and the errors."""
        self.wait()
        with self.stdout, self.stderr:
            return self.stdout.read(), self.stderr.read()

    def kill(self) -> None:
        """End the program."""
        self._scheduler.kill(self._process)

    terminate = kill

    def _exited(self) -> None:
        error = self._process.error
        self.returncode = -signal.SIGKILL if isinstance(error, Killed) else int(error is not None)
        if self.returncode == 1 and not self.stderr.closed:
            self._errors.write(f"{type(error).__name__}: {error}\n".encode())
        for file in (self._input, self._output, self._errors):
            file.close()

    def _read(self, size: int = _READ_BYTES) -> bytes:
        self._scheduler.suspend(descriptor=self._input.fileno())
        return self._input.read(size)

    # Each program imports its code late, as a real one does, so that a short test starts quickly.

    def _hash_passwords(self) -> None:
        from trouped.actors.gateway.admin.password_hasher import FRAME, run_job

        def new_salt(cost: int, prefix: bytes) -> bytes:
            return b"$%s$%02d$%s." % (prefix, cost, b32encode(env.random_bytes(16))[:21])

        while head := self._read(FRAME.size):
            answer = run_job(self._read(*FRAME.unpack(head)), new_salt)
            self._output.write(FRAME.pack(len(answer)) + answer)

    def _archive_snapshot(self, url: str, database: Path, log: str, _: int, job: str) -> None:
        from trouped.storage.archive.clock import Clock
        from trouped.storage.archive.snapshot_program import Job, SnapshotProgram
        from trouped.storage.archive.urls import open_bucket

        def await_confirmation(index: int) -> None:
            self._input.write(b"%d" % index)
            if not self._read():
                raise SystemExit("the archiver has exited")

        def abort(reason: str) -> None:
            raise SystemExit(reason)

        places = open_bucket(url), database, Path(log), os.getppid()
        program = SnapshotProgram(
            *places, Job(*json.loads(job)), Clock(), await_confirmation, abort
        )
        program.run(lambda snapshot: self._output.write(snapshot.name.encode()))

    def _save_backup(self, database: Path, log: Path, _: int) -> None:
        from trouped.storage.bolt.dump import exporting
        from trouped.storage.bolt.headroom import Headroom
        from trouped.storage.bolt.save import spill

        with exporting(database) as export:
            self._output.write(export.preamble)
            spill(export.chunks, self._input, Headroom(database, log), os.getppid())

    def _measure_usage(self, database: Path) -> None:
        from trouped.storage.usage.database import database_usage
        from trouped.storage.usage.prefixes import Query

        report = database_usage(database, Query(*msgpack.unpackb(self._read())), lambda _: None)
        self._output.write(json.dumps({"usage": report}).encode() + b"\n")


def _pipe() -> tuple[IO[bytes], IO[bytes]]:
    reading, writing = os.pipe()
    return os.fdopen(reading, "rb", buffering=0), os.fdopen(writing, "wb", buffering=0)
