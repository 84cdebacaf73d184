"""Simulates restores, second foundings and copies, which give members of one ID several histories.

Beside the ordinary nemesis, the operator restores or founds the whole cluster again, and gives one
member, the *stranger*, a data directory of another history. The stranger must never lead or follow
the others, and must stop. No other member may stop, unless it is empty. The operator then gives the
stranger the right directory, and the cluster must become whole.

The raft nodes' checks and the Gate (policy/origin/) are real. This module stands in for the pings.
"""

from __future__ import annotations

import copy
from dataclasses import replace
from itertools import permutations
from typing import Final

from tests.sim.cluster import Cluster, Report
from tests.sim.database import FIRST
from tests.sim.invariants import Invariants, require
from tests.sim.member import LOG
from tests.sim.network import Network
from tests.sim.replacement import ELECTION_SECONDS, PING_SECONDS
from tests.sim.restarts import Copyable
from tests.support.kv.memory import _Data
from trouped.actors.messages import PeerReceived
from trouped.kv.store import State
from trouped.policy.origin.gate import Claim, Gate
from trouped.policy.origin.identity import EMPTY, forked, restored
from trouped.raft.state import HardState, SnapshotMetadata
from trouped.storage.wal.log import Wal

POINTS: Final = ("empty member yielded", "stranger stopped")
REST_SECONDS: Final = 1.5


class Directory(Copyable):
    """A member on one data directory. It starts only while it is mounted and not refused."""

    def __init__(self, cluster: Cluster, id_: int) -> None:
        super().__init__(cluster, id_)
        self.is_refused = False
        self._number = self.world.chance.getrandbits(63)
        self._gate: tuple[int, Gate] | None = None

    def start_all(self) -> None:
        """Start whatever does not run."""
        if self.cluster.members[self.id] is self and not self.is_refused:
            super().start_all()

    def restore(self, backup: _Data) -> None:
        """Fill the directory as storage/bolt/restore.py does."""
        old = backup.state
        index = len(old.members)
        progress = replace(old.progress, applied_index=index, applied_term=1)
        state = State(progress, old.conf_state, members=old.members)
        self.database.files[FIRST] = replace(backup, state=state, kept={})
        self.database.set_current(FIRST)
        self.origin = restored(repr(progress).encode())
        with self.processes["raft-node"].running():
            wal = Wal.create(LOG, b"", self.files, segment_bytes=self._segment_bytes)
            wal.save_snapshot(SnapshotMetadata(index, 1, old.conf_state))
            wal.append([], HardState(term=1, vote=1, commit=index))
            wal.close()

    @property
    def session(self) -> int:
        """Identifies the transport's process."""
        return self._number + self.processes["transport"].incarnation

    @property
    def gate(self) -> Gate:
        """The verdicts of the transport's current process."""
        if self._gate is None or self._gate[0] != self.session:
            self._gate = self.session, Gate(ELECTION_SECONDS)
        return self._gate[1]

    def claim(self, peer: Directory) -> Claim:
        """Return what a ping to `peer` says."""
        seen = _have_run(self.database.store.committed)
        return Claim(self.origin, self.id in seen, peer.id in seen)


def _have_run(data: _Data) -> set[int]:
    """Return the members that have run. Simulated gateways open sessions, but publish no URLs."""
    return {session.member_id for session in data.state.sessions.values()}


class GatedNetwork(Network):
    """Carries only what the receiver's Gate admits."""

    def _admits(self, sender: int, receiver: int) -> bool:
        members = self._cluster.members
        return bool(members[receiver].gate.admits(sender, members[sender].session))

    def is_cut(self, sender: int, receiver: int) -> bool:
        """See Network."""
        return not self._admits(sender, receiver) or super().is_cut(sender, receiver)

    def passes(self, sender: int, receiver: int) -> bool:
        """See Network."""
        return self._admits(sender, receiver) and super().passes(sender, receiver)

    def send(self, sender: Directory, receiver: int, message: PeerReceived) -> None:
        """See Network."""
        if self._admits(sender.id, receiver):
            super().send(sender, receiver, message)


class Restoring(Cluster):
    """A cluster of fixed members, whose data directories the operator exchanges."""

    member_class = Directory
    sizes = (3, 3, 5)
    fault_seconds = (16.0, 30.0)
    faults = (
        *("partition", "weather", "kill_actor", "kill_soon", "lose_power", "lose_power_soon"),
        *("isolate_leader", "stalk", "transfer", "compact"),
    )
    members: dict[int, Directory]

    def __init__(self, seed: int, *, tracing: bool = False) -> None:
        super().__init__(seed, tracing=tracing)
        self.network = GatedNetwork(self)
        self.nemesis._pause = 1.5  # the operator acts only on a whole cluster
        self._backups: list[_Data | None] = [None]  # None stands for an empty directory
        self._retired: list[Directory] = []  # of earlier histories
        self._stranger: Directory | None = None
        self._rightful: Directory | None = None  # the directory in whose place the stranger runs
        self._is_restored = False

    def run(self) -> Report:
        """Start the pings and the operator, and run both phases."""
        self._ping()
        self._operate()
        return super().run()

    def serving(self) -> list[int]:
        """Return the members that a client may call."""
        return [id_ for id_, member in self.members.items() if member is not self._stranger]

    def agreed(self) -> bool:
        """Also require that the stranger has stopped, and that all members know one origin."""
        origins = {str(member.origin) for member in self.members.values()}
        return self._stranger is None and len(origins) == 1 and super().agreed()

    def _judge(self) -> None:
        if self._is_restored:  # the linearizability checker assumes an empty store at the start
            self.history = []
        super()._judge()

    def _ping(self) -> None:
        now, stranger = self.world.now, self._stranger
        if stranger is not None and stranger.node is not None:
            leader = stranger.node.core.raft.lead
            require(not leader, f"{stranger} has another history, but takes m{leader} as leader")
        running = [one for one in self.members.values() if one.processes["transport"].alive]
        for sender, member in permutations(running, 2):
            if Network.passes(self.network, sender.id, member.id):
                claims = member.claim(sender), sender.claim(member)
                is_admitted = member.gate.judge(sender.id, sender.session, *claims, now)
                require(is_admitted or stranger in (sender, member), f"{member} refuses {sender}")
        for member in running:
            if member.gate.must_yield_to(member.origin, self.members, now):
                self._stop(member)
        self.world.after(PING_SECONDS, self._ping)

    def _stop(self, member: Directory) -> None:
        is_stranger = member is self._stranger
        require(is_stranger or member.origin == EMPTY, f"{member} stops for a stranger")
        self.world.point("stranger stopped" if is_stranger else "empty member yielded")
        member.is_refused = True
        member.kill(power=False)
        self.world.after(self.world.chance.uniform(0.1, 1.0), self._repair, self._stranger)

    # --- the operator -----------------------------------------------------------------------------

    def _operate(self) -> None:
        if self._final:
            return
        members, chance = list(self.members.values()), self.world.chance
        is_whole = all(
            one.origin.is_settled and len(_have_run(one.database.durable)) == len(members)
            for one in members
        )
        if is_whole and self._stranger is None:
            if len(self._backups) == 1 or self.world.often(0.3):
                self._backups.append(chance.choice(members).database.store.committed)
            chance.choice((self._begin_again, self._replace_one))(chance.choice(members))
        self.world.after(chance.uniform(0.1, REST_SECONDS), self._operate)

    def _begin_again(self, odd: Directory) -> None:
        """Restore or empty all members, except that `odd` often gets other data, or keeps its."""
        backup, other = self.world.chance.choices(self._backups, k=2)
        self.world.fault("cluster restored" if backup else "cluster founded again")
        for member in self.members.values():
            member.kill(power=True)
        self._judge()
        self._retired += self.members.values()
        self.invariants, self.history, self._is_restored = Invariants(self.world), [], bool(backup)
        for id_ in self.members:
            self._mount(self._created(self, id_, backup))
        stranger = self._created(self._elsewhere(), odd.id, other)
        if stranger.origin != self.members[odd.id].origin:
            self._mount_stranger(stranger, "member given another backup, or none")
        elif self.world.often(0.8):
            self._mount_stranger(self._copied(odd), "member left on its old directory")

    def _replace_one(self, member: Directory) -> None:
        chance = self.world.chance
        earlier = [one for one in self._retired if one.id == member.id]
        if earlier and self.world.often(0.4):
            self._mount_stranger(self._copied(chance.choice(earlier)), "earlier history mounted")
        elif self.world.often(0.3):
            stranger = self._copied(member)
            stranger.origin = forked(member.origin, chance.getrandbits(64))
            self._mount_stranger(stranger, "copy interrupted in --force-new-cluster")
        else:
            stranger = self._created(self._elsewhere(), member.id, chance.choice(self._backups))
            self._mount_stranger(stranger, "member restored or emptied alone")

    def _repair(self, stranger: Directory | None) -> None:
        if stranger is not None and stranger is self._stranger:
            self._stranger = None
            self._mount(self._rightful)
        for member in self.members.values():
            if member.is_refused and member is not self._stranger:
                member.is_refused = False
                member.start_all()

    def _elsewhere(self) -> Restoring:
        """Return the cluster as a stranger has it: on the same network, with its own invariants."""
        elsewhere = copy.copy(self)
        elsewhere.invariants = Invariants(self.world)
        return elsewhere

    def _created(self, cluster: Restoring, id_: int, backup: _Data | None) -> Directory:
        member = Directory(cluster, id_)
        if backup is None:
            member.create(sorted(self.members))
        else:
            member.restore(backup)
        return member

    def _copied(self, original: Directory) -> Directory:
        member = Directory(self._elsewhere(), original.id)
        member.mount(original.copy_volume())
        return member

    def _mount_stranger(self, stranger: Directory, mistake: str) -> None:
        self.world.fault(mistake, f"{stranger}")
        self._stranger, self._rightful = stranger, self.members[stranger.id]
        self._mount(stranger)
        for client in self.clients:
            client._member = 0

    def _mount(self, member: Directory) -> None:
        self.members[member.id].kill(power=True)
        self.members[member.id], member.power = member, False
        self.world.after(self.world.chance.uniform(0.0, REST_SECONDS), member.start_all)
