"""One simulated member: its machine and data directory, and what an operator can do to them."""

import shutil
from pathlib import Path
from typing import TYPE_CHECKING

from tests.sim.faults.traps import Traps
from tests.sim.faults.volume import Volume
from tests.sim.observed import ObservedGateway, ObservedRaftNode
from tests.sim.supervisor import Supervisor
from trouped.actors.peering.admission import MemberRemovedError
from trouped.actors.peering.origin_file import read_origin
from trouped.actors.shared.applier_state import ApplierState
from trouped.actors.shared.raft_state import RaftState
from trouped.actors.shared.slots import cell_of
from trouped.actors.shared.transport_state import TransportState
from trouped.actors.simulated.scheduler import Machine, Process
from trouped.base.start_error import StartError
from trouped.policy.origin.identity import EMPTY
from trouped.storage.fs.failures import UNUSABLE, DivergedError, LostDataError
from trouped.storage.wal.errors import WalDiskError
from trouped.supervisor.config.errors import ConfigError
from trouped.supervisor.config.hints import advice

if TYPE_CHECKING:
    from tests.sim.cluster import Cluster


class Member:
    def __init__(self, cluster: Cluster, number: int) -> None:
        self.cluster, self.world, self.chance = cluster, cluster.world, cluster.chance
        self._scheduler = cluster.scheduler
        self.name, self._label = f"m{number}", f"{cluster.name}{number}"
        self.machine = Machine(f"127.0.{cluster.subnet}.{number}")
        self.peer_url = f"http://{self.machine.address}:2380"
        self.flags: dict[str, object] = {}
        self.initial_cluster: dict[str, str] = {}
        """If it differs from the founders'."""
        self._folder = self.run_dir = self.world.folder / f"host{len(self.world.members) + 1}"
        self.data_dir = self._folder / "data"
        self.database = self.data_dir / "member" / "db"
        self.volume = self.world.disk.volumes[self.machine] = Volume(self.data_dir)
        self.world.members[self.machine] = self
        self.traps = Traps(self)
        self.processes: dict[str, Process] = {}
        self.node: ObservedRaftNode | None = None
        self.gateways: dict[str, ObservedGateway] = {}
        """The last process of each gateway that has served."""
        self.supervisor: Supervisor | None = None
        self.is_held = False
        """Whether an operator keeps it from starting."""
        self.exits = 0
        """How often it has stopped by itself."""
        self.mounts = self._starts = self._copies = 0
        self._log_fd = self.world.trace.log_of(self._label)
        self.forget_data()

    def __repr__(self) -> str:
        return self._label

    def forget_data(self) -> None:
        self.id = self.applied_index = 0
        self.is_damaged = False
        self.is_misplaced = False
        """Whether it runs on a data directory that it should not have."""

    @property
    def is_on(self) -> bool:
        return self.supervisor is not None

    @property
    def is_replica(self) -> bool:
        return self.flags.get("read-replica") == "true"

    def start(self) -> None:
        if self.is_on or self.is_held:
            return
        self._starts += 1
        self.run_dir = self._folder / f"run{self._starts}"
        self.run_dir.mkdir(parents=True)
        self.data_dir.mkdir(mode=0o700, exist_ok=True)
        (self.data_dir / "member").mkdir(mode=0o700, exist_ok=True)
        self.supervisor = Supervisor(self, self._flags(), self.run_dir, self._log_fd)
        self.shm = self.supervisor.shm
        self.raft, self.applier = RaftState(self.shm), ApplierState(self.shm)
        self.transport = TransportState(self.shm)

    def stop(self) -> None:
        """Kill all processes."""
        if self.is_on:
            self.supervisor.kill_all()
        self.supervisor = self.node = None

    def hold(self) -> None:
        self.is_held = True
        self.stop()

    def release(self) -> None:
        self.is_held = False
        self.start()

    def kill(self, actor: str) -> None:
        if process := self.processes.get(actor):
            self.world.trace.note(f"FAULT kills {actor} of {self}")
            self._scheduler.kill(process)

    def freeze(self, actor: str, seconds: float) -> None:
        if process := self.processes.get(actor):
            self.world.trace.note(f"FAULT freezes {actor} of {self} for {seconds:.1f} s")
            process.frozen_until = self._scheduler.now + seconds

    def command(self, actor: str, **request) -> None:
        if control := self.world.bus.bound.get(f"ipc://{self.run_dir}/{actor}.ctl"):
            control.request(request)

    def lose_power(self) -> None:
        self.stop()
        for loss in self.volume.lose_power(self.chance):
            self.world.note(loss, self)
        self.machine.booted_at = self._scheduler.now - 20

    def wipe(self) -> None:
        self.lose_power()
        if self.data_dir.exists():
            shutil.rmtree(self.data_dir)
        self.forget_data()

    def copy_volume(self) -> Path:
        """Return a copy of the data directory at this instant, like a snapshot of the volume."""
        self._copies += 1
        return shutil.copytree(self.data_dir, self._folder / f"copy{self._copies}")

    def mount(self, copy: Path) -> None:
        self.wipe()
        self.mounts, self.is_misplaced = self.mounts + 1, True
        shutil.copytree(copy, self.data_dir)

    def has_logged(self, text: str) -> bool:
        return any(text in line for line in self.world.trace.logs[self._label])

    async def await_log(self, text: str) -> None:
        await self.world.until(f"{self} logs {text!r}", lambda: self.has_logged(text))

    def metric(self, actor: str, slot: int) -> int:
        return self.shm.get(actor, cell_of(slot))

    def _flags(self) -> list[str]:
        cluster, client_url = self.cluster, self.peer_url.replace(":2380", ":2379")
        listed = self.initial_cluster or cluster.initial_cluster
        flags = cluster.plan.flags | self.flags
        flags |= {
            "name": self.name,
            "data-dir": self.data_dir,
            "listen-peer-urls": f"http://{self.machine.address}:2380",
            "initial-advertise-peer-urls": self.peer_url,
            "listen-client-urls": client_url,
            "advertise-client-urls": client_url,
            "initial-cluster": ",".join(f"{name}={url}" for name, url in listed.items()),
            "backup-url": cluster.backup_url if cluster.plan.has_backup else "",
        }
        return [f"--{flag}={value}" for flag, value in flags.items()]

    def exit(self, finder: str, reason: BaseException) -> None:
        """Stop for an error, and start again as a service manager or an operator would."""
        if not self._may_stop_for(reason):
            raise AssertionError(f"{finder} of {self} fails: {reason!r}") from reason
        self.exits += 1
        self.world.note(f"stopped by {type(reason).__name__}", self)
        self.world.trace.note(f"{self} exits: {reason}")
        self.world.trace.logs[self._label].append(str(reason))
        self.stop()
        if "without InitialCorruptCheck" in advice(str(reason)).get("advice", ""):
            assert self.cluster.copies.tainted, f"{self} finds a difference, although none is wrong"
            self.flags["feature-gates"] = ""
        if not isinstance(reason, MemberRemovedError):
            self._scheduler.after(2.0, self.start)

    def _may_stop_for(self, error: BaseException) -> bool:
        if isinstance(error, ConfigError | StartError | MemberRemovedError):
            return True  # if that lasts, the cluster does not recover
        if isinstance(error, DivergedError):
            return self.id in self.cluster.copies.tainted
        if isinstance(error, LostDataError):
            return self.is_misplaced or read_origin(self.data_dir) == EMPTY
        if isinstance(error, WalDiskError):
            return self.volume.failed_syncs > 0
        return self.is_damaged and isinstance(error, UNUSABLE)
