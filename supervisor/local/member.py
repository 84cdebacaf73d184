"""Runs a member as a child process, finds its actors, and kills it.

The member listens only on loopback and keeps its files in one directory. Signals go only to the
member's own process tree.
"""

import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from functools import partial
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Final, Self

from trouped.base.image import TEMPORARY_DATA
from trouped.observe.member_view import MemberView, ObserveError
from trouped.storage.fs.presence import is_file, path_exists
from trouped.supervisor.config.repeats import without_overridden
from trouped.supervisor.isolate.running import Running
from trouped.supervisor.local.ports import free_port
from trouped.supervisor.local.processes import alive, process_tree, signal_all, title
from trouped.supervisor.spawn.child import die_with
from trouped.transport.local.run_directory import RunDirectoryError, find_run_directory

READY_SECONDS: Final = 180.0
ENDED_SECONDS: Final = 30.0  # generous, for busy machines
PROBE_SECONDS: Final = 1.0
STARTS_MAX: Final = 5  # another process may take a port between our probe and the start
CLASH: Final = "address already in use"
_TITLE = re.compile(r"^trouped: (\S+)")


class MemberError(Exception):
    """A member did not start, or did not stop."""


def installed_binary() -> str:
    """Return the path of the `trouped` program that was installed with this code."""
    running = Path(sys.argv[0])
    if running.name in ("trouped", "troupectl") and is_file(running.with_name("trouped")):
        return str(running.with_name("trouped").absolute())  # such as after `pip install --user`
    return str(Path(sys.executable).with_name("trouped"))


class LocalMember(Running):
    """A trouped or etcd member that runs as a subprocess.

    As a context manager, it starts the member on entry and kills it on exit. The data directory and
    the log file are in `folder`. `binary` is the program to run (default: trouped). `flags` are
    appended to the default flags.
    """

    def __init__(
        self,
        folder: Path,
        binary: str | None = None,
        flags: Sequence[str] = (),
        name: str = "m1",
        environ: dict[str, str] | None = None,
    ) -> None:
        self.name = name
        self.binary = binary or installed_binary()
        self.is_trouped = Path(self.binary).name == "trouped"
        self.flags = list(flags)
        self.folder = folder
        self.data_dir = folder / f"{name}.etcd"
        self.log_path = folder / f"{name}.log"
        self.client_port = self.peer_port = 0
        self.process: subprocess.Popen[bytes] | None = None
        self.dies_with_parent = False
        """Whether the kernel kills the member when the thread that spawned it exits."""
        self.environ = environ or {}
        folder.mkdir(parents=True, exist_ok=True)

    @property
    def endpoint(self) -> str:
        """The host:port at which clients reach this member."""
        return f"127.0.0.1:{self.client_port}"

    @property
    def url(self) -> str:
        """The client URL."""
        return f"http://{self.endpoint}"

    @property
    def pid(self) -> int:
        """The pid of the member's main process. Raises MemberError if it is not running."""
        if self.process is None:
            raise MemberError(f"{self.name} is not running")
        return self.process.pid

    @property
    def view(self) -> MemberView:
        """The MemberView through which troupectl inspects this member.

        Raises MemberError if the member is not running.
        """
        try:
            return MemberView(find_run_directory(str(self.data_dir), {}))
        except (RunDirectoryError, ObserveError) as error:
            raise MemberError(str(error)) from None

    @property
    def log(self) -> str:
        """The member's log so far, without an incomplete last line."""
        text = self.log_path.read_text(errors="replace") if path_exists(self.log_path) else ""
        return text[: text.rfind("\n") + 1]

    def command(self) -> list[str]:
        """Return the command line. It uses only etcd's flags and loopback addresses."""
        peer = f"http://127.0.0.1:{self.peer_port}"
        flags = [
            f"--name={self.name}",
            f"--data-dir={self.data_dir}",
            f"--listen-client-urls={self.url}",
            f"--advertise-client-urls={self.url}",
            f"--listen-peer-urls={peer}",
            f"--initial-advertise-peer-urls={peer}",
            f"--initial-cluster={self.name}={peer}",
            *self.flags,
        ]
        return [self.binary, *without_overridden(flags)]

    def spawn(self) -> subprocess.Popen[bytes]:
        """Start the process without waiting for it to be ready."""
        if not self.client_port:
            self.client_port, self.peer_port = free_port(), free_port()
        environ = {k: v for k, v in os.environ.items() if not k.startswith("ETCD")}
        with self.log_path.open("ab") as log:
            self.process = subprocess.Popen(
                self.command(),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self.folder,
                env=environ | {TEMPORARY_DATA: "true"} | self.environ,
                preexec_fn=partial(die_with, os.getpid()) if self.dies_with_parent else None,
            )
        return self.process

    def start(self, timeout: float = READY_SECONDS) -> Self:
        """Start the member and wait until it serves. Raises MemberError."""
        for _ in range(STARTS_MAX):
            fresh = not path_exists(self.data_dir)
            self.spawn()
            try:
                self.wait_ready(timeout)
            except MemberError:
                gone = self.process is None or self.process.poll() is not None
                self.kill()
                if not (fresh and gone and CLASH in self.log):
                    raise
                shutil.rmtree(self.data_dir, ignore_errors=True)
                self.log_path.unlink()
                self.client_port = 0
                continue
            return self
        raise MemberError(f"no free ports for {self.name} in {STARTS_MAX} tries")

    def wait_ready(self, timeout: float = READY_SECONDS) -> None:
        """Wait until the member serves a linearizable Range request.

        Raises MemberError if the member exits or the timeout passes. The error includes the last
        lines of the member's log.
        """
        deadline = time.monotonic() + timeout
        while time.monotonic() < deadline:
            status = self.process.poll() if self.process else None
            if status is not None:
                raise MemberError(f"{self.name} exited with {status}:\n{self._log_end()}")
            if self.serves():
                return
            time.sleep(0.01)
        raise MemberError(f"{self.name} not ready after {timeout} s:\n{self._log_end()}")

    def serves(self) -> bool:
        """Return whether the member serves linearizable reads, according to its health check."""
        connection = HTTPConnection(self.endpoint, timeout=PROBE_SECONDS)
        try:
            connection.request("GET", "/health?exclude=NOSPACE")
            return connection.getresponse().status == HTTPStatus.OK
        except OSError, HTTPException:
            return False
        finally:
            connection.close()

    def pids(self) -> list[int]:
        """Return the pids of all the member's processes, starting with its main process.

        The list is empty if the member is not running.
        """
        return process_tree(self.pid) if self.process and self.process.poll() is None else []

    def actors(self) -> dict[str, int]:
        """Return the pid of each of the member's child processes, keyed by actor name.

        The names are taken from the process titles. The result is empty for an etcd member.
        """
        found: dict[str, int] = {}
        for pid in self.pids()[1:]:
            if match := _TITLE.match(title(pid)):
                found[match[1]] = pid
        return found

    def kill(self) -> float:
        """SIGKILL every process of the member at once, and wait until all have exited.

        Returns the time.monotonic() at which the signals were sent. The caller cannot measure that
        moment itself, because finding the processes first takes some milliseconds.
        """
        if self.process is None:
            return time.monotonic()
        pids = self.pids()
        signal_all(pids, signal.SIGKILL)
        moment = time.monotonic()
        self._reap(pids)
        return moment

    def terminate(self, timeout: float = ENDED_SECONDS) -> int:
        """SIGTERM the member and return its exit status. Raises MemberError if it does not stop."""
        pids = self.pids()
        os.kill(self.pid, signal.SIGTERM)
        assert self.process is not None
        try:
            status = self.process.wait(timeout)
        except subprocess.TimeoutExpired:
            self.kill()
            raise MemberError(f"{self.name} still runs {timeout} s after SIGTERM") from None
        self._reap(pids)
        return status

    def restart(self) -> Self:
        """Restart the member with the same data and ports, killing it first if it is running."""
        self.kill()
        return self.start()

    def close(self) -> None:
        """Kill all remaining processes of the member. This is the same as `stop`."""
        self.stop()

    def stop(self) -> None:
        """Kill all remaining processes of the member."""
        pids = self.pids()
        signal_all(pids, signal.SIGCONT)  # a frozen actor must not be left behind
        self.kill()

    def _reap(self, pids: Sequence[int]) -> None:
        if self.process is not None:
            self.process.wait(ENDED_SECONDS)
            self.process = None
        deadline = time.monotonic() + ENDED_SECONDS
        while left := [pid for pid in pids if alive(pid)]:
            if time.monotonic() > deadline:
                raise MemberError(f"{self.name}: processes {left} outlive the main process")
            time.sleep(0.005)

    def _log_end(self, lines: int = 30) -> str:
        return "\n".join(self.log.splitlines()[-lines:])
