"""Simulates `--manage-members`: members lose their disks, and joiners replace them.

The decisions are those of the real members (policy/join/). This module stands in for their I/O: the
joiner's rounds, the transports' pings, and the requests and reports between them, which the network
loses, delays and repeats. A wiped member stays in the cluster's table, and never starts again.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from tests.sim.cluster import Cluster, Report
from tests.sim.invariants import require
from tests.sim.member import Member
from tests.sim.nemesis import Nemesis
from tests.sim.world import World
from trouped.actors.peering.member_proposals import proposal_for
from trouped.base.records import replaced
from trouped.kv.cluster import Member as Facts
from trouped.kv.cluster import MemberChange
from trouped.kv.identity import cluster_id
from trouped.kv.version import RELEASE
from trouped.policy.join.joiner import Found, Founding, Joined, Joiner
from trouped.policy.join.protocol import JoinReport, JoinRequest, Obstacle
from trouped.policy.join.recognition import JoinFlags, token_digest
from trouped.policy.join.steps import JoinSteps, LocalState, Peer
from trouped.policy.join.survey import Survey
from trouped.policy.reconfiguration import quorum

ELECTION_SECONDS: Final = 1.0
ROUND_SECONDS: Final = 0.2
PING_SECONDS: Final = 0.25
FIRST_JOINER_ID: Final = 100


@dataclass(eq=False)
class Host:
    """A name and an address. It runs a member, or a joiner, or neither while it restarts."""

    cluster: Replacing
    name: str
    url: str
    member: Member | None = None
    joiner: Joiner | None = None
    place: int = 0
    """The member whose network faults apply to the joiner."""
    is_duplicate: bool = False
    survey: Survey | None = None
    """The member's survey, while it starts with --force-new-cluster."""
    mistyped: Mapping[str, Sequence[str]] | None = None
    """A wrong --initial-cluster, until the operator corrects it."""
    clock_step: float = 0.0

    @property
    def asker(self) -> Joiner | Survey | None:
        """What listens at the peer port while no actor runs."""
        return self.joiner or self.survey

    @property
    def now(self) -> float:
        """The time on the clock of the host's supervisor."""
        return self.cluster.world.now + self.clock_step


@dataclass
class Transport:
    """What one incarnation of a member's transport remembers."""

    incarnation: int
    steps: JoinSteps
    heard: dict[int, float] = field(default_factory=dict)
    responding_since: dict[int, float] = field(default_factory=dict)


class WipingNemesis(Nemesis):
    """A nemesis that changes the membership only through joiners."""

    _cluster: Replacing

    def start(self) -> None:
        """Begin, with a wipe as the first fault."""
        self._actions += [self._change_members] * max(1, len(self._actions) // 5)
        self._world.after(self._chance.uniform(1.0, 3.0), self._cluster.wipe_one)
        self._later()

    def _change_members(self) -> None:
        cluster = self._cluster
        crash, wipe = cluster.crash_joiner, cluster.wipe_one
        self._chance.choice((wipe, wipe, wipe, crash, crash, cluster.grow, cluster.duplicate))()


class Replacing(Cluster):
    """A cluster with --manage-members, in which no more disks are lost than it can bear."""

    sizes: tuple[int, ...] = (3, 3, 5)
    fault_seconds = (8.0, 16.0)
    recovery_seconds_max = 80.0
    token = "live"
    url_prefix = "u"

    def __init__(self, seed: int, *, tracing: bool = False, world: World | None = None) -> None:
        self.hosts: dict[str, Host] = {}
        self._names: dict[int, str] = {}
        self._transports: dict[int, Transport] = {}
        self._published: set[int] = set()
        self._ids = itertools.count(FIRST_JOINER_ID)
        super().__init__(seed, tracing=tracing, world=world)
        self.nemesis = WipingNemesis(self)
        for id_, member in self.members.items():
            facts = self.initial_member(id_)
            self._names[id_] = facts.name
            (url,) = facts.peer_urls
            self.hosts[url] = Host(self, facts.name, url, member, place=id_)
        self.seeds = {host.name: (host.url,) for host in self.hosts.values()}
        self.id = cluster_id(JoinFlags("", (), self.seeds, self.token).initial_ids().values())
        self.is_new = True
        """False for --initial-cluster-state=existing."""
        self._founders = {name: id_ for id_, name in self._names.items()}
        self.world.after(PING_SECONDS, self._ping)

    def initial_member(self, id_: int) -> Facts:
        """Give the initial members names and addresses."""
        return Facts(id_, f"n{id_}", (f"{self.url_prefix}{id_}",))

    def host_at(self, url: str) -> Host | None:
        """Return the host that a connection to `url` reaches."""
        return self.hosts.get(url)

    def serving(self) -> list[int]:
        """Return the members that a client may call."""
        found = [id_ for id_ in super().serving() if id_ in self.members]
        return [id_ for id_ in found if not self.members[id_].is_wiped] or sorted(self.members)

    def agreed(self) -> bool:
        """Also require that every host runs a voter, and that there is no other member."""
        leader = self.leader()
        if leader is None or leader.node is None:
            return False
        hosts = [host for host in self.hosts.values() if not host.is_duplicate]
        for host in hosts:
            if host.member is not None and host.member.id in _state(leader).past.removed:
                self.wipe(host)  # a duplicate removed it while it was down; an operator would wipe
        running = {host.member.id if host.member else 0 for host in hosts}
        config = leader.node.core.raft.tracker.config
        return config.voters == running and not config.learners and super().agreed()

    # --- faults -----------------------------------------------------------------------------------

    def wipe_one(self) -> None:
        """Wipe a member, often the leader, if the others remain a quorum."""
        hosts = [host for host in self.hosts.values() if host.member is not None]
        leading = [host for host in hosts if host.member is self.leader()]
        if hosts and self._can_lose(host := self.world.chance.choice(hosts + leading)):
            self.wipe(host)

    def _can_lose(self, host: Host) -> bool:
        """Return whether the other disks are a quorum in every configuration that one may hold."""
        leader = self.leader()
        if leader is None or leader.node is None or self._duplicates():
            return False
        raft = leader.node.core.raft
        left = [one.member for one in self.hosts.values() if one.member and one is not host]
        ids = {member.id for member in left}
        config = raft.tracker.config
        configs = [set(config.voters), {*config.voters, *config.learners}]  # one may be promoted
        configs += [set(member.database.durable.state.conf_state.voters) for member in left]
        is_settled = raft.pending_conf_index <= raft.log.applied
        return is_settled and all(len(ids & one) >= quorum(len(one)) for one in configs)

    def wipe(self, host: Host) -> None:
        """Destroy a member's disk, and start a joiner in its place."""
        member, host.member = host.member, None
        assert member is not None
        self.world.fault("disk lost", f"{member}")
        member.is_wiped, host.place, host.survey = True, member.id, None
        if member.power:
            member.kill(power=True)
        self.world.after(self.world.chance.uniform(0.0, 1.0), self._start_joiner, host)

    def crash_joiner(self) -> None:
        """Kill a joiner. Its requests in flight still arrive."""
        for host in self.hosts.values():
            if host.joiner is not None and not host.is_duplicate and self.world.often(0.7):
                self._restart_joiner(host)

    def grow(self) -> None:
        """Start a joiner with a new name."""
        number = len(self.hosts) - len(self._duplicates()) + 1
        if number <= 5:
            self.world.fault("new member", f"n{number}")
            url = f"{self.url_prefix}{number}"
            host = self.hosts[url] = Host(self, f"n{number}", url)
            self._start_joiner(host)

    def duplicate(self) -> None:
        """For a few seconds, run a joiner at another address under the name of a live member."""
        original = self.world.chance.choice(list(self.hosts.values()))
        if original.member is not None and not self._duplicates() and self._can_lose(original):
            self.world.fault("duplicate name", original.name)
            host = self.hosts["elsewhere"] = Host(self, original.name, "elsewhere")
            host.is_duplicate = True
            self._start_joiner(host)
            self.world.after(self.world.chance.uniform(1.0, 4.0), self._end_duplicate, host)

    def _duplicates(self) -> list[Host]:
        return [host for host in self.hosts.values() if host.is_duplicate]

    def _end_duplicate(self, host: Host) -> None:
        host.joiner = None
        del self.hosts[host.url]

    # --- joiners ----------------------------------------------------------------------------------

    def _start_joiner(self, host: Host) -> None:
        if host.member is not None or host.joiner is not None:
            return
        flags = JoinFlags(host.name, (host.url,), host.mistyped or self.seeds, self.token)
        is_founder = self.is_new and host.name in flags.initial_cluster and not host.is_duplicate
        founding = Founding(cluster_id(flags.initial_ids().values()), self._founders)
        host.joiner = Joiner(
            flags,
            founding if is_founder else None,
            new_id=lambda: next(self._ids),
            election_seconds=ELECTION_SECONDS,
            now=host.now,
        )
        self._round(host, host.joiner)

    def _restart_joiner(self, host: Host) -> None:
        self.world.fault("kill joiner", host.name)
        host.joiner = None
        self.world.after(self.world.chance.uniform(0.0, 1.0), self._start_joiner, host)

    def _round(self, host: Host, joiner: Joiner) -> None:
        if host.joiner is not joiner:
            return
        decision = joiner.decide(host.now)
        self.world.trace(f"joiner {host.name} at {host.url}: {decision}")
        is_astray = isinstance(decision, Joined) and decision.cluster_id != self.id
        require(not is_astray, f"{host.name} at {host.url} joins another cluster")
        if isinstance(decision, Found):
            self.world.point("cluster founded")
            self._start_member(host, self._founders[host.name], sorted(self._founders.values()))
        elif host.is_duplicate and isinstance(decision, Joined):
            return
        elif isinstance(decision, Joined) and (self._final or self.world.often(0.8)):
            self._start_member(host, decision.member_id, [])
        elif isinstance(decision, Joined) or (isinstance(decision, Obstacle) and decision.is_final):
            if not host.is_duplicate:
                self._restart_joiner(host)
        else:
            self.ask(host, joiner)
            self.world.after(ROUND_SECONDS, self._round, host, joiner)

    def _start_member(self, host: Host, id_: int, founders: list[int]) -> None:
        self._names[id_] = host.name
        self._transports.pop(id_, None)
        host.joiner, host.place = None, id_
        host.member = self.add_member(id_, founders)

    # --- requests and reports ---------------------------------------------------------------------

    def ask(self, host: Host, asker: Joiner | Survey) -> None:
        """Send the requests of one round."""
        for url, request in asker.requests(host.now):
            self._send(host, url, Replacing._on_request, (host, url, request))

    def _send(self, source: Host, url: str, handle: Callable[..., None], message: Any) -> None:
        """Send a request or a report to whatever runs at the host that `url` leads to."""
        target, chance = self.host_at(url), self.world.chance
        if target and self.network.passes(source.place, target.place):
            self.world.after(self.network.delay(), handle, target.cluster, target, message)
            if self.world.often(0.1):
                self.world.after(chance.uniform(0.0, 8.0), handle, target.cluster, target, message)

    def _on_report(self, host: Host, report: JoinReport) -> None:
        if host.asker is not None:
            host.asker.receive(report)

    def _on_request(self, host: Host, message: tuple[Host, str, JoinRequest]) -> None:
        source, url, request = message
        if source.cluster is not self:
            self.world.point("request from another cluster")
        if host.asker is not None:
            report = host.asker.answer(request, host.now)
        elif host.member and host.member.node and (transport := self._transport(host.member)):
            state = self._local_state(host.member, transport)
            report, change = transport.steps.answer(request, state, self.world.now)
            text = f"{host.member} acts for {source.url}, which belongs to another cluster"
            require(change is None or source.cluster is self, text)
            self._propose(host.member, transport, change)
        else:
            return
        self._send(
            host, request.peer_urls[0], Replacing._on_report, replaced(report, asked_url=url)
        )

    # --- members ----------------------------------------------------------------------------------

    def _transport(self, member: Member) -> Transport | None:
        """Return the state of a member's transport, or None while that does not run."""
        process = member.processes["transport"]
        if not process.alive or process.frozen_until > self.world.now:
            return None
        known = self._transports.get(member.id)
        if known is None or known.incarnation != process.incarnation:
            steps = JoinSteps(
                self._names[member.id],
                lambda: self.world.chance.getrandbits(63) | 1,
                is_enabled=True,
                election_seconds=ELECTION_SECONDS,
                learners_max=1,
            )
            known = self._transports[member.id] = Transport(process.incarnation, steps)
        return known

    def _ping(self) -> None:
        """Let every transport ping its peers, and let learners promote themselves."""
        now = self.world.now
        for member in list(self.members.values()):
            if (transport := self._transport(member)) is None:
                continue
            listed = _state(member).members
            if member.id in listed and _state(member).progress.applied_term > 1:
                self._published.add(member.id)
            for id_, facts in listed.items():
                transport.heard.setdefault(id_, now)
                peer, host = self.members.get(id_), self.host_at(facts.peer_urls[0])
                passes = self.network.passes(member.id, id_)
                if (
                    peer
                    and passes
                    and self.network.passes(id_, member.id)
                    and self._transport(peer)
                ):
                    transport.heard[id_] = now
                    transport.responding_since.setdefault(id_, now)
                elif now - transport.heard[id_] > ELECTION_SECONDS:
                    transport.responding_since.pop(id_, None)
                    if host is not None and host.asker is not None and passes:
                        host.asker.hear_of(self.id, self.listed(member).values(), member.id)
            if member.id in listed and listed[member.id].is_learner:
                change = transport.steps.promotion(self._local_state(member, transport))
                self._propose(member, transport, change)
        self.world.after(PING_SECONDS, self._ping)

    def listed(self, member: Member) -> dict[int, Facts]:
        """Return a member's list, with the client URLs that real gateways would have published."""
        return {
            id_: replaced(facts, client_urls=("c",)) if id_ in self._published else facts
            for id_, facts in _state(member).members.items()
        }

    def _local_state(self, member: Member, transport: Transport) -> LocalState:
        now, state, node = self.world.now, _state(member), member.node
        peers = {}
        for id_ in state.members.keys() & transport.heard.keys() - {member.id}:
            since, peer = transport.responding_since.get(id_), self.members.get(id_)
            index = _state(peer).progress.applied_index if peer else 0
            responding = None if since is None else now - since
            peers[id_] = Peer(responding, now - transport.heard[id_], RELEASE, index)
        return LocalState(
            member_id=member.id,
            cluster_id=self.id,
            leader=node.core.raft.lead if node else 0,
            index=state.progress.applied_index,
            members=self.listed(member),
            past=state.past,
            peers=peers,
            is_pristine=node is not None and node.core.raft.term == 1,
            release=RELEASE,
            token_digest=token_digest(self.token),
            origin=member.origin,
        )

    def _propose(self, member: Member, transport: Transport, change: MemberChange | None) -> None:
        if change is None:
            return
        if change.kind == "remove":
            silent = self.world.now - transport.heard[change.member.id]
            text = f"{member} removes m{change.member.id}, which it heard {silent:.1f} s ago"
            require(silent > ELECTION_SECONDS, text)
        self.world.point(f"proposed for a joiner: {change.kind}")
        member.processes["raft-node"].deliver(proposal_for(change))


class StartsEmpty(Replacing):
    """A cluster whose initial members must first agree to found it, while faults strike."""

    def run(self) -> Report:
        """Replace the initial members with joiners before anything has happened."""
        # Without PreVote, founders that are no quorum raise their terms, and so seem to have data.
        self.config["pre_vote"] = True
        for host in self.hosts.values():
            self.wipe(host)
        return super().run()


class LosesItsMajority(Replacing):
    """A majority loses its disks while the other members are down. The joiners must wait."""

    def run(self) -> Report:
        """Wipe a majority, bring the others back later, and require that nothing has changed."""
        world = self.world
        for client in self.clients:
            client.start()
        world.run(5.0)
        hosts = world.chance.sample(list(self.hosts.values()), len(self.hosts))
        wiped, kept = hosts[: quorum(len(hosts))], hosts[quorum(len(hosts)) :]
        for host in kept:
            assert host.member is not None
            host.member.kill(power=True)
            world.after(world.chance.uniform(3.0, 10.0), host.member.start_all)
        for host in wiped:
            self.wipe(host)
        for _ in range(4):
            world.run(world.now + world.chance.uniform(2.0, 5.0))
            require(not any(host.member for host in wiped), "a joiner started without a quorum")
            self.crash_joiner()
        return self.report()


def _state(member: Member) -> Any:
    return member.database.store.committed.state
