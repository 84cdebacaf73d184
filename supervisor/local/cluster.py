"""Runs a cluster of member processes on this machine.

with local_cluster(folder, 3, ["--enable-faults"]) as cluster:
print(cluster.endpoints)
"""

import json
import shutil
import signal
import time
from collections.abc import Sequence
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Final, Self

from trouped.kv.errors import UNHEALTHY
from trouped.supervisor.config.repeats import without_overridden
from trouped.supervisor.isolate.running import Running
from trouped.supervisor.local.member import CLASH, READY_SECONDS, LocalMember, MemberError
from trouped.supervisor.local.ports import free_port
from trouped.supervisor.local.processes import freeze_all, signal_all

STARTS_MAX: Final = 4
POLL_SECONDS: Final = 0.01
ADD_POLL_SECONDS: Final = 0.2
READ_REPLICA: Final = "--read-replica"


class ClusterError(Exception):
    """A cluster did not reach the expected state. The text ends with the members' recent logs."""


class LocalClusterMember(LocalMember):
    """A member of a cluster. `prefix` is prepended to its command, e.g. to enter a namespace."""

    def __init__(
        self,
        folder: Path,
        name: str,
        binary: str | None = None,
        flags: Sequence[str] = (),
        environ: dict[str, str] | None = None,
        *,
        host: str = "127.0.0.1",
        prefix: Sequence[str] = (),
    ) -> None:
        super().__init__(folder, binary, flags, name, environ)
        self.host = host
        self.initial_cluster = ""
        self.token = "token"
        self.state = "new"
        self._prefix = list(prefix)

    @property
    def endpoint(self) -> str:
        """The host:port at which clients reach this member."""
        return f"{self.host}:{self.client_port}"

    @property
    def peer_url(self) -> str:
        """The URL at which peers reach this member."""
        secure = any(
            flag.startswith(("--peer-cert-file", "--peer-auto-tls")) for flag in self.flags
        )
        return f"{'https' if secure else 'http'}://{self.host}:{self.peer_port}"

    @property
    def running(self) -> bool:
        """Whether the member's supervisor process exists, even if it is frozen."""
        return self.process is not None and self.process.poll() is None

    @property
    def is_replica(self) -> bool:
        """Whether the member's flags make it a read replica."""
        return READ_REPLICA in self.flags

    def command(self) -> list[str]:
        """Return the command line that starts this member as part of `initial_cluster`."""
        flags = [
            f"--name={self.name}",
            f"--data-dir={self.data_dir}",
            f"--listen-client-urls={self.url}",
            f"--advertise-client-urls={self.url}",
            f"--listen-peer-urls={self.peer_url}",
            f"--initial-advertise-peer-urls={self.peer_url}",
            f"--initial-cluster={self.initial_cluster}",
            f"--initial-cluster-token={self.token}",
            f"--initial-cluster-state={self.state}",
            *self.flags,
        ]
        return [*self._prefix, self.binary, *without_overridden(flags)]

    def actor(self, name: str, timeout: float = READY_SECONDS) -> int:
        """Return an actor's pid, waiting for its restart if it is not running."""
        deadline = time.monotonic() + timeout
        while (pid := self.actors().get(name)) is None:
            if time.monotonic() > deadline:
                raise MemberError(f"{self.name}: no {name} for {timeout} s")
            time.sleep(POLL_SECONDS)
        return pid

    def freeze(self) -> None:
        """SIGSTOP every process of the member, the supervisor first."""
        freeze_all(self.pids())

    def thaw(self) -> None:
        """Resume the member's processes after `freeze`, by sending them SIGCONT.

        The supervisor is resumed last. Otherwise it could mistake a child that is still frozen for
        a stuck one.
        """
        signal_all(self.pids()[::-1], signal.SIGCONT)


class LocalCluster[M: LocalClusterMember](Running):
    """Members that start together as a new cluster. Those that have no ports get free ones.

    As a context manager, it starts the members on entry and kills them on exit.
    """

    def __init__(self, folder: Path, members: Sequence[M]) -> None:
        self.folder = folder
        self.members = list(members)

    @property
    def endpoints(self) -> list[str]:
        """Client endpoints of all members, running or not."""
        return [member.endpoint for member in self.members]

    def start(self) -> Self:
        """Start all members of a new cluster and wait until each serves. Raises ClusterError."""
        for attempt in range(STARTS_MAX):
            self.spawn_new()
            try:
                self.wait_ready()
            except ClusterError:
                if attempt == STARTS_MAX - 1 or not any(CLASH in m.log for m in self.members):
                    raise
                self.stop()
                for member in self.members:
                    shutil.rmtree(member.data_dir, ignore_errors=True)
                    member.log_path.unlink(missing_ok=True)
                    member.client_port = 0
            else:
                break
        return self

    def spawn_new(self) -> None:
        """Start all members of a new cluster, without waiting."""
        self._assign_ports()
        self.spawn()

    def spawn(self, members: Sequence[M] | None = None) -> None:
        """Start the given members (default: all) that are not running, without waiting."""
        for member in self.members if members is None else members:
            if not member.running:
                member.spawn()

    def wait_ready(self, timeout: float = READY_SECONDS) -> None:
        """Wait until every running member serves linearizable reads. Raises ClusterError."""
        deadline = time.monotonic() + timeout
        for member in self.members:
            if member.process is not None:
                try:
                    member.wait_ready(max(deadline - time.monotonic(), 0.1))
                except MemberError as error:
                    raise ClusterError(f"{error}\n{self.log_ends(10)}") from None

    def close(self) -> None:
        """Kill all remaining processes of all members. This is the same as `stop`."""
        self.stop()

    def stop(self) -> None:
        """Kill all remaining processes of all members. Their directories are kept."""
        for member in self.members:
            member.stop()

    def log_ends(self, lines: int = 25) -> str:
        """Return the last lines of every member's log."""
        return "\n".join(
            f"--- {member.name}\n" + "\n".join(member.log.splitlines()[-lines:])
            for member in self.members
        )

    def _start_replica(self, replica: M, through: M) -> None:
        """Add a member as a learner, and start it as a read replica. Raises ClusterError."""
        replica.flags.append(READ_REPLICA)
        replica.state = "existing"
        replica.client_port, replica.peer_port = free_port(), free_port()
        _add_learner(replica.peer_url, through)
        self.members.append(replica)
        self._assign_ports()
        replica.spawn()
        try:
            replica.wait_ready()
        except MemberError as error:
            raise ClusterError(f"{error}\n{self.log_ends(10)}") from None

    def _assign_ports(self) -> None:
        for member in self.members:
            if not member.client_port:
                member.client_port, member.peer_port = free_port(), free_port()
            elif not member.peer_port:
                member.peer_port = free_port()
        listed = ",".join(f"{member.name}={member.peer_url}" for member in self.members)
        for member in self.members:
            member.initial_cluster = listed
            member.token = self.folder.name


def _add_learner(peer_url: str, through: LocalClusterMember) -> None:
    """Call MemberAdd, which a new cluster refuses until its members have been connected for 5 s."""
    request = json.dumps({"peerURLs": [peer_url], "isLearner": True})
    deadline = time.monotonic() + READY_SECONDS
    while True:
        connection = HTTPConnection(through.endpoint, timeout=READY_SECONDS)
        try:
            connection.request("POST", "/v3/cluster/member/add", request)
            response = connection.getresponse()
            reason = response.read().decode(errors="replace")
            if response.status == HTTPStatus.OK:
                return
        except (OSError, HTTPException) as error:
            reason = str(error)
        finally:
            connection.close()
        if UNHEALTHY.text not in reason or time.monotonic() > deadline:
            raise ClusterError(f"{through.name} did not add a learner: {reason}")
        time.sleep(ADD_POLL_SECONDS)


def local_cluster(
    folder: Path, size: int, flags: Sequence[str] = (), binary: str | None = None
) -> LocalCluster[LocalClusterMember]:
    """Return a cluster of members m1, m2, … with their files in `folder`, without starting it."""
    names = [f"m{number + 1}" for number in range(size)]
    return LocalCluster(
        folder, [LocalClusterMember(folder / name, name, binary, flags) for name in names]
    )
