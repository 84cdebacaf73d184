"""The cluster under test: one that the scenario starts, or one that is given by its endpoints."""

import asyncio
import re
import signal
import subprocess
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final, Protocol, Self

from trouped.faults import injector
from trouped.observe.member_view import ObserveError
from trouped.scenario.plan import MEMBER_VERBS, Scenario
from trouped.storage.fs.failures import STORAGE_EXIT_CODE
from trouped.supervisor.local.cluster import LocalCluster, LocalClusterMember
from trouped.supervisor.local.member import MemberError
from trouped.supervisor.local.processes import signal_all
from trouped.transport.local.cgroup import usable_memory_bytes

STOP_SECONDS: Final = 5.0
MEMBER_MEMORY_BYTES: Final = 256 << 20
"""With less for each member, they run with one gateway."""
Response = dict[str, Any]


class FaultError(Exception):
    """A fault could not be injected. The text gives the reason."""


class Cluster(Protocol):
    """The members that a scenario uses."""

    is_own: bool

    @property
    def addresses(self) -> Mapping[str, str]:
        """The endpoint of each member, by name."""

    async def inject(
        self, member: str, verb: str, target: str, options: dict[str, Any]
    ) -> Response:
        """Inject a fault, as `troupectl fault` does. Raises FaultError."""

    def has_failed_disk(self, member: str) -> bool:
        """Return whether a member is known to have exited because of a storage error."""

    def end(self, member: str, verb: str) -> None:
        """End a fault that does not end by itself."""

    def revive(self) -> list[str]:
        """Restart the members that have exited, and return a note about each."""


def member_environ(scenario: Scenario, memory_bytes: int) -> dict[str, str]:
    """Return the members' settings that are variables, because etcd would refuse the flags.

    The members share `memory_bytes` (0 if unknown), but each would size itself for all of it.
    """
    environ = {"ETCD_ENABLE_FAULTS": "true"}
    is_short = 0 < memory_bytes < (scenario.size + len(scenario.replicas)) * MEMBER_MEMORY_BYTES
    sets_gateways = any("-gateways" in flag for flag in scenario.flags)
    needs_more = any(re.search("gateway-[1-9]", step.target) for step in scenario.steps)
    needs_standby = any(one.seconds and one.target.startswith("gateway") for one in scenario.steps)
    if is_short and not (sets_gateways or needs_more or needs_standby):
        environ["ETCD_GATEWAYS"] = "1"
    return environ


class OwnCluster(LocalCluster[LocalClusterMember]):
    """Members on loopback with their files in `folder`. A context manager starts and stops them."""

    is_own = True

    def __init__(self, scenario: Scenario, folder: Path, binary: str | None) -> None:
        environ = member_environ(scenario, usable_memory_bytes())
        names = [f"m{number + 1}" for number in range(scenario.size)]
        self._by_name = {
            name: LocalClusterMember(folder / name, name, binary, scenario.flags, environ)
            for name in (*names, *scenario.replicas)
        }
        for member in self._by_name.values():
            member.dies_with_parent = True
        self._revived: set[str] = set()
        self._replicas = [self._by_name[name] for name in scenario.replicas]
        super().__init__(folder, [self._by_name[name] for name in names])

    def start(self) -> Self:
        """Start the voters, and then the read replicas. Raises ClusterError."""
        super().start()
        for replica in self._replicas:
            self._start_replica(replica, self.members[0])
        return self

    @property
    def addresses(self) -> Mapping[str, str]:
        """The endpoint of each member, by name."""
        return {member.name: member.endpoint for member in self.members}

    async def inject(
        self, member: str, verb: str, target: str, options: dict[str, Any]
    ) -> Response:
        """Inject a fault through the member's run directory, or with a signal."""
        chosen = self._by_name[member]
        if not chosen.running:
            raise FaultError("the member is not running")
        try:
            if verb in MEMBER_VERBS:
                await asyncio.to_thread(chosen.kill if verb == "kill-member" else chosen.freeze)
                return {}
            return await asyncio.to_thread(injector.inject, chosen.view, verb, target, **options)
        except (MemberError, ObserveError) as error:
            raise FaultError(str(error)) from None

    def has_failed_disk(self, member: str) -> bool:
        """Return whether a member has exited because of a storage error."""
        process = self._by_name[member].process
        return process is not None and process.poll() == STORAGE_EXIT_CODE

    def end(self, member: str, verb: str) -> None:
        """Restart a killed member, or resume a frozen one."""
        if verb == "kill-member":
            self.spawn([self._by_name[member]])
        elif verb == "freeze-member":
            self._by_name[member].thaw()

    def revive(self) -> list[str]:
        """Restart the members that have exited by themselves, and return a note about each.

        It restarts a member only once, so that one that cannot start stays down.
        """
        exited = [each for each in self.members if not (each.running or each.name in self._revived)]
        notes = [
            f"{member.name} exited with code {member.process.returncode} and was restarted"
            for member in exited
            if member.process is not None
        ]
        self._revived |= {member.name for member in exited}
        if exited:
            self.spawn(exited)
        return notes

    def close(self) -> None:
        """Stop the members gracefully, so that they remove their run directories."""
        running = [member.process for member in self.members if member.running and member.process]
        for member in self.members:
            member.thaw()
        signal_all([process.pid for process in running], signal.SIGTERM)
        deadline = time.monotonic() + STOP_SECONDS
        try:
            for process in running:
                process.wait(max(0.0, deadline - time.monotonic()))
        except subprocess.TimeoutExpired:
            pass  # `stop` kills them
        finally:
            self.stop()


Post = Callable[[str, dict[str, Any]], Response]
"""Sends a fault to the named member's /debug/actors/faults. Raises FaultError."""


class GivenCluster:
    """Members that are already running. Faults reach them over HTTP."""

    is_own = False

    def __init__(self, addresses: Mapping[str, str], post: Post) -> None:
        self.addresses = addresses
        self._post = post

    async def inject(
        self, member: str, verb: str, target: str, options: dict[str, Any]
    ) -> Response:
        """Inject a fault through the member's debug route."""
        fault = {"verb": verb, "target": target, **options}
        return await asyncio.to_thread(self._post, member, fault)

    def has_failed_disk(self, member: str) -> bool:
        """Return False: the exit codes of these members are not known."""
        return False

    def end(self, member: str, verb: str) -> None:
        """Do nothing: every fault that HTTP can inject ends by itself."""

    def revive(self) -> list[str]:
        """Do nothing: these members are not ours to restart."""
        return []
