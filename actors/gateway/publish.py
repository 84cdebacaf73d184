"""Publishes the member's name and client URLs through Raft, which makes the gateway ready.

The name and URLs are the member's *attributes*. The member's first gateway process (gateway 0)
proposes them, and the other gateways wait to see them applied. `ready to serve client requests` is
logged after that, so the line implies a quorum and a leader.

Readiness may also wait for the leader to record the cluster's etcd version
(admin/cluster_version.py). A single-member cluster always waits for the version, which it decides
at once. A larger cluster waits only if all members have reported their versions, and for at most
AGREEMENT_SECONDS, so an unreachable member does not delay readiness.

As in etcd, gRPC clients that connect before the gateway is ready must wait, because they would
otherwise see an outdated or missing name and URLs. If the database already holds the current
attributes, as after a plain restart, the member serves clients at once, even without a leader.

A learner with --read-replica also publishes that it is a replica, which makes it serve.
"""

from collections.abc import Callable, Sequence
from typing import Final

import msgpack

from trouped.actors.gateway.kv.own_requests import Outcome
from trouped.actors.gateway.kv.proposals import Proposals
from trouped.actors.runtime import failpoints
from trouped.environment import env
from trouped.kv.batch import Op
from trouped.kv.cluster import Member
from trouped.kv.errors import Status
from trouped.kv.version import MIN_CLUSTER_VERSION, REPLICA_RELEASE
from trouped.storage.read.reader import Reader

AGREEMENT_SECONDS: Final = 2.0
"""The longest wait for the cluster version. The leader may be unable to reach every member."""


class Publisher:
    """Publishes the member's name and client URLs (its attributes) through Raft, once.

    The state machine ignores duplicates.
    """

    def __init__(
        self,
        proposals: Proposals,
        reader: Reader,
        *,
        member_id: int,
        name: str,
        client_urls: Sequence[str],
        ready: Callable[[], None],
        lowest_version: Callable[[], int],
        read_replica: bool,
        clock: Callable[[], float] | None = None,
    ) -> None:
        """`ready()` is called once the member's name and client URLs have been published.

        `lowest_version()` returns TransportState.lowest_version.
        """
        self._lowest_version = lowest_version
        self._clock = clock or env.monotonic
        self._agreement_deadline: float | None = None
        self._proposals = proposals
        self._reader = reader
        self._member_id = member_id
        self._attributes = (name, tuple(client_urls))
        self._read_replica = read_replica
        self._ready = ready
        self._in_flight = False
        self.done = False
        self.error = ""
        """Why the last proposal failed, if it did."""

    def is_known(self) -> bool:
        """Whether the database already holds this member's current name and client URLs."""
        with self._reader.view() as view:
            return self._is_in(view.members())

    def _is_in(self, members: Sequence[Member]) -> bool:
        me = next((member for member in members if member.id == self._member_id), None)
        if me is None or me.is_replica != self._wants_replica(members):
            return False
        return (me.name, tuple(me.client_urls)) == self._attributes

    def _wants_replica(self, members: Sequence[Member]) -> bool:
        is_learner = any(one.id == self._member_id and one.is_learner for one in members)
        return self._read_replica and is_learner

    def start(self, *, publish: bool) -> None:
        """Report the gateway as ready once the database holds the member's name and client URLs.

        If the stored name and URLs are missing or outdated, and `publish` is set, propose the
        current ones. Call this repeatedly until `done` is set.
        """
        if self.done or self._in_flight:
            return
        with self._reader.view() as view:
            members = view.members()
            version = view.cluster_version()
        published = self._is_in(members)
        if published and self._awaits_agreement(version):
            return
        if published and (version is not None or len(members) > 1):
            self.done = True
            self._ready()
        elif publish and not published:
            self._propose(members)

    def _propose(self, members: Sequence[Member]) -> None:
        is_replica = self._wants_replica(members)
        data = msgpack.packb((self._member_id, *self._attributes, REPLICA_RELEASE, is_replica))
        failpoints.hit("beforePublishing")
        self._in_flight = True
        self._proposals.add(Op.MEMBER_ATTRIBUTES, data, Outcome(self._finished))

    def _awaits_agreement(self, version: str | None) -> bool:
        if not self._lowest_version() or version not in (None, MIN_CLUSTER_VERSION):
            return False
        if self._agreement_deadline is None:
            self._agreement_deadline = self._clock() + AGREEMENT_SECONDS
        return self._clock() < self._agreement_deadline

    def _finished(self, refused: Status | None) -> None:
        """Handle the outcome of proposing the member's name and client URLs.

        After a success, check at once whether the gateway is ready. A refused proposal is repeated
        by the next `start`.
        """
        self._in_flight, self.error = False, refused.text if refused else ""
        if refused is None:
            self.start(publish=True)
