"""A simulated member: its processes, shared memory, disk and database, and their crashes."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from tests.sim.connections import SimHandshakes
from tests.sim.database import Database
from tests.sim.disk import SimFiles
from tests.sim.edges import Edges
from tests.sim.gateway import SimGateway
from tests.sim.node import SimRaftNode
from tests.sim.process import MACHINE, Process, ProcessKilledError, SimTable, context_of
from tests.sim.snapshotter import SimSnapshotter, SimTransport
from trouped.actors.gateway.kv.proposals import SessionClosedError
from trouped.actors.raft_node.recovery import Recovered, stored_state
from trouped.actors.shared.transport_state import TransportState
from trouped.kv.cluster import MemberChange, encode_member_change
from trouped.policy.origin.identity import EMPTY, UNKNOWN, Origin
from trouped.raft.conf_change_codec import ConfChange, ConfChangeType, encode
from trouped.raft.state import Entry, HardState
from trouped.storage.db.database import snapshot_name
from trouped.storage.wal.errors import WalDiskError
from trouped.storage.wal.log import Wal

if TYPE_CHECKING:
    from tests.sim.cluster import Cluster

LOG: Final = Path("/wal")


class Member:
    """One member of the cluster."""

    segment_sizes: tuple[int, ...] = (1 << 14, 768)
    """With the small one, the Raft log often rolls before a sync."""

    def __init__(self, cluster: Cluster, id_: int) -> None:
        self.cluster = cluster
        self.world = cluster.world
        self.id = id_
        self.config = cluster.config
        self._segment_bytes = self.world.chance.choice(self.segment_sizes)
        self.rate = 1.0
        self._began = (0.0, 0.0)
        self.slow_sync = 0.0
        self.least_sync = 0.0
        self.disk_hangs_until = 0.0
        self.power = True
        self.is_wiped = False
        self.lose_power_in = -1
        self.shm = SimTable()
        self.files = SimFiles(self.world.chance, self._before_change)
        self.database = Database(self.world)
        self.database.on_rows = cluster.invariants.rows
        self.database.on_commit = self._around_commit
        self.origin = UNKNOWN
        self.baseline = 0
        self.dispute: dict[int, int] = {}
        self.copy_markers: set[int] = set()
        """Stands in for the file of that name."""
        self.edges = Edges(self)
        self.handshakes: SimHandshakes | None = None
        """The raft node's, once it has connections of its own."""
        makers: dict[str, Callable[[Process], Any]] = {
            "raft-node": lambda p: cluster.raft_node(context_of(p, self.config)),
            "applier": lambda p: cluster.applier(context_of(p, self.config)),
            "gateway-0": SimGateway,
            "snapshotter": SimSnapshotter,
            "transport": SimTransport,
        }
        self.processes = {name: Process(self, name, make) for name, make in makers.items()}
        self.shm.set_slot("transport", TransportState.active_peers, 1)

    def __repr__(self) -> str:
        return f"m{self.id}"

    # --- time -------------------------------------------------------------------------------------

    def local_now(self) -> float:
        """Return the member's own CLOCK_MONOTONIC, which may run fast or slow."""
        world_then, local_then = self._began
        return local_then + (self.world.now - world_then) * self.rate

    def world_time(self, local: float) -> float:
        """Return when the member's clock will show `local`."""
        world_then, local_then = self._began
        return world_then + (local - local_then) / self.rate

    def set_rate(self, rate: float) -> None:
        """Let the clock run faster or slower from now on."""
        self._began = self.world.now, self.local_now()
        self.rate = rate

    def step_clock(self, seconds: float) -> None:
        """Let the clock jump forwards, as it does when a paused machine resumes."""
        self._began = self.world.now, self.local_now() + seconds

    # --- life -------------------------------------------------------------------------------------

    def create(self, founders: Sequence[int]) -> None:
        """Make the data directory: with the initial configuration, or empty for one that joins."""
        self.origin = EMPTY if founders else UNKNOWN
        with self.processes["raft-node"].running():
            wal = Wal.create(LOG, b"", self.files, segment_bytes=self._segment_bytes)
            entries = []
            for index, member in enumerate(founders, start=1):
                context = encode_member_change(
                    MemberChange("add", self.cluster.initial_member(member))
                )
                kind, data = encode(ConfChange(ConfChangeType.ADD_NODE, member, context))
                entries.append(Entry(term=1, index=index, data=data, type=kind))
            if entries:
                wal.append(entries, HardState(term=1, vote=0, commit=len(entries)))
            wal.close()

    def start_all(self) -> None:
        """Start whatever does not run, unless the member has lost its disk."""
        self.power = not self.is_wiped
        for process in self.processes.values():
            if not process.alive and self.power:
                process.start()

    def recover(self, resume_at: int) -> Recovered:
        """Open the log and see what the database has: raft_node.recovery, in memory."""
        self.files.forget_descriptors()
        wal, replay = Wal.open(
            LOG,
            self.files,
            segment_bytes=self._segment_bytes,
            resume_at=resume_at,
            retain=bool(self.cluster.retained_bytes),
        )
        if len(wal.retained) > 1:
            self.world.point("retained segments found at start")
        if replay.resumed:
            self.world.point("log resumed behind its beginning")
        if replay.cut_bytes:
            self.world.point("torn tail cut off")
        applied_index = self.database.store.committed.state.progress.applied_index
        if replay.snapshot.index > applied_index:
            name = snapshot_name(replay.snapshot.term, replay.snapshot.index)
            assert name in self.database.files, f"the log begins behind the database: no {name}"
            self.world.point("log ahead of the database at start")
        stored = stored_state(replay, applied_index, self.database.store.load().conf_state)
        self.cluster.invariants.recovered(self, stored)
        return Recovered(self.id, 1, wal, stored, origin=self.origin)

    def write_origin(self, origin: Origin) -> None:
        """Replace the origin durably. The raft node may die before or after."""
        MACHINE.process.moment()
        self.origin = origin
        MACHINE.process.moment()

    def died(self, process: Process, actor: Any) -> None:
        """A process has ended; its supervisor starts it again if the member lives."""
        if process.name == "gateway-0" and actor is not None:
            actor.lost()
        if process.name == "raft-node" and self.handshakes is not None:
            self.handshakes.die(silently=not self.power and self.world.often(0.5))
            self.handshakes = None
        if process.name == "transport":
            self.cluster.network.forget(self.id)
        if self.power:
            delay = self.world.chance.uniform(0.005, 0.05)
            self.world.after(delay, self._restart, process)

    def _restart(self, process: Process) -> None:
        if self.power and not process.alive:
            process.start()

    def failed(self, process: Process, error: BaseException) -> bool:
        """Handle an exception in a process. Return False if it is unexpected and ends the run."""
        if isinstance(error, WalDiskError):
            self.world.point("member ended by its disk")
            self.kill(power=False)
            self.world.after(0.1, self.start_all)
            return True
        if isinstance(error, SessionClosedError):
            self.world.point("session closed under a gateway")
            process.kill()
            return True
        return False

    def kill(self, *, power: bool) -> None:
        """Kill all processes at once; with `power`, lose what is not durable."""
        self.power = False
        for process in self.processes.values():
            if process.alive:
                process.kill()
        self.cluster.lost(self)
        if power:
            before = self.files.torn
            self.files.lose_power()
            if self.files.torn > before:
                self.world.point("write torn by a power loss")
            self.database.lose_power()
            self.shm = SimTable()
            self.shm.set_slot("transport", TransportState.active_peers, 1)

    def lose_power_soon(self, moments: int) -> None:
        """Lose power before the member's next changes of files, after so many of them."""
        self.lose_power_in = moments

    def _before_change(self, operation: str) -> None:
        if operation == "sync":
            MACHINE.process.block(self.sync_seconds())
        MACHINE.process.moment()
        if self.lose_power_in >= 0 and MACHINE.process.member is self:
            self.lose_power_in -= 1
            if self.lose_power_in < 0:
                self.world.point(f"power lost before a {operation}")
                self.world.after(0.0, self._lose_power)
                raise ProcessKilledError

    def _lose_power(self) -> None:
        if self.power:
            self.kill(power=True)
            self.world.after(self.world.chance.uniform(0.1, 3.0), self.start_all)

    def _around_commit(self, operation: str) -> None:
        self.processes["applier"].moment()

    # --- the disk's speed -------------------------------------------------------------------------

    def sync_seconds(self) -> float:
        """Return how long the next fdatasync takes."""
        chance = self.world.chance
        least = max(self.least_sync, self.disk_hangs_until - self.world.now)
        if chance.random() < 0.98:
            return least + chance.uniform(1e-4, 1e-3) + self.slow_sync * chance.random()
        return least + chance.uniform(1e-3, 0.1)

    # --- looking in -------------------------------------------------------------------------------

    @property
    def node(self) -> SimRaftNode | None:
        """The raft node, if it lives."""
        node: SimRaftNode | None = self.processes["raft-node"].actor
        return node

    def checked(self, process: Process) -> None:
        """Check the invariants after a process has handled a batch of messages."""
        if process.name == "raft-node":
            self.cluster.invariants.raft_turn(self)
        elif process.name == "applier":
            self.cluster.invariants.applied(self)
