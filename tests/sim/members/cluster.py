"""One run: starts a seed's members, clients and faults, and waits until all has recovered."""

from __future__ import annotations

import asyncio
import sys
from collections import Counter
from contextlib import suppress
from pathlib import Path

import msgpack

from tests.sim.members.client import Client
from tests.sim.members.contracts import ContractCheck
from tests.sim.members.disk import FaultyDisks
from tests.sim.members.history import History
from tests.sim.members.member import Member
from tests.sim.members.nemesis import Nemesis
from tests.sim.members.plan import draw
from tests.sim.members.recovery import Recovery
from tests.sim.members.trace import Trace
from tests.sim.members.workloads.keys import Keys
from tests.sim.members.workloads.leases import Leases
from tests.sim.members.workloads.maintenance import Operator
from tests.sim.members.workloads.users import Users, enable_auth
from tests.sim.members.workloads.watches import Watcher
from trouped.actors.messages import Apply
from trouped.actors.simulated.environment import Simulation
from trouped.actors.simulated.scheduler import Machine, Process
from trouped.actors.wire import WIRE
from trouped.environment import using
from trouped.net.client.errors import CallError
from trouped.policy.egress import Trust
from trouped.transport.local.streams import _FIELDS, Hello

RUN_SECONDS_MAX = 100.0
TICK_SECONDS = 0.25
"""How long a gateway may go on serving after its member's data has come into doubt."""


class Cluster:
    """It changes the interpreter for good, so each run needs a process of its own."""

    def __init__(self, seed: int, folder: Path, *, shows_trace: bool) -> None:
        self.world = Simulation(seed, FaultyDisks)
        self.scheduler, self.chance = self.world.scheduler, self.world.scheduler.random
        self.folder, self.backup_url = folder, (folder / "backup").as_uri()
        self.plan = draw(self.chance)
        self.trace = Trace(self.scheduler, folder, is_shown=shows_trace)
        self.history = History()
        self.members = [Member(self, number + 1) for number in range(self.plan.size)]
        self.nemesis = Nemesis(self)
        self.counts: Counter[str] = Counter()
        self.held: set[Member] = set()
        self.seen_revision = 0
        """The newest revision in any response so far."""
        self.is_auth_enabled = self.is_calm = False
        self.awaited = "the cluster starts"
        self._trusted_at: dict[Member, float] = {}
        self._contracts = ContractCheck(self.scheduler)

    def run(self) -> None:
        world = self.world
        self.scheduler.latency = self._latency
        world.bus.intercept, world.network.on_sent = self._on_frame, self.trace.packet
        world.statvfs, world.shared_slots = world.disk.statvfs, self._contracts.shared_slots
        world.disk.before_change = self.nemesis.before_step
        if self.plan.is_preempted:
            world.monotonic = self._preempted_clock
        sys.addaudithook(self._contracts.audit)
        for name, value in (vars(self.plan) | self.plan.flags).items():
            if name != "flags":
                self.trace.note(f"PLAN {name} {value}")
        with using(world):
            for member in self.members:
                member.start()
            clients = self.scheduler.spawn("clients", Machine(), self._run_clients)
            next(iter(clients.threads)).join(RUN_SECONDS_MAX)
        if clients.error is not None:
            raise getattr(clients.error, "exceptions", [clients.error])[0]
        assert not clients.is_alive, f"still waiting until {self.awaited}"
        assert not self._contracts.breaches, sorted(self._contracts.breaches)

    def count(self, what: str) -> None:
        self.counts[what] += 1

    def start_unless_held(self, member: Member) -> None:
        if member not in self.held:
            member.start()

    def require_trust(self, member: Member, asked_at: float) -> None:
        """Check that a member was allowed to answer. Raises CallError if it may be wrong."""
        if member.transport.trust > Trust.UNCONTESTED:
            trusted_at = self._trusted_at.get(member, 0.0)
            assert asked_at < trusted_at + TICK_SECONDS, f"{member} answers from contested data"
        if member.has_wrong_data and self.counts["fault miscalculate"]:
            raise CallError("no member can know of its own miscalculation at once")

    def _latency(self) -> float:
        draw = self.chance.random()
        return draw * 0.0003 if draw < 0.99 else (1 - draw) * 2

    def _preempted_clock(self) -> float:
        """Let time pass within a handler, so that work which is sliced by time gets interrupted."""
        if self.chance.random() < 0.02:
            self.scheduler.now += 0.0015
        return Simulation.monotonic(self.world)

    def _on_frame(self, sender: Process, frame: bytes) -> bytes:
        member = next(one for one in self.members if one.machine is sender.machine)
        message = WIRE[frame[0]](*msgpack.unpackb(frame[_FIELDS]))
        if isinstance(message, Hello):
            return frame
        self.nemesis.before_step()
        receiver = member.shm.names[frame[2]]
        self.trace.message(f"{member} {sender.name} -> {receiver}", message, frame)
        self._contracts.sent(receiver, message)
        if isinstance(message, Apply):
            self.history.committed(message, self.scheduler.now)
            return self.nemesis.on_apply(member, frame)
        return frame

    def _run_clients(self) -> None:
        self._note_trust()
        self.world.new_event_loop().run_until_complete(self._story())

    def _note_trust(self) -> None:
        for member in self.members:
            if member.transport.trust <= Trust.UNCONTESTED:
                self._trusted_at[member] = self.scheduler.now
        self.scheduler.after(0.05, self._note_trust)

    async def _story(self) -> None:
        for member in self.members:
            await Client(self, "founder", member=member).insist("KV/Put", key=b"begin")
        kinds = [Keys, Keys, Watcher, Leases, Operator, self.chance.choice((Keys, Watcher))]
        if self.plan.has_users:
            await enable_auth(Client(self, "founder"))
            kinds.append(Users)
        clients = [kind(Client(self, f"{kind.__name__}{n}")) for n, kind in enumerate(kinds)]
        recovery = Recovery(self)
        async with asyncio.TaskGroup() as group:
            working = [group.create_task(self._work(client)) for client in clients]
            self.awaited = "the faults end"
            await self.nemesis.run()
            self.is_calm = True
            for task in working:
                task.cancel()
            repairing = group.create_task(recovery.repair())
            for client in clients:
                await self._finish(client)
            await recovery.check()
            repairing.cancel()

    async def _work(self, client) -> None:
        while not self.is_calm:
            with suppress(CallError):
                await client.step()
            await asyncio.sleep(
                self.chance.choice((0, 4 * self.chance.random())) * client.pause_seconds
            )

    async def _finish(self, client) -> None:
        self.awaited = f"{type(client).__name__} finishes"
        while hasattr(client, "finish"):
            with suppress(CallError):
                await client.finish()
                return
            await asyncio.sleep(0.3)
