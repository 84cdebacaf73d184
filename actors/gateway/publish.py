"""A gateway's way to readiness: open the session, publish the member, then serve.

Gateway 0 puts the member's name and client URLs into the log; the others wait to see them. `ready
to serve client requests` is logged once the member's attributes have been applied, so a quorum and
a leader exist. A member alone waits for the cluster version too (cluster_version.py), which it
decides itself at the same moment; among several a silent one holds nobody up. Once all members
have been heard, readiness also waits for the leader to record the version and what they can do, so
that the first requests find every feature enabled.

gRPC clients that come before that are kept waiting, as by etcd: they would be told an old name and
old URLs, or none. A member that has nothing new to tell serves them at once, without a leader too.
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
"""The longest wait for the leader's record: the leader may not hear every member."""


class Publisher:
    """Publishes once; the state machine ignores what it knows already."""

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
        """`lowest_release()` is TransportState.lowest_release."""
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
        """Tell whether the database has of this member what it would publish."""
        with self._reader.view() as view:
            return self._is_in(view.members())

    def _is_in(self, members: Iterable[Member]) -> bool:
        me = next((member for member in members if member.id == self._member_id), None)
        return me is not None and (me.name, tuple(me.client_urls)) == self._attributes

    def attributes(self, release: int) -> bytes:
        """Return what is published by a member that knows the lowest release of all."""
        name, urls = self._attributes
        data: bytes = msgpack.packb((self._member_id, name, list(urls), release))
        return data

    def start(self, *, publish: bool) -> None:
        """Publish what differs; without `publish` only look."""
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
            self._proposals.add(Op.MEMBER_ATTRIBUTES, data, _Step(self))

    def _awaits_agreement(self, version: str | None, release: int) -> bool:
        lowest = self._lowest_release()
        if not lowest or (version is not None and release + 1 >= lowest):
            return False
        if self._agreement_deadline is None:
            self._agreement_deadline = self._clock() + AGREEMENT_SECONDS
        return self._clock() < self._agreement_deadline

    def stepped(self, *, refused: bool) -> None:
        """The proposal is over: look again, after a refusal on the next `start`."""
        self._in_flight = False
        if not refused:
            self.start(publish=True)


class _Step:
    """Waits for one proposal; its outcome counts once, whatever comes later."""

    def __init__(self, publisher: Publisher) -> None:
        self._publisher = publisher
        self.closed = False

    def answered(self, revision: int, body: bytes) -> None:
        self.closed = True
        self._publisher.stepped(refused=False)

    def fail(self, status: Status) -> None:
        self.closed = True
        self._publisher.stepped(refused=True)
