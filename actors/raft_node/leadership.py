"""Announces the term and the leader to the other actors, and renews the leader lease."""

from collections.abc import Sequence

from trouped.actors.messages import Grant, LeaderIs
from trouped.actors.metrics.layout import RaftMetric
from trouped.actors.raft_node.leader_lease import LeaderLease
from trouped.actors.raft_node.roles import RoleStatus
from trouped.actors.runtime.base import Actor
from trouped.actors.shared.raft_state import RaftStateWriter
from trouped.environment import env
from trouped.raft.raw_node import RawNode
from trouped.raft.state import Entry


class Leadership:
    """Tracks the current term, and notifies gateways, lessor and compactor of leader changes."""

    def __init__(
        self, actor: Actor, node: RawNode, heartbeat_seconds: float, election_timeout_seconds: float
    ) -> None:
        self._actor = actor
        self._node = node
        self._shared = RaftStateWriter(actor.shm)
        self.lease = LeaderLease(election_timeout_seconds, heartbeat_seconds)
        self.role_status = RoleStatus(
            self._shared, actor.count, actor.log, heartbeat_seconds, election_timeout_seconds
        )
        self.term = self._shared.term = node.raft.term
        self.term_first_index = 0
        """The index of the entry that this member appended when it last became leader."""

    def publish_term(self) -> None:
        """Write a new term to shared memory."""
        self.term = self._shared.term = self._node.raft.term

    def publish_role(self, entries: Sequence[Entry]) -> None:
        """Publish a new leader or role, and start or end the leader lease.

        `entries` were appended with that change. The gateways are told which member leads, and then
        propose their unanswered requests again.
        """
        actor, leader = self._actor, self._node.raft.lead
        if leader:
            actor.count(RaftMetric.LEADER_CHANGES)
        self._shared.lease_deadline_ns = env.boottime_ns()
        self.role_status.publish(self._node)
        if self._node.is_leader:
            own = (entry.index for entry in entries if entry.term == self.term)
            self.term_first_index = next(own, self.term_first_index)
            self.renew_lease(env.monotonic())
        else:
            self._send_grant(self.lease.ended(self.term))
        for name in actor.shm.names:
            if name.startswith("gateway-") and actor.links.is_open(name):
                actor.send(name, LeaderIs(leader, self.term), 0)

    def tick(self, now: float) -> None:
        """Renew the leader lease if it is due, and record that the leader is alive."""
        if self.lease.due(now):
            self.renew_lease(now)
        self.role_status.stamp(self._node)

    def renew_lease(self, now: float) -> None:
        """On the leader, start a ReadIndex round whose confirmation extends the leader lease."""
        if self._node.is_leader:
            self._node.read_index(self.lease.ask(now))

    def confirm_lease(self, context: bytes) -> None:
        """Extend the leader lease if the confirmed ReadIndex request `context` was a renewal.

        The new deadline goes to the lessor and the compactor in a Grant message.
        """
        grant = self.lease.answered(context, self.term, self.term_first_index)
        if grant is not None and self._node.is_leader:
            self._shared.lease_deadline_ns = max(self._shared.lease_deadline_ns, grant.deadline_ns)
            self._send_grant(grant)

    def _send_grant(self, grant: Grant) -> None:
        for receiver in ("lessor", "compactor"):
            if self._actor.links.is_open(receiver):
                self._actor.send(receiver, grant)
