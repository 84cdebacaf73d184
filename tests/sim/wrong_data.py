"""Gives one member wrong data: its state machine miscalculates, or a bit of its Raft log flips.

The member must stop by itself, and --manage-members then replaces it. No other member may stop.

The wrong result is a put that also writes a key which no client has asked for. A prober reads that
key linearizably, and so measures for how long the member serves wrong data. The simulated database
has no pages, so their checksums are tested on real members only.
"""

from __future__ import annotations

from typing import Any, Final

from tests.sim.clients import Call, Client
from tests.sim.cluster import Cluster, Report
from tests.sim.invariants import require
from tests.sim.member import LOG, Member
from tests.sim.nemesis import Nemesis
from tests.sim.process import Process
from tests.sim.replacement import Host, Replacing
from trouped.actors.applier.actor import Applier
from trouped.actors.shared.transport_state import TransportState
from trouped.kv.store import SUB_MAX, row_id
from trouped.policy.egress import Trust
from trouped.scenario.checker.model import Answer, Range
from trouped.storage.fs.failures import DivergedError, LogMismatchError
from trouped.storage.wal.errors import WalCorruptError

WRONG_KEY: Final = b"wrong"
DETECTION_SECONDS: Final = 5.0
OPERATOR_SECONDS: Final = 20.0
PROBE_SECONDS: Final = 0.1
POINTS: Final = (
    "CORRUPT alarm raised",
    "member stopped by DivergedError",
    "member stopped by WalCorruptError",
    "wrong read served",
)


def _is_wrong(member: Member) -> bool:
    return WRONG_KEY in member.database.store.committed.latest


def _is_disputed(member: Member) -> bool:
    return TransportState(member.shm).trust == Trust.DISPUTED


class NeedsRecoveryError(Exception):
    """Snapshots have spread the wrong data so far that only a forced recovery can help."""


class MiscalculatingApplier(Applier):
    """Writes WRONG_KEY with the next change, if its member is to miscalculate."""

    def _execute(self, *arguments: Any) -> Any:
        member, before = self.context.process.member, self._machine.revision
        answers = super()._execute(*arguments)
        if member.miscalculates and self._machine.revision > before and not _is_wrong(member):
            writer = self._machine._writer
            writer._changes.append((row_id(self._machine.revision, SUB_MAX), WRONG_KEY, b"", 0))
            writer.values[WRONG_KEY] = b""
        return answers


class FallibleMember(Member):
    """A member that stops for good when it finds that its data is wrong."""

    cluster: WrongData
    miscalculates = False

    def failed(self, process: Process, error: BaseException) -> bool:
        if not isinstance(error, DivergedError | LogMismatchError | WalCorruptError):
            return super().failed(process, error)
        require(
            self is self.cluster.victim or _is_wrong(self),
            f"false alarm: {self} stops with {error!r}",
        )
        self.world.point(f"member stopped by {type(error).__name__}")
        host = next(host for host in self.cluster.hosts.values() if host.member is self)
        self.cluster.wipe(host)
        return True

    def checked(self, process: Process) -> None:
        if process.name != "applier" or not _is_wrong(self):
            super().checked(process)


class Prober(Client):
    """Reads WRONG_KEY from the victim, without waiting for the previous answer."""

    cluster: WrongData
    wrong_reads = 0

    def start(self) -> None:
        process = self.cluster.victim.processes["gateway-0"]
        # As in EgressGate, which the simulated gateway lacks.
        if process.alive and TransportState(process.member.shm).trust < Trust.DOUBTED:
            call = Call(self, 0, Range(WRONG_KEY))
            self.cluster.world.after(1.0, call.expired)
            with process.running():
                process.actor.call(call)
        self.cluster.world.after(PROBE_SECONDS, self.start)

    def told(self, call: Call, answer: Answer) -> None:
        if answer.body.kvs:
            self.cluster.world.point("wrong read served")
            self.wrong_reads += 1
            require(self.wrong_reads * PROBE_SECONDS <= DETECTION_SECONDS, "wrong reads go on")

    def unanswered(self, call: Call) -> None:
        """A refusal is a right answer."""


class WrongData(Replacing):
    """A cluster in which one member's data goes wrong, amid other faults."""

    applier = MiscalculatingApplier
    member_class = FallibleMember
    fault_seconds = (12.0,)
    # The detection time presumes transports and appliers that run.
    faults = ("partition", "isolate_leader", "weather", "transfer", "kill_member", "lose_power")

    def run(self) -> Report:
        chance = self.world.chance
        self.nemesis = Nemesis(self)
        self._undisputed_at = max(self.fault_seconds)
        self.victim: Any = chance.choice(list(self.members.values()))
        fault = chance.choice((self._miscalculate, self._miscalculate, self._damage))
        self.world.after(chance.uniform(1.0, 5.0), fault)
        Prober(self, 0).start()
        try:
            return super().run()
        except NeedsRecoveryError:
            return self.report()

    def doubted(self, member: Member) -> None:
        require(bool(self.world.faults["wrong result"]), f"false alarm: {member} doubts its state")

    def agreed(self) -> bool:
        """Also require that the wrong data is gone, and that the alarm has been withdrawn."""
        hosts = [host for host in self.hosts.values() if host.member]
        wrong = [host for host in hosts if _is_wrong(host.member)]
        if not any(_is_disputed(host.member) for host in hosts):
            self._undisputed_at = self.world.now
        elif self.world.now > self._undisputed_at + OPERATOR_SECONDS:
            self._settle_dispute(wrong)
        if (leader := self.leader()) and leader.database.store.committed.state.alarms:
            self.world.point("CORRUPT alarm raised")
            return False
        return not wrong and super().agreed()

    def _last_calls(self) -> None:
        self.victim.miscalculates = False  # no time would be left to notice
        super()._last_calls()

    def _judge(self) -> None:
        self.members = {id_: one for id_, one in self.members.items() if not one.is_wiped}
        super()._judge()

    def _settle_dispute(self, wrong: list[Host]) -> None:
        """Do as the manual says when the deciding member would first need a snapshot."""
        if 2 * len(wrong) >= len(self.hosts):
            require(all(_is_disputed(host.member) for host in wrong), "a wrong copy serves")
            self.world.point("wrong copies disputed")
            raise NeedsRecoveryError
        self.world.point("dispute settled by the operator")
        for host in wrong:
            self.wipe(host)
        for member in self.members.values():
            member.dispute = {}
            if member.power:
                member.kill(power=True)
                member.start_all()

    def _miscalculate(self) -> None:
        self.world.fault("wrong result", f"{self.victim}")
        self.victim.miscalculates = True

    def _damage(self) -> None:
        """Flip a bit of the Raft log, and restart the member.

        The bit is in the first half of a segment's records. After a crash, damage to the very last
        records cannot be told from a torn write.
        """
        victim, chance = self.victim, self.world.chance
        self.world.fault("bit flipped", f"{victim}")
        if victim.power:
            victim.kill(power=True)
        file = victim.files._file(LOG / chance.choice(sorted(victim.files.list(LOG))))
        if written := len(file.content.rstrip(b"\0")):
            offset, bit = chance.randrange(written // 2), 1 << chance.randrange(8)
            file.content[offset] ^= bit
            file.cache[offset] ^= bit
        victim.start_all()


class RestoredApplier(Applier):
    """Begins the rolling hash with a value that depends on the member."""

    def _load_machine(self) -> None:
        super()._load_machine()
        if not self._applied_index:
            self._machine._writer.hash = self.context.process.member.id % 2


class RestoredApart(Cluster):
    """Members with equal data and different rolling hashes. None may ever doubt its data."""

    applier = RestoredApplier
    sizes = (3, 3, 5)
    # No member is added: it could replay the Raft log from index 1, which no restored cluster has.
    faults = WrongData.faults

    def run(self) -> Report:
        self.state_checks.hides_origin = True
        return super().run()

    def common_hash(self, member: Member) -> int:
        is_rehashed = member.database.store.committed.state.rehash.ended_index
        return super().common_hash(member) if is_rehashed else 0

    def agreed(self) -> bool:
        if (leader := self.leader()) and leader.database.store.committed.state.rehash.ended_index:
            self.world.point("keys rehashed")
        return super().agreed()
