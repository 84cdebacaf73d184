"""Simulates operators' mistakes, in two clusters with equal names that share a network.

Beside the ordinary nemesis and the lost disks of replacement.py, the operator mistypes and swaps
addresses, clones and rolls back data directories, mounts old volumes, steps clocks, and recovers
from a lost quorum with --force-new-cluster on every member, which stays on. Both clusters must keep
every acknowledged write and all their own members, and must recover once the mistakes are undone.

The operator stays clear of the exceptions in docs/start/guarantees.md. The survivor of a lost
quorum has every entry, a rolled-back member's acknowledgements were not needed, and clusters that
share a token have at most one wrong address in a full --initial-cluster.
"""

from __future__ import annotations

import copy
from typing import Final

from tests.sim import histories
from tests.sim.cluster import Cluster, Report
from tests.sim.invariants import Invariants, require
from tests.sim.member import Member
from tests.sim.replacement import Host, Replacing
from tests.sim.restarts import Supervised, Volume
from tests.sim.world import World

POINTS: Final = (
    "--force-new-cluster had no effect",
    "cluster forced",
    "cluster forced by a flag that was left on",
    "cluster founded",
    "request from another cluster",
    "rolled-back member stopped",
    *histories.POINTS,
)
"""The coverage points that a long run must reach."""
RESTART_SECONDS: Final = 12.0
"""How long the operator waits before restarting a survivor that has forced no new cluster."""


class Operated(Replacing):
    """A cluster whose addresses lead into a network that it shares with another cluster."""

    member_class = Supervised
    has_force_flag = False
    survivor: Member | None = None
    """The only member with data, from the loss of the quorum until the recovery."""
    suspect_member: Member | None = None
    """A member on an outdated data directory, until the operator wipes it."""
    other: Operated

    def __init__(self, seed: int, *, tracing: bool = False, world: World | None = None) -> None:
        self.misdirected: dict[str, str] = {}
        """The addresses that currently lead to another host than their own."""
        super().__init__(seed, tracing=tracing, world=world)

    def host_at(self, url: str) -> Host | None:
        """Return the host of either cluster that a connection to `url` reaches."""
        url = self.misdirected.get(url, url)
        return self.hosts.get(url) or self.other.hosts.get(url)

    def forced(self, member: Supervised, removed: list[int]) -> None:
        """Check that --force-new-cluster has removed no member that has data."""
        if removed:
            kept = [one for one in self.members.values() if one.id in removed and not one.is_wiped]
            require(not kept, f"{member} forces a new cluster without {kept}, which have data")
            is_left_on = member.force_was_set
            self.world.point("cluster forced" + " by a flag that was left on" * is_left_on)
        if member is self.survivor:
            self.survivor = None

    def _can_lose(self, host: Host) -> bool:
        is_only_risk = self.suspect_member in (None, host.member) and self.survivor is None
        return is_only_risk and super()._can_lose(host)


class Neighbour(Operated):
    """The second cluster. It is founded during the run, and has the names of the first."""

    sizes = (3,)
    url_prefix = "v"

    def __init__(self, first: Operated, token: str) -> None:
        self.token, self.other = token, first
        super().__init__(first.world.seed, world=first.world)
        self.misdirected = first.misdirected
        self.config["pre_vote"] = True  # see StartsEmpty
        self.think_seconds = 1.0

    def begin(self) -> None:
        """Start the initial members without data, and the clients."""
        for host in self.hosts.values():
            self.wipe(host)
        for client in self.clients:
            client.start()


class Mistakes(Operated):
    """The first cluster, its operator, and the checks of both clusters."""

    sizes = (3, 3, 3, 5)
    fault_seconds = (16.0, 30.0)
    mistakes: tuple[str, ...] = (
        *("mistype", "swap_addresses", "step_clock", "clone", "mount_old_volume"),
        *("roll_back", "roll_back", "lose_quorum", "lose_quorum", "restart", "remove_force_flag"),
    )
    """The mistakes of which each seed picks some."""
    shares_token_chance = 0.25
    other: Neighbour

    def __init__(self, seed: int, *, tracing: bool = False) -> None:
        super().__init__(seed, tracing=tracing)
        world, on_point = self.world, self.world.on_point
        self.other = Neighbour(self, self.token if world.often(self.shares_token_chance) else "new")
        world.on_point = lambda name, member: member.cluster is self and on_point(name, member)
        count = min(len(self.mistakes), world.chance.choice((2, 4, len(self.mistakes))))
        self._chosen = world.chance.sample(self.mistakes, count)
        if "lose_quorum" in self._chosen:
            self._chosen.append("restart")
        self._volumes: dict[Member, Volume] = {}
        self._last_members: dict[str, Member] = {}  # by URL: the member whose disk was lost

    def run(self) -> Report:
        """Start the second cluster and the operator, and run both phases."""
        self.other.begin()
        if "mistype" in self.mistakes and self.world.often(0.5):
            self._mistype(self.world.chance.choice(list(self.other.hosts.values())))
        self.world.after(2.0, self._operate)
        return super().run()

    def _operate(self) -> None:
        if self._final:
            return
        for host in self._running_hosts():
            is_grown = len(host.member.database.durable.state.conf_state.voters) >= 3
            if is_grown and host.member not in self._volumes:
                self._volumes[host.member] = host.member.copy_volume()
        getattr(self, f"_{self.world.chance.choice(self._chosen)}")()
        self.world.after(self.world.chance.expovariate(1.2), self._operate)

    def _running_hosts(self) -> list[Host]:
        return [host for host in self.hosts.values() if host.member and host.member.power]

    def _any_host(self) -> Host:
        hosts = [*self.hosts.values(), *self.other.hosts.values()]
        return self.world.chance.choice([host for host in hosts if not host.is_duplicate])

    def wipe_one(self) -> None:
        """Lose fewer disks than the nemesis asks for, as most mistakes need a whole cluster."""
        if self.world.often(0.3):
            super().wipe_one()

    def wipe(self, host: Host) -> None:
        """Destroy a member's disk, or so it seems: the volume may be mounted again."""
        self._last_members[host.url] = host.member
        if host.member is self.suspect_member:
            self.suspect_member = None
        super().wipe(host)

    # --- the checks of both clusters --------------------------------------------------------------

    def agreed(self) -> bool:
        """Require agreement in both clusters."""
        self.other._final = True
        self.other.network.calm()
        for client in self.other.clients:
            client.stopped = True
        is_repaired = not (self.suspect_member or self.misdirected)
        return is_repaired and super().agreed() and self.other.agreed()

    def _why_not(self) -> str:
        return f"{super()._why_not()}\nthe second cluster: {self.other._why_not()}"

    def _last_calls(self) -> None:
        super()._last_calls()
        self.other._last_calls()

    def _judge(self) -> None:
        super()._judge()
        self.other._judge()

    # --- addresses and clocks ---------------------------------------------------------------------

    def _mistype(self, host: Host | None = None) -> None:
        """Start a host without data, and with an address of the other cluster, for a while."""
        chance, host = self.world.chance, host or self._any_host()
        cluster = host.cluster
        if host.mistyped or (host.member and not cluster._can_lose(host)):
            return
        name = chance.choice([name for name in cluster.seeds if name != host.name])
        wrong = {name: chance.choice(list(cluster.other.seeds.values()))}
        is_only_seed = cluster.token != cluster.other.token and self.world.often(0.5)
        host.mistyped = wrong if is_only_seed else cluster.seeds | wrong
        self.world.fault("mistyped address", f"{host.url} lists {host.mistyped}")
        if host.member:
            cluster.wipe(host)
        elif host.joiner:
            cluster._restart_joiner(host)
        self.world.after(chance.uniform(3.0, 12.0), self._correct, host)

    def _correct(self, host: Host) -> None:
        host.mistyped = None
        if host.joiner:
            host.cluster._restart_joiner(host)

    def _swap_addresses(self) -> None:
        """Let two addresses lead to each other's hosts for a while, as stale DNS records do."""
        one, other = self._any_host(), self._any_host()
        if self.misdirected or one is other:
            return
        self.world.fault("addresses swapped", f"{one.url} and {other.url}")
        self.misdirected.update({one.url: other.url, other.url: one.url})
        seconds = self.world.chance.uniform(1.0, 10.0)
        self.world.after(seconds, self.misdirected.clear)
        for host in (one, other):  # a member rejects the Raft messages for another member
            for sender in host.cluster.members:
                host.cluster.network.cut(sender, host.place)
            self.world.after(seconds, host.cluster.network.heal)

    def _step_clock(self) -> None:
        """Step a host's clock forwards. No member reads the time of day, which can go back."""
        host, seconds = self._any_host(), self.world.chance.choice((1.0, 10.0, 86_400.0))
        self.world.fault("clock stepped", f"{host.url} by {seconds} s")
        host.clock_step += seconds
        if host.member:
            host.member.step_clock(seconds)

    # --- data directories -------------------------------------------------------------------------

    def _clone(self) -> None:
        """Run a copy of a member at another address, where it can send but gets no answers."""
        if not self._volumes:
            return
        original, volume = self.world.chance.choice(list(self._volumes.items()))
        self.world.fault("data directory cloned", f"{original}")
        elsewhere = copy.copy(self)
        elsewhere.members, elsewhere.invariants = {}, Invariants(self.world)
        elsewhere.has_direct_links = False
        clone = Supervised(elsewhere, original.id)
        clone.mount(volume)
        clone.start_all()
        self.world.after(self.world.chance.uniform(1.0, 6.0), lambda: clone.kill(power=False))

    def _roll_back(self) -> None:
        """Restart a follower on an earlier copy of its data directory."""
        hosts = [host for host in self._running_hosts() if host.member in self._volumes]
        host = self.world.chance.choice(hosts) if hosts else None
        if host and self._can_lose(host) and self._is_dispensable(host.member):
            self.world.fault("data directory rolled back", f"{host.member}")
            host.member.kill(power=True)
            host.member.mount(self._volumes[host.member])
            self.invariants.forget(host.member)
            self._start_suspect(host)

    def _is_dispensable(self, member: Member) -> bool:
        """Return whether all other members follow one leader, and have synced `member`'s log."""
        leader = self.leader()
        others = [host.member for host in self.hosts.values() if host.member is not member]
        if leader is None or leader is member or not all(m and m.node for m in (member, *others)):
            return False
        own, term = member.node.core.raft, leader.node.core.raft.term
        last = own.log.last_index
        return own.term == term and all(
            (raft.lead, raft.term) == (leader.id, term)
            and not other.processes["raft-node"].is_blocked
            and raft.log.written_index >= last
            and raft.log.term(last) == own.log.last_term
            for other, raft in ((other, other.node.core.raft) for other in others)
        )

    def _mount_old_volume(self) -> None:
        """Start a host on the volume that seemed lost, in place of whatever runs there now."""
        hosts = [host for host in self.hosts.values() if host.url in self._last_members]
        host = self.world.chance.choice(hosts) if hosts else None
        if host is None or self.suspect_member or not self._can_lose(host):
            return
        old = self._last_members[host.url]
        if old.is_rolled_back or old.force_was_set != self.has_force_flag:
            return
        self.world.fault("old volume mounted", f"{old} at {host.url}")
        if host.member:
            self.wipe(host)
        old.is_wiped = False
        host.member, host.joiner, host.place = old, None, old.id
        self._start_suspect(host)

    def _start_suspect(self, host: Host) -> None:
        self.suspect_member = host.member
        host.member.start_all()
        self.world.after(self.world.chance.uniform(1.0, 6.0), self._wipe_suspect, host, host.member)

    def _wipe_suspect(self, host: Host, member: Member) -> None:
        if member is self.suspect_member and self._can_lose(host):
            self.wipe(host)
        elif member is self.suspect_member:
            self.world.after(1.0, self._wipe_suspect, host, member)

    # --- --force-new-cluster ----------------------------------------------------------------------

    def _lose_quorum(self) -> None:
        """Wipe all members but the leader, and restart all hosts with --force-new-cluster."""
        leader = self.leader()
        if leader is None or self.suspect_member or self._duplicates():
            return
        raft = leader.node.core.raft
        config = raft.tracker.config
        is_settled = raft.pending_conf_index <= raft.log.applied and not config.learners
        has_all = raft.term == self.invariants.last_leader_term
        if (
            not (is_settled and has_all and len(config.voters) > 1)
            or self.token == self.other.token
        ):
            return
        self.world.fault("quorum lost", f"{leader} survives")
        self.survivor, self.has_force_flag = leader, True
        self.is_new = False  # or the initial members could found a cluster beside a later one
        self._volumes.clear()
        leader.kill(power=False)
        with leader.stopped():  # an orderly stop syncs the Raft log
            for host in self.hosts.values():
                if host.member not in (leader, None):
                    self.wipe(host)
        self.world.after(self.world.chance.uniform(0.0, 3.0), self._restart_survivor, leader)

    def _restart_survivor(self, member: Member) -> None:
        if member is self.survivor:
            if member.power:
                member.kill(power=False)
            member.start_all()
            self.world.after(RESTART_SECONDS, self._restart_survivor, member)

    def _restart(self) -> None:
        """Stop some members, and start them again in any order with the flags that they have."""
        hosts = self._running_hosts()
        for host in self.world.chance.sample(hosts, self.world.chance.randint(0, len(hosts))):
            self.world.fault("restart" + " with --force-new-cluster" * self.has_force_flag)
            host.member.kill(power=False)
            self.world.after(self.world.chance.choice((0.1, 1.0, 8.0)), host.member.start_all)

    def _remove_force_flag(self) -> None:
        if self.survivor is None and self.world.often(0.3):
            self.has_force_flag = False


def any_mistakes(seed: int, *, tracing: bool = False) -> Cluster:
    """Return the cluster of `--mistakes`. Every third seed mixes up histories (histories.py)."""
    return (histories.Restoring if seed % 3 == 2 else Mistakes)(seed, tracing=tracing)


class MistypesAddresses(Mistakes):
    """Only addresses are mistyped, in clusters with their own tokens."""

    faults = ("weather",)
    mistakes = ("mistype",)
    shares_token_chance = 0.0


class LeavesTheFlagOn(Mistakes):
    """The quorum is lost, and the members then restart with --force-new-cluster."""

    faults = ("weather",)
    fault_seconds = (30.0,)
    mistakes = ("lose_quorum", "step_clock")
    shares_token_chance = 0.0
