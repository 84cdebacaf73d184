"""Runs each member's real StateCheck, with simulated pings that are lost and delayed."""

from __future__ import annotations

import random
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Final

from tests.sim.process import NullLog
from trouped.actors.shared.transport_state import TransportState
from trouped.actors.transport.state_check import ClusterFacts, StateCheck
from trouped.kv.version import RELEASE
from trouped.policy.egress import Trust
from trouped.policy.origin.identity import UNKNOWN
from trouped.transport.peers.timing import PING_HEARTBEATS, Timing

if TYPE_CHECKING:
    from tests.sim.cluster import Cluster
    from tests.sim.member import Member

PING_SECONDS: Final = PING_HEARTBEATS * Timing().heartbeat_seconds
PHASES: Final = 3
"""Members take turns, because real ones do not sample at the same moment."""


@dataclass
class _Transport:
    check: StateCheck
    reports: dict[int, bytes] = field(default_factory=dict)


class StateChecks:
    """The part of all transports that compares state hashes."""

    hides_origin = False
    """Whether the cluster counts as one from before release 0.5."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._chance = random.Random(cluster.world.seed)  # so that saved seeds keep their faults
        self._transports: dict[tuple[Member, int], _Transport] = {}
        self._world.after(0.0, self._round, 0)

    def _round(self, phase: int) -> None:
        for member in list(self._cluster.members.values())[phase::PHASES]:
            process = member.processes["transport"]
            if process.alive and process.frozen_until <= self._world.now:
                with process.running():
                    self._tick(member)
        self._world.after(PING_SECONDS / PHASES, self._round, (phase + 1) % PHASES)

    def _transport(self, member: Member) -> _Transport:
        key = member, member.processes["transport"].incarnation
        if key not in self._transports:
            propose = member.processes["raft-node"].deliver
            check = StateCheck(member.id, Path("/sim"), member.shm, Timing(), propose, NullLog())
            self._transports[key] = _Transport(check)
        return self._transports[key]

    def _tick(self, member: Member) -> None:
        transport, state = self._transport(member), member.database.store.committed.state
        check, now = transport.check, member.local_now()
        check.set_cluster(
            ClusterFacts(
                index=state.progress.applied_index,
                members=frozenset((*state.conf_state.voters, *state.conf_state.learners)),
                voters=frozenset(state.conf_state.voters),
                alarms=state.alarms,
                rehash=state.rehash,
                release=RELEASE,
                origin=UNKNOWN if self.hides_origin else member.origin,
            )
        )
        report = check.exchange(transport.reports, now)
        for peer in self._cluster.members.values():
            if peer is not member:
                self._ping(member, peer, report)
                if check.describe(peer.id)["compared_at"]:
                    self._world.point("state hashes compared")
        check.act(now, self._responding(member))
        if TransportState(member.shm).trust >= Trust.DOUBTED:
            self._cluster.doubted(member)

    def _responding(self, member: Member) -> set[int]:
        peers = (peer for peer in self._cluster.members.values() if peer is not member)
        alive = (peer.id for peer in peers if peer.processes["transport"].alive)
        return {peer for peer in alive if not self._cluster.network.is_cut(peer, member.id)}

    def _ping(self, sender: Member, receiver: Member, report: bytes) -> None:
        network = self._cluster.network
        if not network.is_cut(sender.id, receiver.id) and self._chance.random() >= network.loss:
            delay = network.slowness * self._chance.random()
            self._world.after(delay, self._transport(receiver).reports.update, {sender.id: report})
