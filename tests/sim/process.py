"""The processes of a simulated member, and the fake operating system under their actors.

The raft node and the applier are the real actors. Inside `installed`, they have a simulated
environment, and their base class's constructor, sockets and database file are replaced by name. A
process runs the same loop as the real mailbox: a Tick if one is due, queued messages, watched
descriptors, and then a Flush.

A process may be killed at any externally visible step: before each file change, before each send,
and around a commit. `die_in` counts these steps down. Each iteration of a raft node runs in a
greenlet, so that a sync can block it while the rest of the world goes on.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from math import inf
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, ClassVar, Final, Protocol

from greenlet import getcurrent, greenlet

from tests.sim.connections import SimHandshakes
from tests.sim.database import SimReader
from tests.sim.node import SimDurableLog, SimPeerSender
from tests.sim.world import InvariantBrokenError
from tests.support.actors.config import actor_config
from trouped.actors.applier import actor as applier
from trouped.actors.applier import disk_space
from trouped.actors.peering import admission, origin_file
from trouped.actors.raft_node import actor as raft_node
from trouped.actors.raft_node import (
    catch_up,
    conf_changes,
    core,
    origin_keeper,
    peer_connections,
    recovery,
    retention,
)
from trouped.actors.runtime.base import Actor
from trouped.actors.shared import markers
from trouped.actors.shared.peer_status import PeerStatus
from trouped.actors.shared.slots import Slot, cell_of
from trouped.environment import Environment, using
from trouped.kv import machine
from trouped.kv.cluster import Member as Facts
from trouped.kv.cluster import MemberChange, Past, check_member_change, remember
from trouped.kv.errors import EtcdError
from trouped.policy.egress import Marker
from trouped.storage.wal import replay
from trouped.storage.wal.errors import WalDiskError
from trouped.transport.local.mailbox import Flush, Tick
from trouped.transport.shm.table import BLOCK_SLOTS, Cell

if TYPE_CHECKING:
    from tests.sim.member import Member
    from tests.sim.world import World

NAMES: Final = ("raft-node", "applier", "gateway-0", "snapshotter", "transport", "lessor")
BATCH_MAX: Final = 256
READ_TAIL: Final = replay.Opening._read_tail


class ProcessKilledError(BaseException):
    """Raised to kill the running process. Actor code must not catch it."""


class SimTable:
    """The member's shared-memory table, which outlives every process."""

    def __init__(self) -> None:
        self.names = NAMES
        self.buffer = bytearray(8 * BLOCK_SLOTS * len(NAMES))
        self.slots = memoryview(self.buffer).cast("Q")

    def block(self, name: str) -> int:
        """See transport.shm.table.SharedTable."""
        return NAMES.index(name) * BLOCK_SLOTS

    def get(self, name: str, cell: int) -> int:
        """See transport.shm.table.SharedTable."""
        return self.slots[self.block(name) + cell]

    def word(self, name: str, metric: Slot | int) -> int:
        """Return the value of a slot or counter."""
        return self.slots[self.block(name) + cell_of(metric)]

    def set_slot(self, name: str, metric: Slot | int, value: int) -> None:
        """Set the value of a slot or counter."""
        self.slots[self.block(name) + cell_of(metric)] = value


class Source(Protocol):
    """Stands in for a descriptor."""

    def is_ready(self, events: int) -> bool:
        """Return whether the source is readable, or writable if `events` asks for that."""


class Inbox:
    """The timer and descriptor-watching parts of an actor's mailbox."""

    def __init__(self, process: Process) -> None:
        self._process = process
        self.next_tick = 0.0
        self.sources: dict[Source, tuple[Callable[[], None], int]] = {}
        """The raft node's direct connections, each with its callback and event mask."""

    def wake_at(self, when: float) -> None:
        """See transport.local.mailbox.Mailbox."""
        self.next_tick = min(self.next_tick, when)
        self._process.plan_tick()

    def watch(self, source: Source, callback: Callable[[], None], events: int = 0) -> None:
        """See transport.local.mailbox.Mailbox."""
        self.sources[source] = callback, int(events)

    def unwatch(self, source: Source) -> None:
        """See transport.local.mailbox.Mailbox."""
        del self.sources[source]

    def ready(self) -> list[Source]:
        """Return what epoll would."""
        return [source for source, (_, events) in self.sources.items() if source.is_ready(events)]


class SimLinks:
    """An actor's streams to the other actors of its member."""

    faults = None

    def __init__(self, process: Process) -> None:
        self._process = process

    def is_open(self, receiver: str) -> bool:
        """See transport.local.streams.Links."""
        return self._process.member.edges.is_open(self._process.name, receiver)

    def reopen(self, sender: str) -> None:
        """See transport.local.streams.Links."""
        self._process.member.edges.open_later(sender, self._process.name)

    def send(self, receiver: str, body: object, items: int = 1) -> bool:
        """See transport.local.streams.Links."""
        self._process.moment()
        return self._process.member.edges.send(self._process.name, receiver, body)


class Process:
    """One process of a member. `actor` is set while it lives."""

    def __init__(self, member: Member, name: str, make: Callable[[Process], Any]) -> None:
        self.member = member
        self.world: World = member.world
        self.name = name
        self._make = make
        self.actor: Any = None
        self.incarnation = 0
        self.die_in = -1
        self.frozen_until = 0.0
        self.inbox = Inbox(self)
        self.queue: deque[object] = deque()
        self._turn_at = -1.0
        self._tick_at = -1.0
        self._iteration: greenlet | None = None  # set from its start to its end
        self._was_poked = False  # while it was blocked

    @property
    def is_blocked(self) -> bool:
        """Whether the process is in the middle of a sync."""
        return self._iteration is not None and self._iteration is not getcurrent()

    @property
    def alive(self) -> bool:
        """Whether the process runs (or is frozen)."""
        return self.actor is not None

    def start(self) -> None:
        """Start a new incarnation. It may die while it starts."""
        assert self.actor is None
        self.incarnation += 1
        self.queue.clear()
        self.inbox = Inbox(self)
        self.inbox.next_tick = self.member.local_now()
        self._turn_at = self._tick_at = -1.0
        with self.running():
            self.actor = self._make(self)
            self.actor.on_start()
            self.member.edges.started(self.name)
            self.plan_tick()

    def kill(self) -> None:
        """SIGKILL."""
        actor, self.actor = self.actor, None
        self.die_in = -1
        self.frozen_until = 0.0
        if self.is_blocked:
            self.unwind()
        self.member.died(self, actor)

    def freeze(self, seconds: float) -> None:
        """SIGSTOP, and SIGCONT later."""
        self.frozen_until = max(self.frozen_until, self.world.now + seconds)

    def moment(self) -> None:
        """Mark an externally visible step, at which a pending kill may strike."""
        if self.die_in >= 0:
            self.die_in -= 1
            if self.die_in < 0:
                raise ProcessKilledError

    def block(self, seconds: float) -> None:
        """Suspend the running iteration for a while. Outside an iteration, no time passes."""
        iteration = self._iteration
        if iteration is getcurrent():
            self.member.checked(self)
            if seconds > 0.2:
                self.world.trace(f"{self.member} {self.name}: syncs for {seconds:.1f} s")
            self.world.after(seconds, self._resume, iteration)
            MACHINE.blocked.append(self)
            try:
                iteration.parent.switch()
            finally:
                MACHINE.blocked.remove(self)
                MACHINE.process = self

    def _resume(self, iteration: greenlet) -> None:
        if self.frozen_until > self.world.now and not iteration.dead:
            self.world.at(self.frozen_until, self._resume, iteration)
        elif not iteration.dead:
            _run_until_blocked(iteration.switch)

    def unwind(self) -> None:
        """End the blocked iteration now, and not whenever it is garbage collected."""
        self._iteration.parent = getcurrent()
        _run_until_blocked(self._iteration.throw)

    def running(self) -> Running:
        """Return a context in which code runs as this process."""
        return Running(self)

    # --- the event loop ---------------------------------------------------------------------------

    def deliver(self, message: object) -> None:
        """Put a message into the mailbox."""
        if self.actor is not None:
            self.queue.append(message)
            self.poke()

    def poke(self, delay: float | None = None) -> None:
        """Schedule an iteration of the event loop."""
        if self._turn_at >= 0:
            return
        chance = self.world.chance
        if delay is None:
            delay = chance.uniform(2e-5, 2e-4) if chance.random() < 0.98 else chance.random() / 50
        self._turn_at = self.world.now + delay
        self.world.after(delay, self._turn, self.incarnation)

    def plan_tick(self) -> None:
        """See to it that the next Tick comes when it is due."""
        # Wake slightly late: if rounding made it early, the Tick would not be due yet.
        due = self.member.world_time(self.inbox.next_tick) + 1e-6
        if self._tick_at < 0 or due < self._tick_at:
            self._tick_at = max(due, self.world.now)
            self.world.at(self._tick_at, self._wake, self.incarnation)

    def _wake(self, incarnation: int) -> None:
        if incarnation == self.incarnation and self.actor is not None:
            self._tick_at = -1.0
            self.poke(0.0)

    def _turn(self, incarnation: int) -> None:
        if incarnation != self.incarnation or self.actor is None:
            return
        if self.frozen_until > self.world.now:
            self.world.at(self.frozen_until, self._turn, incarnation)
            return
        self._turn_at = -1.0
        self._was_poked = self._iteration is not None
        if self.name != "raft-node":
            self._iterate()
        elif self._iteration is None:
            self._iteration = _IDLE.pop() if _IDLE else greenlet(_work)
            _run_until_blocked(self._iteration.switch, [self._iterate])

    def _iterate(self) -> None:
        actor = self.actor
        try:
            with self.running():
                self._take(actor)
        finally:
            self._iteration = None
        if self.actor is actor:
            self.plan_tick()
            if self.queue or self.inbox.ready() or self._was_poked:
                self.poke()
            self.member.checked(self)

    def _take(self, actor: Any) -> None:
        now = self.member.local_now()
        if now >= self.inbox.next_tick:
            self.inbox.next_tick = now + actor.tick_seconds
            actor.on_receive(Tick(now))
        for _ in range(min(BATCH_MAX, len(self.queue))):
            actor.on_receive(self.queue.popleft())
        for source in self.inbox.ready():
            if source in self.inbox.sources:
                self.inbox.sources[source][0]()
        actor.on_receive(Flush())


_IDLE: Final[list[greenlet]] = []
"""Greenlets are reused, because making one costs more than most iterations do."""


def _work(jobs: list[Callable[[], None]]) -> None:
    while True:
        jobs.pop()()  # an idle greenlet must not keep a world alive
        _IDLE.append(getcurrent())
        jobs = getcurrent().parent.switch()


def _run_until_blocked(switch: Callable[..., object], *arguments: object) -> None:
    before = MACHINE.process
    try:
        switch(*arguments)
    finally:
        MACHINE.process = before


class Running:
    """A context in which code runs as one process. Its member handles kills and exceptions."""

    __slots__ = ("_before", "_process")

    def __init__(self, process: Process) -> None:
        self._process = process
        self._before = MACHINE.process

    def __enter__(self) -> None:
        self._before, MACHINE.process = MACHINE.process, self._process

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, _: object
    ) -> bool:
        process = self._process
        try:
            if isinstance(error, ProcessKilledError):
                process.world.point(f"killed in the middle of a turn: {process.name}")
                process.kill()
                return True
            return error is not None and process.member.failed(process, error)
        finally:
            MACHINE.process = self._before


class Machine(Environment):
    """The clock, randomness and threads of whichever process is running."""

    process: Process = None  # type: ignore[assignment]
    blocked: ClassVar[list[Process]] = []

    def monotonic(self) -> float:
        """Return the member's CLOCK_MONOTONIC."""
        return self.process.member.local_now()

    def monotonic_ns(self) -> int:
        """Return the member's CLOCK_MONOTONIC in ns."""
        return int(self.monotonic() * 1e9)

    def boottime_ns(self) -> int:
        """Return CLOCK_BOOTTIME, which is CLOCK_MONOTONIC here, in ns."""
        return self.monotonic_ns()

    def sleep(self, seconds: float) -> None:
        """Fail: an actor must not sleep in the simulation."""
        raise AssertionError("an actor sleeps")

    def random(self) -> random.Random:
        return random.Random(self.process.world.chance.getrandbits(64))

    def executor(self, name: str, threads: int = 1) -> SimExecutor:
        return SimExecutor()

    def random_bytes(self, count: int) -> bytes:
        return self.process.world.chance.randbytes(count)


MACHINE: Final = Machine()


class SimExecutor:
    """Stands in for the thread that preallocates segments, which takes as long as a sync."""

    def __init__(self) -> None:
        self._process = MACHINE.process
        self._incarnation = self._process.incarnation

    def submit(self, work: Callable[[], None]) -> Future[None]:
        """See concurrent.futures.Executor."""
        future: Future[None] = Future()
        self._process.world.after(self._process.member.sync_seconds(), self._run, work, future)
        return future

    def _run(self, work: Callable[[], None], future: Future[None]) -> None:
        process = self._process
        if not process.alive or process.incarnation != self._incarnation:
            return
        if process.is_blocked or process.frozen_until > process.world.now:
            process.world.after(process.member.sync_seconds(), self._run, work, future)
            return
        with process.running():
            try:
                future.set_result(work())
            except WalDiskError as error:
                future.set_exception(error)


class NullLog:
    """A logger that writes only to the simulation's trace."""

    def info(self, text: str, **fields: object) -> None:
        """Add the line to the trace, if tracing is on."""
        process = MACHINE.process
        if process.world.tracing:
            process.world.trace(f"m{process.member.id} {process.name}: {text} {fields}")

    debug = warning = error = info


def _construct(actor: Any, context: Any) -> None:
    """Stand in for Actor.__init__: no thread, no socket."""
    process = context.process
    actor.context = context
    actor.name = context.name
    actor.shm = process.member.shm
    actor.log = NullLog()
    actor.links = SimLinks(process)
    actor.actor_inbox = process.inbox
    actor.failure = None
    actor.send = actor.links.send
    actor.observer = SimpleNamespace(
        note=lambda *_: None,
        peer_received=lambda handler, sender, lane, payloads, size: handler(sender, payloads),
        peer_sent=lambda *_: None,
    )
    actor._shm_slots = actor.shm.slots
    actor._block = actor.shm.block(context.name)
    actor.metrics = actor._shm_slots[actor._block + Cell.METRICS :]
    actor._bound = {cls: getattr(actor, name) for cls, name in actor._handlers.items()}


def _receive(actor: Any, message: Any) -> None:
    """Stand in for Actor.on_receive: dispatch alone."""
    actor._bound[type(message)](message)


def _read_tail(opening: Any) -> Any:
    """Stand in for Opening._read_tail: do the same, and note what an unsynced roll has left."""
    segments = len(opening._found)
    found = READ_TAIL(opening)
    point = MACHINE.process.world.point
    if opening._behind:
        point("log opened whose roll was not synced")
    if len(opening._found) < segments:
        point("segment dropped that began behind lost records")
    return found


def context_of(process: Process, config: dict[str, Any]) -> SimpleNamespace:
    """Return what an actor is constructed with."""
    return SimpleNamespace(
        process=process,
        name=process.name,
        config=actor_config(**config),
        data_dir=Path("/sim"),
        run_dir=Path("/sim/run"),
        member_name="m",
    )


def _confirm_copy(data_dir: Path, index: int, *, is_independent: bool) -> list[Path]:
    member = MACHINE.process.member
    member.copy_markers = {marked for marked in member.copy_markers if marked > index}
    return []


def _origin_source() -> random.Random:
    """Return randomness that leaves the world's alone, so that saved seeds keep their faults."""
    return random.Random(f"{MACHINE.process.member} {MACHINE.process.world.now}")


def _database() -> Any:
    return MACHINE.process.member.database


def _answering_pings() -> dict[int, Member]:
    """Return the peers that the running member's transport reaches in both directions."""
    member = MACHINE.process.member
    is_cut = member.cluster.network.is_cut
    return {
        id_: peer
        for id_, peer in member.cluster.members.items()
        if peer is not member and peer.power
        if not is_cut(id_, member.id) and not is_cut(member.id, id_)
    }


def _reported_index(_: PeerStatus, id_: int) -> int:
    """Stand in for PeerStatus.index_of."""
    peer = _answering_pings().get(id_)
    return peer.database.store.committed.state.progress.applied_index if peer else 0


def _remember(past: Past, members: dict[int, Facts], change: MemberChange) -> Past:
    """Assert that the leader validated a client's membership change, and appended it once."""
    if change.request:
        if change.request in past.requests:
            raise InvariantBrokenError(f"{change} is applied twice")
        if change.after != past.newest:
            raise InvariantBrokenError(f"{change} was checked against other members")
        try:
            check_member_change(members, past, change, learners_max=1)
        except EtcdError as error:
            raise InvariantBrokenError(f"{change} does not fit: {error}") from error
    return remember(past, members, change)


def set_sizes(message_bytes: int, inflight: int) -> None:
    """Set the Raft core's limits on message size and on appends in flight."""
    core.MSG_BYTES_MAX = message_bytes  # type: ignore[misc]
    core.INFLIGHT_MAX = inflight  # type: ignore[misc]


class _Ballast:
    present = True

    def __init__(self, directory: Path) -> None:
        pass

    def keep(self) -> bool:
        return True

    def release(self) -> int:
        return 0


@contextmanager
def installed() -> Iterator[None]:
    """Patch the actors' modules so that they run on the simulated machine."""
    replaced: list[tuple[Any, str, Any]] = [
        (Actor, "__init__", _construct),
        (Actor, "on_receive", _receive),
        (raft_node, "recover", lambda context, log, at, _: MACHINE.process.member.recover(at)),
        (recovery, "mark", lambda data_dir, marker: None),
        (origin_keeper, "write_origin", lambda _, one: MACHINE.process.member.write_origin(one)),
        (markers, "mark_copied", lambda _, at, **__: MACHINE.process.member.copy_markers.add(at)),
        (markers, "copied_at", lambda _: max(MACHINE.process.member.copy_markers, default=0)),
        (markers, "confirm", _confirm_copy),
        (markers, "save_dispute", lambda _, new: setattr(MACHINE.process.member, "dispute", new)),
        (markers, "present", lambda _: {Marker.DISPUTE} if MACHINE.process.member.dispute else ()),
        (markers, "save_baseline", lambda _, at: setattr(MACHINE.process.member, "baseline", at)),
        (markers, "load_baseline", lambda _: MACHINE.process.member.baseline),
        (markers, "load_dispute", lambda _: MACHINE.process.member.dispute),
        (origin_file, "env", SimpleNamespace(random=_origin_source)),
        (admission, "LEAVE_SECONDS", inf),  # a removed member stays and disrupts
        (PeerStatus, "longest_active", lambda _, members: min(members, default=0)),
        (PeerStatus, "index_of", _reported_index),
        (PeerStatus, "answered_after", lambda *_: _answering_pings()),
        (conf_changes, "Reader", lambda directory: SimReader(_database())),
        (machine, "remember", _remember),
        (raft_node, "PeerSender", SimPeerSender),
        (raft_node, "DurableLog", SimDurableLog),
        (
            peer_connections,
            "Handshakes",
            lambda identity, *_: SimHandshakes(MACHINE.process, identity),
        ),
        (retention, "is_enabled", lambda _: bool(MACHINE.process.member.cluster.retained_bytes)),
        (
            retention,
            "database_file_bytes",
            lambda _: 2 * MACHINE.process.member.cluster.retained_bytes,
        ),
        (retention, "lacks_inodes", lambda *_: False),
        (catch_up, "STEP_BYTES", 400),
        (catch_up, "BYTES_PER_SECOND", 200_000),
        (replay.Opening, "_read_tail", _read_tail),
        (disk_space, "Ballast", _Ballast),
        (disk_space.DiskSpace, "measure", lambda disk, store: disk.publish()),
        (applier, "open_or_create", lambda directory: _database().open()),
        (applier, "SqliteStore", lambda store: _database().adopt(store)),
        (applier, "generation", lambda directory: _database().current),
        (
            applier,
            "set_current",
            lambda directory, name: _database().set_current(name),
        ),
        (
            applier,
            "open_installed",
            lambda directory, term, index: _database().open_installed(term, index),
        ),
    ]
    sizes = ("MSG_BYTES_MAX", "INFLIGHT_MAX")
    replaced += [(core, name, getattr(core, name)) for name in sizes]
    replaced.append((applier, "APPLY_SECONDS_MAX", inf))  # the limit is meant for a real clock
    before = [(where, name, getattr(where, name)) for where, name, _ in replaced]
    for where, name, value in replaced:
        setattr(where, name, value)
    with using(MACHINE):
        try:
            yield
        finally:
            while MACHINE.blocked:
                MACHINE.blocked[0].unwind()
            for where, name, value in before:
                setattr(where, name, value)
