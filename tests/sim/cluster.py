"""Runs one seed: a phase of faults that tests safety, and then a phase that tests liveness.

In phase one, clients send requests while the nemesis injects faults. In phase two, all faults are
healed. Within a bounded time there must be a leader, every client call must be answered, and all
members of the configuration must hold the same state. Finally the clients' history must be
linearizable, and must contain every acknowledged write exactly once. `run_seed(7)` returns the
Report.
"""

from __future__ import annotations

import traceback
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from types import TracebackType
from typing import Any

from tests.sim.clients import Client
from tests.sim.invariants import Invariants, require
from tests.sim.member import Member
from tests.sim.nemesis import Nemesis
from tests.sim.network import Network
from tests.sim.node import SimRaftNode
from tests.sim.process import installed, set_sizes
from tests.sim.state_checks import StateChecks
from tests.sim.world import World
from trouped.actors.applier.actor import Applier
from trouped.actors.messages import PeerLinks
from trouped.kv.cluster import Member as MemberFacts
from trouped.kv.store import Session
from trouped.raft.errors import RaftError
from trouped.scenario.checker.linearizability import check
from trouped.scenario.checker.model import Put, Range
from trouped.scenario.checker.verdict import Operation, UndecidedError

MEMBERS_MAX = 6
CLIENTS = 4
JUDGE_STEPS_MAX = 500_000  # a few seconds; a search that needs more would hardly ever finish


@dataclass(slots=True)
class Report:
    """The outcome of one seed."""

    seed: int
    error: str = ""
    seconds: float = 0.0
    """The simulated duration."""
    events: int = 0
    operations: int = 0
    unknown: int = 0
    undecided: bool = False
    """Whether the linearizability check gave up at its step limit."""
    elections: int = 0
    recovery_seconds: float = 0.0
    """From healing until all members agreed."""
    faults: Counter[str] = field(default_factory=Counter)
    points: Counter[str] = field(default_factory=Counter)
    log: list[str] = field(default_factory=list)


class Cluster:
    """The members, network, clients and checkers of one run."""

    raft_node: Callable[[Any], Any] = SimRaftNode
    applier: Callable[[Any], Any] = Applier
    member_class: type[Member] = Member
    sizes: tuple[int, ...] = (1, 3, 3, 3, 5)
    faults: tuple[str, ...] = ()
    """The faults that the nemesis may choose from. If empty, each seed picks its own."""
    fault_seconds: tuple[float, ...] = (4.0, 8.0, 16.0)
    recovery_seconds_max = 40.0
    direct_links: bool | None = None
    """Whether raft nodes use direct connections. None means that they do in odd seeds."""
    reads_back: bool | None = None
    """Whether followers catch up from the Raft log on disk. None means in one seed of four."""

    def __init__(self, seed: int, *, tracing: bool = False, world: World | None = None) -> None:
        """`world` is given to a cluster that runs beside another one."""
        self.world = world or World(seed, tracing=tracing)
        self.has_direct_links = bool(seed % 2) if self.direct_links is None else self.direct_links
        chance = self.world.chance
        reads_back = seed % 8 >= 6 if self.reads_back is None else self.reads_back
        self.retained_bytes = chance.choice((4 << 10, 1 << 30, 1 << 30)) if reads_back else 0
        self.invariants = Invariants(self.world)
        self.config: dict[str, Any] = {
            "heartbeat_interval_ms": 100,
            "election_timeout_ms": 1000,
            "snapshot_count": chance.choice((3, 15, 60)),
            "snapshot_catchup_entries": chance.choice((0, 0, 5, 40)),
            "max_wals": chance.choice((0, 1, 3)),
            "pre_vote": chance.random() < 0.8,
            "initial_election_tick_advance": chance.random() < 0.7,
        }
        set_sizes(
            chance.choice((1, 300, 512 << 10)),
            chance.choice((2, 20, 512)),
        )
        self.members: dict[int, Member] = {}
        self.network = Network(self)
        self.history: list[Operation] = []
        self.undecided = False
        self.calls = 0
        self.values = 0
        self.big_values = chance.random() < 0.05
        self.think_seconds = chance.choice((0.05, 0.15, 0.4))
        founders = list(range(1, chance.choice(self.sizes) + 1))
        for id_ in founders:
            self.add_member(id_, founders)
        self.clients = [Client(self, number) for number in range(1, CLIENTS + 1)]
        self.nemesis = Nemesis(self)
        self.state_checks = StateChecks(self)
        self._final = False

    def initial_member(self, id_: int) -> MemberFacts:
        """Return what the initial configuration says about a member."""
        return MemberFacts(id_)

    def add_member(self, id_: int, founders: list[int]) -> Member:
        """Make a member and start it."""
        member = self.members[id_] = self.member_class(self, id_)
        member.create(founders)
        member.start_all()
        return member

    def lost(self, member: Member) -> None:
        """Handle the death of a whole member. Peers may see their connections close."""
        for other in self.members.values():
            if other is not member and self.world.often(0.7):
                other.processes["raft-node"].deliver(PeerLinks([], [member.id]))

    def common_hash(self, member: Member) -> int:
        """Return a member's rolling hash, if all members must have the same."""
        return member.database.store.committed.state.progress.hash

    def doubted(self, member: Member) -> None:
        """Handle a member whose state hash differs from a peer's."""
        require(False, f"false alarm: {member} doubts its state")

    def leader(self) -> Member | None:
        """Return the member that leads the highest term, if any does."""
        leading = [m for m in self.members.values() if m.node is not None and m.node.core.is_leader]
        return max(leading, key=_term_of, default=None)

    def voters(self) -> set[int]:
        """Return all members of the leader's configuration, learners as well."""
        leader = self.leader()
        if leader is None or leader.node is None:
            return set()
        config = leader.node.core.raft.tracker.config
        return set(config.all_voters() | config.learners)

    def serving(self) -> list[int]:
        """Return the members that a client may call."""
        return sorted(self.voters() or self.members) if self._final else sorted(self.members)

    # --- phases -----------------------------------------------------------------------------------

    def run(self) -> Report:
        """Run both phases. Raises InvariantBrokenError and whatever an actor raises."""
        world = self.world
        for client in self.clients:
            client.start()
        self.nemesis.start()
        world.run(world.chance.choice(self.fault_seconds))
        self.nemesis.stop()
        healed = world.now
        self.nemesis.heal()
        self._final = True
        world.run(healed + world.chance.uniform(0.5, 3.0))
        for client in self.clients:
            client.stopped = True
        deadline = healed + self.recovery_seconds_max
        while not self.agreed():
            require(world.now < deadline, f"no recovery: {self._why_not()}")
            self._leave_joint()
            world.run(world.now + 0.25)
        recovered = world.now - healed
        self._last_calls()
        self._judge()
        report = self.report()
        report.recovery_seconds = recovered
        return report

    def report(self) -> Report:
        """Return what has been counted so far."""
        world = self.world
        return Report(
            seed=world.seed,
            seconds=world.now,
            events=world.events,
            operations=len(self.history),
            unknown=sum(op.returned is None for op in self.history),
            undecided=self.undecided,
            elections=self.invariants.elections,
            faults=world.faults,
            points=world.points,
            log=world.log,
        )

    def agreed(self) -> bool:
        """Return whether there is a leader, all members are caught up, and no client is waiting."""
        leader = self.leader()
        if leader is None or leader.node is None or any(client.busy for client in self.clients):
            return False
        raft = leader.node.core.raft
        if raft.tracker.config.voters_outgoing:
            return False
        last = raft.log.last_index
        return all(
            self.members[id_].database.store.committed.state.progress.applied_index == last
            for id_ in self.voters()
        )

    def _why_not(self) -> str:
        leader = self.leader()
        busy = [client.id for client in self.clients if client.busy]
        lines = [f"leader {leader}, clients waiting: {busy}"]
        for member in self.members.values():
            progress = member.database.store.committed.state.progress
            node = member.node
            said = str(node.core.status()) if node is not None else "no raft node"
            lines.append(f"{member} applied {progress.applied_index} {said}")
        return "\n".join(lines)

    def _leave_joint(self) -> None:
        leader = self.leader()
        if leader is None or leader.node is None:
            return
        config = leader.node.core.raft.tracker.config
        if config.voters_outgoing and not config.auto_leave:
            with leader.processes["raft-node"].running(), suppress(RaftError):
                leader.node.core.propose_conf_change(None)
            leader.processes["raft-node"].poke()

    def _last_calls(self) -> None:
        """Require one more successful write and read from every client.

        A gateway may discover only now that its session was closed, because its member was removed
        and added again. It then restarts, and the call is repeated.
        """
        for is_read in (False, True):
            waiting = list(self.clients)
            for _ in range(3):
                for client in waiting:
                    self.values += 1
                    put = Put(b"k%d" % client.id, b"%d" % self.values)
                    client.act(Range(b"k", b"l") if is_read else put)
                deadline = self.world.now + 15.0
                while any(client.busy for client in waiting):
                    text = "a call in a healthy cluster is not answered"
                    require(self.world.now < deadline, text)
                    self.world.run(self.world.now + 0.05)
                waiting = [client for client in waiting if not client.answered_last]
                self.world.run(self.world.now + 0.3 * bool(waiting))
            require(not waiting, "calls in a healthy cluster fail")

    def _judge(self) -> None:
        """Check the history, and that members with the same applied index have the same state."""
        for op in self.history:
            if op.returned is not None and isinstance(op.request, Put):
                assert op.answer is not None
                put_at = self.invariants.put_at(op.request.value)
                text = f"acknowledged at {op.answer.revision}, applied at {put_at}: {op.request}"
                require(put_at == op.answer.revision, text)
        try:
            verdict = check(self.history, steps_max=JUDGE_STEPS_MAX)
        except UndecidedError:
            self.undecided = True
        else:
            require(bool(verdict), verdict.text)
        states: dict[int, Any] = {}
        for member in self.members.values():
            data = member.database.store.committed
            state = data.state
            answers = _answers(data.kept, state.sessions)
            members = state.members, state.past
            now = data.latest, state.conf_state, state.sessions, members, answers
            index = data.state.progress.applied_index
            require(states.setdefault(index, now) == now, f"{member} differs at {index}")


def _answers(kept: dict[int, Any], sessions: dict[int, Session]) -> dict[tuple[int, int], Any]:
    """Return every result that is kept and still asked for, by session and request."""
    return {
        (session, first + place): result
        for session, by_index in kept.items()
        for runs in by_index.values()
        for first, results in runs
        for place, result in enumerate(results)
        if session in sessions and first + place >= sessions[session].mark
    }


def _term_of(member: Member) -> int:
    assert member.node is not None
    return member.node.core.raft.term


def run_seed(seed: int, *, tracing: bool = False, make: Callable[..., Cluster] = Cluster) -> Report:
    """Run one seed; an error is in the report, with its traceback, never raised."""
    with installed():
        cluster = make(seed, tracing=tracing)
        run = _Run(cluster)
        with run:
            run.report = cluster.run()
    return run.report


class _Run:
    """Turns any exception of a run into the error of its report."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.report = Report(cluster.world.seed)

    def __enter__(self) -> None:
        pass

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trail: TracebackType | None,
    ) -> bool:
        if not isinstance(error, Exception):
            return False
        self.report = self._cluster.report()
        lines = "".join(traceback.format_tb(trail))
        self.report.error = f"{type(error).__name__}: {error}\n{lines}"
        return True
