"""How members that don't know each other yet are introduced.

A member says to every peer that does not answer it who all the members are, as of some log index.
So a member that was away while others were added learns what its own database can't tell it yet:
one of those may lead now, and nobody else sends it the entries that tell of them (`UnknownPeers`).
etcd calls them remotes.

Who is no member yet asks for the same (query.py). Members of older releases don't answer,
but dial whoever was added, and introduce themselves.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable
from typing import Final

import msgpack

from trouped.base.records import frozen, slotted
from trouped.transport.peers.peer import PeerMember

IDS: Final = range(1, 1 << 64)
SILENT_SECONDS: Final = 5.0
STRANGERS_MAX: Final = 64
PLACES_MAX: Final = 8


@frozen
class MemberAnnouncement:
    """Who the members are, as of a log index; the cluster's version is packed, 0 if not known."""

    index: int
    members: tuple[PeerMember, ...]
    cluster_version: int = 0

    def encode(self) -> bytes:
        """Return the payload of an INTRODUCE."""
        rows = [
            (one.id, one.name, one.urls, one.bootstrapped, one.client_urls, one.is_learner)
            for one in self.members
        ]
        data: bytes = msgpack.packb((self.index, rows, self.cluster_version))
        return data

    @classmethod
    def decode(cls, data: bytes) -> MemberAnnouncement:
        """Read what `encode` has written, here or in an older release. Raises ValueError."""
        try:
            index, rows, *more = msgpack.unpackb(data)
            members = tuple(_member(*row) for row in rows)
            return cls(int(index), members, int(more[0]) if more else 0)
        except (TypeError, OverflowError, msgpack.UnpackException) as error:
            raise ValueError("not an introduction") from error

    def find(self, member_id: int) -> PeerMember | None:
        """Return one of the members."""
        return next((member for member in self.members if member.id == member_id), None)


def _member(
    member_id: int,
    name: str,
    urls: list[str],
    bootstrapped: bool,
    client_urls: Iterable[str] = (),
    is_learner: bool = False,
    *_: object,
) -> PeerMember:
    # The type first: a range is searched number by number for what is no int.
    if not isinstance(member_id, int) or member_id not in IDS:
        raise ValueError("not a list of members")
    if not (isinstance(name, str) and isinstance(urls, list)):
        raise ValueError("not a list of members")
    told = tuple(map(str, client_urls))
    return PeerMember(
        member_id, name, tuple(map(str, urls)), bool(bootstrapped), told, bool(is_learner)
    )


@frozen
class Question:
    """Who are the members? `urls` are where the answer is to go, the likeliest first."""

    urls: tuple[str, ...]

    def encode(self) -> bytes:
        """Return the payload of an ASK."""
        data: bytes = msgpack.packb((self.urls[:PLACES_MAX],))
        return data

    @classmethod
    def decode(cls, data: bytes) -> Question:
        """Read what `encode` has written. Raises ValueError."""
        try:
            urls, *_ = msgpack.unpackb(data)
            if not isinstance(urls, list):
                raise ValueError("not a question")
            return cls(tuple(map(str, urls[:PLACES_MAX])))
        except (TypeError, msgpack.UnpackException) as error:
            raise ValueError("not a question") from error

    def places(self, listens: Iterable[str]) -> list[str]:
        """Return where to answer; the path of a socket counts for who `listens` at one himself."""
        is_local = any(url.startswith("unix") for url in listens)
        return [url for url in self.urls if is_local or not url.startswith("unix")]


@frozen
class JoinInfo:
    """What a member that joins has to know: who it is, in which cluster, and who the others are.

    That of an older release names nobody.
    """

    member_id: int
    cluster_id: int
    members: tuple[PeerMember, ...] = ()

    def encode(self) -> bytes:
        """Return the bytes that `decode` reads."""
        members = MemberAnnouncement(0, self.members).encode()
        data: bytes = msgpack.packb((self.member_id, self.cluster_id, members))
        return data

    @classmethod
    def decode(cls, data: bytes) -> JoinInfo:
        """Read what `encode` has written."""
        member_id, cluster_id, *more = msgpack.unpackb(data)
        return cls(
            member_id, cluster_id, MemberAnnouncement.decode(more[0]).members if more else ()
        )


@slotted
class Stranger:
    """Times are CLOCK_MONOTONIC in seconds: when it was first and last heard."""

    member: PeerMember
    since: float
    heard: float


class UnknownPeers:
    """Members that have introduced themselves and that the database does not list yet."""

    def __init__(self) -> None:
        self._by_id: dict[int, Stranger] = {}

    def __len__(self) -> int:
        return len(self._by_id)

    def __contains__(self, member_id: int) -> bool:
        return member_id in self._by_id

    def meet(self, member: PeerMember, now: float) -> None:
        """Somebody says who it is."""
        known = self._by_id.get(member.id)
        if known is not None:
            known.member, known.heard = member, now
        elif len(self._by_id) < STRANGERS_MAX:
            self._by_id[member.id] = Stranger(member, now, now)

    def left(
        self, listed: Container[int], heard: Callable[[int], float], now: float
    ) -> list[Stranger]:
        """Return those who are still strangers; who is silent is forgotten.

        `heard(id)` says when a member was last heard on a link, 0.0 if there is none.
        """
        for member_id, one in list(self._by_id.items()):
            if member_id in listed or now >= max(one.heard, heard(member_id)) + SILENT_SECONDS:
                del self._by_id[member_id]
        return list(self._by_id.values())
