"""Members of the cluster as the state machine knows them, and changes to them.

Raft decides that changes happen one after the other: a leader takes one only when it has applied
all before it. So whoever checks a change against the members as the leader knows them then
(`check_member_change`) checks it against what it will find when it is applied.

A change that a client asked for carries the number of its request, and that of the one before it:
it holds for the members that were there when it was checked, and for no others. So a request that
is made again is not carried out again. The last numbers are remembered for who waits for them.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, Literal, TypeAlias

import msgpack

from trouped.base.records import frozen, replaced
from trouped.kv.errors import (
    MEMBER_EXIST,
    MEMBER_NOT_ENOUGH_STARTED,
    MEMBER_NOT_FOUND,
    MEMBER_NOT_LEARNER,
    PEER_URL_EXIST,
    TOO_MANY_LEARNERS,
    EtcdError,
)

REQUESTS_MAX: Final = 64


@frozen
class Member:
    """A member, as MemberList tells it. An empty name: not started yet."""

    id: int
    name: str = ""
    peer_urls: tuple[str, ...] = ()
    client_urls: tuple[str, ...] = ()
    is_learner: bool = False


Kind: TypeAlias = Literal["add", "remove", "update", "promote"]


@frozen
class MemberChange:
    """One change. Of the member only what `kind` is about counts; `request` 0: no client's.

    `after` is the newest request (Past.newest) that had been carried out when it was checked.
    """

    kind: Kind
    member: Member
    request: int = 0
    after: int = 0


@frozen
class Past:
    """What is remembered of earlier changes.

    `removed` holds the peer URLs of members that are gone, by id: no id is ever used again.
    `requests` are the newest ones that were carried out, the newest last.
    """

    removed: Mapping[int, tuple[str, ...]]
    requests: tuple[int, ...] = ()

    @property
    def newest(self) -> int:
        """The last request that was carried out; 0 if there was none."""
        return self.requests[-1] if self.requests else 0


def encode_member_change(change: MemberChange) -> bytes:
    """Return a change as the context of a configuration change."""
    member = change.member
    data: bytes = msgpack.packb(
        (
            change.kind,
            member.id,
            member.name,
            member.peer_urls,
            member.client_urls,
            member.is_learner,
            change.request,
            change.after,
        )
    )
    return data


def decode_member_change(context: bytes) -> MemberChange | None:
    """Return what encode_member_change was given; None for an empty context."""
    if not context:
        return None
    kind, member_id, name, peer_urls, client_urls, is_learner, *more = msgpack.unpackb(context)
    member = Member(member_id, name, tuple(peer_urls), tuple(client_urls), is_learner)
    return MemberChange(kind, member, *more[:2])


def check_member_change(
    members: Mapping[int, Member], past: Past, change: MemberChange, learners_max: int
) -> None:
    """Raise EtcdError if a change can't be made to these members (ValidateConfigurationChange).

    The last voter can't be removed, whatever etcd's flags say: nobody would be left to agree.
    """
    member, known = change.member, members.get(change.member.id)
    if member.id in past.removed:
        raise EtcdError(MEMBER_NOT_FOUND)
    if change.kind == "add":
        if known is not None:
            raise EtcdError(MEMBER_EXIST)
        _check_urls(members, member)
        learners = sum(other.is_learner for other in members.values())
        if member.is_learner and learners >= learners_max:
            raise EtcdError(TOO_MANY_LEARNERS)
        return
    if known is None:
        raise EtcdError(MEMBER_NOT_FOUND)
    if change.kind == "update":
        _check_urls(members, member)
    elif change.kind == "promote" and not known.is_learner:
        raise EtcdError(MEMBER_NOT_LEARNER)
    elif change.kind == "remove" and not known.is_learner and len(voters(members)) == 1:
        raise EtcdError(MEMBER_NOT_ENOUGH_STARTED)


def _check_urls(members: Mapping[int, Member], member: Member) -> None:
    taken = {url for other in members.values() if other.id != member.id for url in other.peer_urls}
    if taken.intersection(member.peer_urls):
        raise EtcdError(PEER_URL_EXIST)


def voters(members: Mapping[int, Member]) -> list[Member]:
    """Return the members that are no learners."""
    return [member for member in members.values() if not member.is_learner]


def change_members(members: dict[int, Member], change: MemberChange) -> Member | None:
    """Carry out a change; return the member as it is now, None if it is gone.

    What a member has published of itself outlives an update and a promotion, as in etcd's
    membership store. A change to a member that isn't there changes nothing.
    """
    member = change.member
    known = members.get(member.id)
    if change.kind == "remove":
        members.pop(member.id, None)
        return None
    if change.kind == "add":
        now = member
    elif known is None:
        return None
    elif change.kind == "update":
        now = replaced(known, peer_urls=member.peer_urls)
    else:
        now = replaced(known, is_learner=False)
    members[member.id] = now
    return now


def remember(past: Past, members: Mapping[int, Member], change: MemberChange) -> Past:
    """Return the past after a change that is about to be made to `members`."""
    removed, requests = past.removed, past.requests
    gone = members.get(change.member.id) if change.kind == "remove" else None
    if gone is not None:
        removed = {**removed, gone.id: gone.peer_urls}
    if change.request:
        requests = (*requests, change.request)[-REQUESTS_MAX:]
    return Past(removed, requests)
