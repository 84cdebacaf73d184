"""Starts and stops one real server, trouped or etcd, and measures what it uses."""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from benchmarks.clients.unary import CallError, linearizable_range, put
from benchmarks.servers import procfs
from benchmarks.servers.children import tied_to_parent

QUOTA_BYTES: Final = 8 << 30
READY_TIMEOUT: Final = 60.0
STOP_TIMEOUT: Final = 20.0
_PROBE_PAUSE: Final = 0.002


class MemberError(Exception):
    """A server failed to start, or exited unexpectedly. The message has the end of its log."""


@dataclass(frozen=True, slots=True)
class Server:
    """A server program that accepts etcd's flags: trouped or etcd.

    `label` is its name in result tables, and `extra` holds additional command-line flags.
    """

    label: str
    program: Path
    extra: tuple[str, ...] = ()

    @classmethod
    def named(cls, name: str) -> Server:
        """Find a program by its path, or by its name: beside this Python, or else on PATH.

        Raises MemberError if there is no such program.
        """
        beside = Path(sys.executable).parent / name
        found = str(beside) if "/" not in name and beside.exists() else shutil.which(name)
        if found is None:
            raise MemberError(f"no program {name} beside {sys.executable} or on PATH")
        return cls(Path(name).name, Path(found).absolute())


@dataclass(slots=True)
class Member:
    """One trouped or etcd server, run as a subprocess in its own process session.

    `peers` is the value of --initial-cluster; without it, the member is alone. With a
    `certificate`, whose key must be beside it, the member uses mTLS for its peers and at
    `tls_endpoint`.
    """

    server: Server
    folder: Path
    name: str = "bench"
    peers: str = ""
    client_port: int = field(default_factory=lambda: free_port())
    peer_port: int = field(default_factory=lambda: free_port())
    certificate: Path | None = None
    tls_port: int = field(default_factory=lambda: free_port())
    process: subprocess.Popen[bytes] | None = None

    @property
    def endpoint(self) -> str:
        """The host:port of the client API."""
        return f"127.0.0.1:{self.client_port}"

    @property
    def tls_endpoint(self) -> str:
        """The host:port of the client API over TLS."""
        return f"127.0.0.1:{self.tls_port}"

    @property
    def peer_url(self) -> str:
        """The URL at which peers reach this member."""
        return f"http{'s' if self.certificate else ''}://127.0.0.1:{self.peer_port}"

    @property
    def log(self) -> Path:
        """The path of the file that receives the server's output."""
        return self.folder / "log"

    @property
    def pid(self) -> int:
        """The pid of the server's main process. Raises MemberError if it is not running."""
        if self.process is None:
            raise MemberError(f"{self.server.label} is not running")
        return self.process.pid

    def command(self) -> list[str]:
        """Return the server's command line. trouped and etcd get the same flags."""
        client, peer = f"http://{self.endpoint}", self.peer_url
        secure: list[str] = []
        if self.certificate is not None:
            own, key = str(self.certificate), str(self.certificate.with_suffix(".key"))
            secure = ["--listen-client-urls", f"{client},https://{self.tls_endpoint}"]
            for side in ("--", "--peer-"):
                secure += [f"{side}cert-file", own, f"{side}key-file", key]
                secure += [f"{side}client-cert-auth", f"{side}trusted-ca-file", own]
        return [
            str(self.server.program),
            *("--name", self.name),
            *("--data-dir", str(self.folder / "data")),
            *("--listen-client-urls", client),
            *("--advertise-client-urls", client),
            *("--listen-peer-urls", peer),
            *("--initial-advertise-peer-urls", peer),
            *("--initial-cluster", self.peers or f"{self.name}={peer}"),
            *("--initial-cluster-token", self.server.label.replace(" ", "-")),
            *("--quota-backend-bytes", str(QUOTA_BYTES)),
            *("--log-level", "error"),
            *secure,
            *self.server.extra,
        ]

    def start(self, ready: Callable[[str], object] = put) -> float:
        """Start the server, and return the seconds until the probe `ready(endpoint)` succeeded.

        Raises MemberError if the server exits or READY_TIMEOUT passes first.
        """
        begun = time.monotonic()
        self.spawn()
        self.wait(ready)
        return time.monotonic() - begun

    def spawn(self) -> None:
        """Start the server's process, without waiting for it to be ready."""
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                tied_to_parent(self.command()),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
                cwd=self.folder,
            )

    def wait(self, ready: Callable[[str], object] = put) -> None:
        """Call the probe `ready(endpoint)` repeatedly until it succeeds.

        Raises MemberError if the server exits or READY_TIMEOUT passes first.
        """
        begun = time.monotonic()
        while True:
            try:
                ready(self.endpoint)
            except (CallError, OSError):
                waited = time.monotonic() - begun
                code = self.process.poll() if self.process else None
                if code is not None or waited > READY_TIMEOUT:
                    self.stop()
                    raise MemberError(
                        f"{self.server.label} not ready (exit code {code})\n{self._log_end()}"
                    ) from None
                time.sleep(_PROBE_PAUSE)
            else:
                return

    def stop(self) -> None:
        """Stop the server with SIGTERM, or with SIGKILL after STOP_TIMEOUT.

        Any of its descendant processes that remain are then killed.
        """
        process, self.process = self.process, None
        if process is None or process.poll() is not None:
            return
        pids = [stat.pid for stat in procfs.tree(process.pid)]
        process.send_signal(signal.SIGTERM)
        try:
            process.wait(STOP_TIMEOUT)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
        _kill_session(pids[1:], process.pid)

    def kill(self) -> None:
        """Send SIGKILL to the server's main process, and then to its remaining descendants."""
        process, self.process = self.process, None
        if process is None:
            return
        pids = [stat.pid for stat in procfs.tree(process.pid)]
        process.kill()
        process.wait()
        _kill_session(pids[1:], process.pid)

    def cpu_seconds(self) -> float:
        """Return the user and system time of the server and its descendants since the start."""
        return procfs.cpu_seconds(self.pid)

    def pss_bytes(self) -> int:
        """Return the proportional set size of the server and its descendant processes."""
        return procfs.pss_bytes(self.pid)

    def disk_bytes(self) -> int:
        """Return the disk space that the data directory takes."""
        total = 0
        for path in (self.folder / "data").rglob("*"):
            with suppress(FileNotFoundError):  # the member has just deleted it
                total += path.stat().st_blocks * 512
        return total

    def _log_end(self) -> str:
        return "\n".join(self.log.read_text(errors="replace").splitlines()[-20:])


def _kill_session(pids: Iterable[int], session: int) -> None:
    """Kill those of `pids` that are still alive and in the process session `session`.

    The session check avoids killing an unrelated process that has reused a pid.
    """
    for pid in pids:
        try:
            if os.getsid(pid) == session:
                os.kill(pid, signal.SIGKILL)
        except ProcessLookupError:
            continue


def free_port() -> int:
    """Return a loopback port that is currently unused."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port: int = probe.getsockname()[1]
    return port


def answers_reads(endpoint: str) -> int:
    """Send a linearizable read, as a readiness probe for `Member.start`."""
    return linearizable_range(endpoint, timeout=30.0)
