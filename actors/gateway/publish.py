"""Publishes the member's name and client URLs through Raft, which makes the gateway ready.

The name and URLs are the member's *attributes*. Gateway 0 proposes them, and the other gateways
wait to see them applied. `ready to serve client requests` is logged after that, so the line implies
a quorum and a leader.

A single-member cluster also waits for the cluster version (admin/cluster_version.py), which it
decides at the same moment. In a larger cluster, an unreachable member does not delay readiness. If
all members have reported their versions, readiness also waits for the leader to record the cluster
version and the lowest trouped release, so that the first requests find every feature enabled.

As in etcd, gRPC clients that connect before the gateway is ready must wait, because they would
otherwise see an outdated or missing name and URLs. A member whose attributes are unchanged serves
clients at once, even without a leader.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence
from typing import Final

import msgpack

from trouped.actors.gateway.kv.proposals import Proposals
from trouped.actors.runtime import failpoints
from trouped.kv.batch import Op
from trouped.kv.cluster import Member
from trouped.kv.errors import Status
from trouped.kv.version import RELEASE
from trouped.storage.read.reader import Reader

AGREEMENT_SECONDS: Final = 2.0
"""How long readiness waits for the leader to record the cluster version and release.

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
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """`ready()` is called once the member's name and client URLs have been published.

        `lowest_release()` returns TransportState.lowest_release, the lowest release among the
        members.
        """
        self._lowest_release = lowest_release
        self._clock = clock
        self._agreement_deadline: float | None = None
        self._proposals = proposals
        self._reader = reader
        self._member_id = member_id
        self._attributes = (name, tuple(client_urls))
        self._ready = ready
        self._in_flight = False
        self.done = False

    def is_known(self) -> bool:
        """Whether the database already holds the attributes that this member would publish."""
        with self._reader.view() as view:
            return self._is_in(view.members())

    def _is_in(self, members: Iterable[Member]) -> bool:
        me = next((member for member in members if member.id == self._member_id), None)
        return me is not None and (me.name, tuple(me.client_urls)) == self._attributes

    def attributes(self, release: int) -> bytes:
        """Encode this member's attributes, with the lowest release that all members support."""
        name, urls = self._attributes
        data: bytes = msgpack.packb((self._member_id, name, list(urls), release))
        return data

    def start(self, *, publish: bool) -> None:
        """Call `ready` if the database holds this member's current name and client URLs.

        If it does not, and `publish` is set, propose them.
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
            name, urls = self._attributes
            failpoints.hit("beforePublishing")
            self._in_flight = True
            data = msgpack.packb((self._member_id, name, list(urls)))
            if len(members) == 1:
                data = self.attributes(RELEASE)
            self._proposals.add(Op.MEMBER_ATTRIBUTES, data, _PublishResult(self))

    def _awaits_agreement(self, version: str | None, release: int) -> bool:
        lowest = self._lowest_release()
        if not lowest or (version is not None and release + 1 >= lowest):
            return False
        if self._agreement_deadline is None:
            self._agreement_deadline = self._clock() + AGREEMENT_SECONDS
        return self._clock() < self._agreement_deadline

    def proposal_finished(self, *, refused: bool) -> None:
        """Handle the outcome of proposing the member's name and client URLs.

        After a success, check at once whether the gateway is ready. A refused proposal is repeated
        by the next `start`.
        """
        self._in_flight = False
        if not refused:
            self.start(publish=True)


class _PublishResult:
    """Receives the result of one proposal. It then closes, so a later result is ignored."""

    def __init__(self, publisher: Publisher) -> None:
        self._publisher = publisher
        self.closed = False

    def answered(self, revision: int, body: bytes) -> None:
        self.closed = True
        self._publisher.proposal_finished(refused=False)

    def fail(self, status: Status) -> None:
        self.closed = True
        self._publisher.proposal_finished(refused=True)
