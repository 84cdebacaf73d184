"""Publishes the member's name and client URLs through Raft, which makes the gateway ready.

The name and URLs are the member's *attributes*. The member's first gateway process (gateway 0)
proposes them, and the other gateways wait to see them applied. `ready to serve client requests` is
logged after that, so the line implies a quorum and a leader.

Readiness may also wait for the leader to record the cluster's etcd version and the lowest trouped
release that any member runs (admin/cluster_version.py), so that the first requests find every
feature enabled. A single-member cluster always waits for the version, which it decides at once. A
larger cluster waits only if all members have reported their versions, and for at most
AGREEMENT_SECONDS, so an unreachable member does not delay readiness.

As in etcd, gRPC clients that connect before the gateway is ready must wait, because they would
otherwise see an outdated or missing name and URLs. If the database already holds the current
attributes, as after a plain restart, the member serves clients at once, even without a leader.

A learner with --read-replica also publishes that it is a replica, which makes it serve. It is
refused while any member is too old for that, and does not become ready until all are upgraded.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final

import msgpack

from trouped.actors.gateway.kv.own_requests import Outcome
from trouped.actors.gateway.kv.proposals import Proposals
from trouped.actors.runtime import failpoints
from trouped.environment import env
from trouped.kv.batch import Op
from trouped.kv.cluster import Member
from trouped.kv.errors import Status
from trouped.kv.version import RELEASE, REPLICA_RELEASE
from trouped.storage.read.reader import Reader

AGREEMENT_SECONDS: Final = 2.0
"""The longest that a starting gateway waits for the leader to record the members' versions.

The leader records the cluster's etcd version and the lowest trouped release that any member runs.
The wait is bounded because the leader may be unable to reach every member.
"""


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
        lowest_release: Callable[[], int],
        older_peers: Callable[[int], Mapping[int, int]],
        read_replica: bool,
        clock: Callable[[], float] | None = None,
    ) -> None:
        """`ready()` is called once the member's name and client URLs have been published.

        `lowest_release()` returns TransportState.lowest_release, the lowest release among the
        members. `older_peers` is PeerStatus.older_than.
        """
        self._older_peers = older_peers
        self._lowest_release = lowest_release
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
        self.refusal = ""
        """Why this member cannot be a read replica at present, if it is meant to be one."""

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

    def attributes(self, release: int) -> bytes:
        """Encode the request that publishes this member's name and client URLs.

        The request also records `release`, the lowest trouped release that any member runs.
        """
        name, urls = self._attributes
        data: bytes = msgpack.packb((self._member_id, name, list(urls), release))
        return data

    def start(self, *, publish: bool) -> None:
        """Report the gateway as ready once the database holds the member's name and client URLs.

        If the stored name and URLs are missing or outdated, and `publish` is set, propose the
        current ones. Call this repeatedly until `done` is set.
        """
        if self.done or self._in_flight:
            return
        with self._reader.view() as view:
            members = view.members()
            version, release = view.cluster_version(), view.release()
        published = self._is_in(members)
        if published and self._awaits_agreement(version, release):
            return
        if published and (version is not None or len(members) > 1):
            self.done = True
            self._ready()
        elif publish and not published:
            self._propose(members, release)

    def restore_replica(self) -> None:
        """Publish again if an older member has made this running replica an ordinary learner."""
        if self._in_flight:
            return
        with self._reader.view() as view:
            members, release = view.members(), view.release()
        if self._wants_replica(members) and not self._is_in(members):
            self._propose(members, release)

    def _propose(self, members: Sequence[Member], release: int) -> None:
        name, urls = self._attributes
        is_replica = self._wants_replica(members)
        self.refusal = self._replica_refusal(members, release) if is_replica else ""
        if self.refusal:
            return
        if is_replica:  # older releases take any fourth field for the release, so the mark is fifth
            data = msgpack.packb((self._member_id, name, list(urls), release, True))
        elif len(members) == 1:
            data = self.attributes(RELEASE)
        else:
            data = msgpack.packb((self._member_id, name, list(urls)))
        failpoints.hit("beforePublishing")
        self._in_flight = True
        self._proposals.add(Op.MEMBER_ATTRIBUTES, data, Outcome(self._finished))

    def _replica_refusal(self, members: Sequence[Member], release: int) -> str:
        older = self._older_peers(REPLICA_RELEASE)
        if names := [one.name or f"{one.id:x}" for one in members if one.id in older]:
            return f"every member needs trouped 0.8 or later; upgrade {', '.join(sorted(names))}"
        if release < REPLICA_RELEASE:
            return (
                "the leader has not seen every member run trouped 0.8 or later; "
                "start or remove the members that are down"
            )
        return ""

    def _awaits_agreement(self, version: str | None, release: int) -> bool:
        lowest = self._lowest_release()
        if not lowest or (version is not None and release + 1 >= lowest):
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
