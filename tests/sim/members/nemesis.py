"""The faults. Each ends by itself, they overlap, and at most one member loses or spoils data."""

from __future__ import annotations

import asyncio
from functools import partial
from math import inf
from typing import TYPE_CHECKING

from tests.sim.members.client import Client
from tests.sim.members.member import Member
from trouped.actors.simulated.disk import SYNC_SECONDS
from trouped.actors.simulated.network import Link
from trouped.faults.clients.rules import Rules
from trouped.faults.clients.spec import ClientFault

if TYPE_CHECKING:
    from tests.sim.members.cluster import Cluster


class Nemesis:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._chance, self._scheduler = cluster, cluster.chance, cluster.scheduler
        self._links = cluster.world.network.links
        self._ambush = None  # a member, the steps that it may still take, and what strikes then
        self._miscalculating: Member | None = None

    async def run(self) -> None:
        chance, plan = self._chance, self._cluster.plan
        faults = [
            *(self.kill_actor, self.kill_actor, self.freeze_actor, self.stop_actor),
            *(self.kill_member, self.lose_power, self.lose_all_power),
            *(self.slow_disk, self.fill_disk, self.step_clock),
            *(self.isolate, self.isolate, self.cut_one_way, self.slow_links),
        ]
        faults = chance.sample(faults, chance.randint(2, len(faults)))
        drawn = chance.choices(faults, k=chance.randint(3, 10))
        if plan.flags["enable-faults"] == "true":
            drawn += [self.disturb_calls, self.surprise_clients] * 3
        if plan.size > 1 and chance.random() < 0.4:
            drawn.append(chance.choice((self.miscalculate, self.damage, self.replace)))
        await asyncio.gather(*map(self._strike, drawn))
        self._ambush = self._miscalculating = None

    async def _strike(self, fault) -> None:
        cluster = self._cluster
        await asyncio.sleep(self._chance.uniform(0, cluster.plan.fault_seconds))
        leaders = [one for one in cluster.members if one.raft.is_leader]
        member = self._chance.choice(cluster.members + leaders)
        cluster.trace.note(f"FAULT {fault.__name__} {member}")
        cluster.count(f"fault {fault.__name__}")
        await fault(member)
        cluster.trace.note(f"END OF FAULT {fault.__name__} {member}")

    async def _a_while(self) -> None:
        await asyncio.sleep(self._chance.uniform(0, self._chance.choice((0.5, 3.0, 6.0))))

    def _actor_of(self, member: Member):
        actors = [process for name, process in member.processes.items() if name != "root"]
        return self._chance.choice(actors) if actors else None

    # --- hooks into the running actors ------------------------------------------------------------

    def before_step(self) -> None:
        """Called before a process sends a message or changes a file."""
        process = self._scheduler.thread.process
        if self._ambush is None or self._ambush[0].machine is not process.machine:
            return
        member, steps, strike = self._ambush
        self._ambush = (member, steps - 1, strike) if steps else None
        if not steps and process.name != "root":
            self._cluster.trace.note(f"FAULT strikes {member} in a step of {process.name}")
            self._scheduler.after(0.0, strike, process)
            self._scheduler.suspend()

    def on_apply(self, member: Member, frame: bytes) -> bytes:
        if member is not self._miscalculating or b"value " not in frame:
            return frame
        self._miscalculating, member.has_wrong_data = None, True
        self._cluster.trace.note(f"FAULT {member} applies a wrong value")
        return frame.replace(b"value ", b"wrong ", 1)

    # --- processes and machines -------------------------------------------------------------------

    async def kill_actor(self, member: Member) -> None:
        if self._chance.random() < 0.5:
            self._ambush = member, self._chance.randrange(30), self._scheduler.kill
            await self._a_while()
        elif process := self._actor_of(member):
            self._scheduler.kill(process)

    async def freeze_actor(self, member: Member) -> None:
        if process := self._actor_of(member):
            seconds = self._chance.uniform(0, 4)  # the watchdog would end a longer one
            self._cluster.trace.note(f"FAULT freezes {process.name} for {seconds:.1f} s")
            process.frozen_until = self._scheduler.now + seconds
            await asyncio.sleep(seconds)

    async def stop_actor(self, member: Member) -> None:
        if process := self._actor_of(member):
            self._command(member, process.name, cmd="stop")

    def _command(self, member: Member, actor: str, **request) -> None:
        if control := self._cluster.world.bus.bound.get(f"ipc://{member.run_dir}/{actor}.ctl"):
            control.request(request)

    async def kill_member(self, member: Member) -> None:
        member.stop()
        await self._a_while()
        self._cluster.start_unless_held(member)

    async def lose_power(self, member: Member) -> None:
        self._ambush = member, self._chance.randrange(20), lambda _: member.lose_power()
        await asyncio.sleep(0.5)
        self._ambush = None
        member.lose_power()
        await self.kill_member(member)

    async def lose_all_power(self, _: Member) -> None:
        for member in self._cluster.members:
            member.lose_power()
        await asyncio.gather(*map(self.kill_member, self._cluster.members))

    async def step_clock(self, member: Member) -> None:
        step = self._chance.choice((-3600, -5, 5, 3600))
        member.machine.unix_offset += step
        await self._a_while()
        member.machine.unix_offset -= step

    # --- the faults that members inject for their clients -----------------------------------------

    async def disturb_calls(self, member: Member) -> None:
        chance, seconds = self._chance, self._chance.uniform(0.5, 3)
        verb = chance.choice(("lose-response", "fail-calls", "delay-calls", "stall-watch"))
        prefix, ms = chance.choice((None, b"keys/")), 50 * (verb == "delay-calls")
        fault = ClientFault(verb, seconds=seconds, prefix=prefix, ms=ms, ratio=0.5)
        self._scheduler.spawn("tool", member.machine, partial(Rules(member.run_dir).add, fault))
        await asyncio.sleep(seconds)

    async def surprise_clients(self, member: Member) -> None:
        actions = {
            "cancel-watch": {"prefix": b"keys/", "compacted": 0},
            "compact": {},
            "change-leader": {"target": ""},
            "raise-alarm": {},
        }
        name = self._chance.choice(list(actions))
        self._command(member, "gateway-0", cmd="client-fault", action=name, arguments=actions[name])
        await asyncio.sleep(1)

    # --- disks ------------------------------------------------------------------------------------

    async def slow_disk(self, member: Member) -> None:
        member.volume.sync_seconds = self._chance.choice((0.03, 0.3, 2.0))
        await self._a_while()
        member.volume.sync_seconds = SYNC_SECONDS

    async def fill_disk(self, member: Member) -> None:
        member.volume.limit_bytes = member.volume.used_bytes()
        await self._a_while()
        member.volume.limit_bytes = None

    async def miscalculate(self, member: Member) -> None:
        self._miscalculating = member
        await asyncio.sleep(3)

    async def damage(self, member: Member) -> None:
        """Flip a bit in a stored value, while the member is down."""
        member.stop()
        files = [one for one in member.volume.files() if one.parent.name in ("db", "wal")]
        if files := [one for one in files if one.read_bytes().count(b"value ") > 5]:
            path = self._chance.choice(files)
            self._cluster.trace.note(f"FAULT damages {path}")
            path.write_bytes(path.read_bytes().replace(b"value ", b"valud ", 1))
            member.has_wrong_data = True
        await self.kill_member(member)

    async def replace(self, member: Member) -> None:
        """Give a member an empty disk, and do what its operator has to."""
        if not self._cluster.plan.manages_members:
            await self.remove_and_add(member)
            return
        member.wipe()
        member.start()

    async def remove_and_add(self, member: Member) -> None:
        cluster, operator = self._cluster, Client(self._cluster, "replacer")
        old = await self._id_of(operator, member)
        await operator.insist("Cluster/MemberRemove", "member not found", ID=old)
        cluster.held.add(member)
        await self._a_while()
        member.wipe()
        urls = [member.peer_url]
        await operator.insist("Cluster/MemberAdd", "exist", peerURLs=urls, isLearner=True)
        cluster.held.remove(member)
        member.initial_cluster_state = "existing"
        member.start()
        new = await self._id_of(operator, member)
        await operator.insist("Cluster/MemberPromote", "a learner member$", ID=new)

    async def _id_of(self, operator: Client, member: Member) -> int:
        listed = await operator.insist("Cluster/MemberList", linearizable=True)
        (found,) = (one.ID for one in listed.members if member.peer_url in one.peerURLs)
        return found

    # --- links ------------------------------------------------------------------------------------

    def _links_of(self, member: Member) -> list[Link]:
        own, others = member.machine.address, [m.machine.address for m in self._cluster.members]
        return [self._links[pair] for one in others for pair in ((own, one), (one, own))]

    async def _change(self, links: list[Link], **changes) -> None:
        for link in links:
            for name, value in changes.items():
                setattr(link, name, value)
        await self._a_while()
        for link in links:
            for name in changes:
                setattr(link, name, getattr(Link(), name))

    async def isolate(self, member: Member) -> None:
        await self._change(self._links_of(member), is_cut=True)

    async def cut_one_way(self, member: Member) -> None:
        await self._change(self._chance.sample(self._links_of(member), 2), is_cut=True)

    async def slow_links(self, member: Member) -> None:
        delay, speed = self._chance.choice((0.01, 0.1, 0.4)), self._chance.choice((3e4, 1e6, inf))
        await self._change(self._links_of(member), delay_seconds=delay, bytes_per_second=speed)
