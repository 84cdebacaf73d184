"""Start and stop real servers, trouped or etcd, in fresh data directories on one file system."""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from ipaddress import IPv4Address
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from benchmarks import procfs
from benchmarks.children import tied_to_parent
from benchmarks.unary import CallError, linearizable_range, put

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

    If `certificate` is set, the server also serves TLS at `tls_endpoint`. The certificate's key
    must be in the same directory.
    """

    server: Server
    folder: Path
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
        return f"http://127.0.0.1:{self.peer_port}"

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
            key = self.certificate.with_suffix(".key")
            secure = ["--listen-client-urls", f"{client},https://{self.tls_endpoint}"]
            secure += ["--cert-file", str(self.certificate), "--key-file", str(key)]
        return [
            str(self.server.program),
            *("--name", "bench"),
            *("--data-dir", str(self.folder / "data")),
            *("--listen-client-urls", client),
            *("--advertise-client-urls", client),
            *("--listen-peer-urls", peer),
            *("--initial-advertise-peer-urls", peer),
            *("--initial-cluster", f"bench={peer}"),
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

    def metrics(self) -> dict[str, float]:
        """Return the unlabelled samples of /metrics by name; empty if there is no such endpoint."""
        try:
            with urllib.request.urlopen(f"http://{self.endpoint}/metrics", timeout=10) as page:
                text = page.read().decode()
        except OSError:
            return {}
        return parse_metrics(text)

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


def parse_metrics(text: str) -> dict[str, float]:
    """Parse Prometheus' text format, and return the samples that have no labels, by name."""
    samples: dict[str, float] = {}
    for line in text.splitlines():
        name, _, number = line.partition(" ")
        if name and name != "#" and "{" not in name:
            samples[name] = float(number.split()[0])
    return samples


def free_port() -> int:
    """Return a loopback port that is currently unused."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port: int = probe.getsockname()[1]
    return port


def make_certificate(folder: Path) -> Path:
    """Create a self-signed certificate for 127.0.0.1, with its key in the same directory.

    It serves as the CA, and as the identity of servers and clients.
    """
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name.from_rfc4514_string("CN=benchmark")
    since = datetime.now(UTC) - timedelta(minutes=1)
    host = x509.SubjectAlternativeName([x509.IPAddress(IPv4Address("127.0.0.1"))])
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), 1, since, since + timedelta(days=1))
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(host, critical=False)
        .sign(key, SHA256())
    )
    path = folder / "server.crt"
    path.write_bytes(certificate.public_bytes(Encoding.PEM))
    secret = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    path.with_suffix(".key").write_bytes(secret)
    return path


@contextmanager
def folder_for_servers(parent: Path | None) -> Iterator[Path]:
    """Yield a temporary directory for the servers' data.

    While the directory exists, SIGTERM and SIGHUP raise SystemExit, so that the directory is still
    cleaned up.
    """
    exiting = False

    def end(number: int, _: object) -> None:
        nonlocal exiting
        if not exiting:  # a second signal must not interrupt the cleanup
            exiting = True
            sys.exit(128 + number)

    with ExitStack() as stack:
        if threading.current_thread() is threading.main_thread():
            for number in (signal.SIGTERM, signal.SIGHUP):
                if signal.getsignal(number) != signal.SIG_IGN:  # as under nohup
                    stack.callback(signal.signal, number, signal.signal(number, end))
        with tempfile.TemporaryDirectory(prefix="trouped-bench-", dir=parent) as folder:
            yield Path(folder)


@contextmanager
def members(
    servers: Sequence[Server], parent: Path | None = None, *, tls: bool = False
) -> Iterator[list[Member]]:
    """Start one single-member cluster for each of `servers`, and yield the list of members.

    On exit, the members are stopped and their data is deleted. With `tls`, the members share one
    certificate. Raises MemberError if a member does not start.
    """
    with folder_for_servers(parent) as folder:
        certificate = make_certificate(folder) if tls else None
        started: list[Member] = []
        try:
            for number, server in enumerate(servers):
                home = folder / f"{number}-{server.label}"
                home.mkdir(parents=True)
                member = Member(server, home, certificate=certificate)
                started.append(member)
                member.start()
            yield started
        finally:
            for member in started:
                member.stop()


def answers_reads(endpoint: str) -> int:
    """Send a linearizable read, as a readiness probe for `Member.start`."""
    return linearizable_range(endpoint, timeout=30.0)
