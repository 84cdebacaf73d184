"""One server, trouped or etcd, with the benchmarks' flags, and what it uses."""

import shutil
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from benchmarks.clients.unary import CallError, linearizable_range, put
from benchmarks.servers import procfs
from benchmarks.servers.children import tied_to_parent
from trouped.supervisor.config.repeats import without_overridden
from trouped.supervisor.local.cluster import LocalClusterMember
from trouped.supervisor.local.member import MemberError
from trouped.supervisor.local.ports import free_port

QUOTA_BYTES: Final = 8 << 30
STOP_TIMEOUT: Final = 20.0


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


class Member(LocalClusterMember):
    """A member that is alone until it is given an `initial_cluster`.

    With a `certificate`, whose key must be beside it, it uses mTLS for its peers and at
    `tls_endpoint`. Its command is run by `wrapper`.
    """

    def __init__(
        self, server: Server, folder: Path, name: str = "bench", certificate: Path | None = None
    ) -> None:
        flags = [f"--quota-backend-bytes={QUOTA_BYTES}", "--log-level=error"]
        super().__init__(folder, name, str(server.program), flags)
        self.server = server
        self.certificate = certificate
        self.wrapper: tuple[str, ...] = ()
        self.data_dir = folder / "data"
        self.client_port, self.peer_port = free_port(), free_port()
        self.tls_endpoint = f"127.0.0.1:{free_port()}"
        self._probe: Callable[[str], object] = put
        if certificate is not None:
            key = certificate.with_suffix(".key")
            self.flags.append(f"--listen-client-urls={self.url},https://{self.tls_endpoint}")
            for side in ("--", "--peer-"):
                self.flags += [f"{side}cert-file={certificate}", f"{side}key-file={key}"]
                self.flags += [f"{side}client-cert-auth", f"{side}trusted-ca-file={certificate}"]
        self.initial_cluster = f"{name}={self.peer_url}"

    def command(self) -> list[str]:
        """Return the command line. In a session of its own, a member does not get Ctrl-C."""
        command = without_overridden([*super().command(), *self.server.extra])
        return tied_to_parent(["setsid", *self.wrapper, *command])

    def serves(self) -> bool:
        """Return whether the probe that was given to `wait` succeeds."""
        try:
            self._probe(self.endpoint)
        except CallError, OSError:
            return False
        return True

    def wait(self, probe: Callable[[str], object] = put) -> None:
        """Wait until `probe(endpoint)` succeeds. Raises MemberError."""
        self._probe = probe
        self.wait_ready()

    def seconds_to_start(self) -> float:
        """Start the server, and return the time until it has answered a read."""
        begun = time.monotonic()
        self.spawn()
        self.wait(answers_reads)
        return time.monotonic() - begun

    def stop(self) -> None:
        """Stop the server with SIGTERM, or with SIGKILL after STOP_TIMEOUT."""
        if self.running:
            with suppress(MemberError):  # it has been killed instead
                self.terminate(STOP_TIMEOUT)
        self.kill()

    def cpu_seconds(self) -> float:
        """Return the user and system time of the server and its descendants since the start."""
        return procfs.cpu_seconds(self.pid)

    def pss_bytes(self) -> int:
        """Return the proportional set size of the server and its descendant processes."""
        return procfs.pss_bytes(self.pid)

    def disk_bytes(self) -> int:
        """Return the disk space that the data directory takes."""
        total = 0
        for path in self.data_dir.rglob("*"):
            with suppress(FileNotFoundError):  # the member has just deleted it
                total += path.stat().st_blocks * 512
        return total


def answers_reads(endpoint: str) -> int:
    """Send a linearizable read, as a readiness probe for `Member.wait`."""
    return linearizable_range(endpoint, timeout=30.0)
