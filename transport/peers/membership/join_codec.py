"""Encodes the messages of `--manage-members` (policy/join/protocol.py) for the peer port.

Each travels as a field of another message: a JoinRequest in a request for the member list, and a
JoinReport in the reply. Fields that a later release appends are ignored.
"""

import math
from collections.abc import Iterable
from typing import Any, Final

import msgpack

from trouped.kv.cluster import Member
from trouped.kv.version import RELEASE
from trouped.net.urls import parse_url
from trouped.policy.join.protocol import JoinReport, JoinRequest, Obstacle, Step
from trouped.transport.peers.membership.announce import (
    IDS,
    REPLY_URLS_MAX,
    MemberAnnouncement,
    MemberListRequest,
)
from trouped.transport.peers.peer import PeerMember

REQUEST_BYTES_MAX: Final = 4096
"""The limit of an encoded JoinRequest, which bounds the name and URLs that a joiner can add."""
_MALFORMED: Final = (TypeError, ValueError, msgpack.UnpackException)


def to_peer_members(members: Iterable[Member]) -> tuple[PeerMember, ...]:
    """Convert members from the state machine's form to the transport's."""
    return tuple(map(PeerMember.of, members))


def to_members(members: Iterable[PeerMember]) -> tuple[Member, ...]:
    """Convert members from the transport's form to the state machine's."""
    return tuple(
        Member(m.id, m.name, m.urls, m.client_urls, m.is_learner, m.is_replica) for m in members
    )


def encode_request(request: JoinRequest) -> bytes:
    """Return the payload of an ASK frame that carries a JoinRequest."""
    fields = (
        *(request.member_id, request.name, request.sent_at, _step_fields(request.consent)),
        *(request.cluster_id, request.has_data, request.is_replica),
    )
    return MemberListRequest(request.peer_urls, msgpack.packb(fields)).encode()


def decode_request(asked: MemberListRequest) -> JoinRequest:
    """Return the JoinRequest in a request for the member list. Raises ValueError."""
    try:
        if len(asked.join) + sum(map(len, asked.urls)) > REQUEST_BYTES_MAX:
            raise ValueError("too long")
        member_id, name, sent_at, consent, *added = msgpack.unpackb(asked.join)
        cluster_id, has_data, is_replica, *_ = added if added[2:] else (None, False, False)
        urls = tuple(sorted(str(parse_url(url)) for url in asked.urls))
        if _unsigned(member_id) not in IDS or not _typed(name, str) or not urls:
            raise ValueError("no ID, name or URL")
        return JoinRequest(
            member_id,
            name,
            urls,
            _time(sent_at),
            _step(consent),
            cluster_id if cluster_id is None else _unsigned(cluster_id),
            bool(has_data),
            bool(is_replica),
        )
    except _MALFORMED as error:
        raise ValueError("malformed join request") from error


def fits_request(name: str, peer_urls: tuple[str, ...]) -> bool:
    """Return whether members accept a JoinRequest with this name and these URLs."""
    size = len(name.encode()) + sum(map(len, peer_urls))
    return bool(name) and len(peer_urls) <= REPLY_URLS_MAX and size <= REQUEST_BYTES_MAX // 2


def encode_report(report: JoinReport) -> bytes:
    """Return the payload of an INTRODUCE frame that carries a JoinReport."""
    obstacle = report.obstacle and (report.obstacle.reason, report.obstacle.is_final)
    fields = (
        (report.joiner_id, report.sent_at, report.name, report.member_id, report.cluster_id),
        (report.may_found, report.is_leader, report.hears_predecessor, report.is_id_removed),
        report.responding,
        _step_fields(report.step),
        obstacle,
        [(one.id, one.peer_urls) for one in report.removed],
        report.token_digest,
        report.log_end,
        RELEASE,  # see is_too_old
    )
    members = to_peer_members(report.members)
    return MemberAnnouncement(
        report.index, members, 0, msgpack.packb(fields), report.origin
    ).encode()


def decode_report(announcement: MemberAnnouncement) -> JoinReport:
    """Return the JoinReport in a member list. Raises ValueError."""
    try:
        fields = msgpack.unpackb(announcement.join)
        sender, flags, responding, step, obstacle, removed, digest, log_end, *_ = fields
        joiner_id, sent_at, name, member_id, cluster_id, *_ = sender
        may_found, is_leader, hears_predecessor, is_id_removed, *_ = flags
        if obstacle is not None:
            reason, is_final, *_ = obstacle
            obstacle = Obstacle(_typed(reason, str), _typed(is_final, bool))
        return JoinReport(
            joiner_id=_unsigned(joiner_id),
            sent_at=_time(sent_at),
            name=_typed(name, str),
            member_id=_unsigned(member_id),
            cluster_id=_unsigned(cluster_id),
            may_found=_typed(may_found, bool),
            members=to_members(announcement.members),
            index=announcement.index,
            is_leader=_typed(is_leader, bool),
            responding=tuple(_unsigned(peer) for peer in responding),
            hears_predecessor=_typed(hears_predecessor, bool),
            is_id_removed=_typed(is_id_removed, bool),
            step=_step(step),
            obstacle=obstacle,
            removed=tuple(_removed(*one) for one in removed),
            token_digest=_typed(digest, str),
            log_end=None if log_end is None else _log_end(*log_end),
            origin=announcement.origin,
        )
    except _MALFORMED as error:
        raise ValueError("malformed join report") from error


def is_too_old(announcement: MemberAnnouncement) -> bool:
    """Return whether a valid report is from a release before 0.8, which sends no feature level."""
    return len(msgpack.unpackb(announcement.join)) < 9


def _removed(member_id: object, urls: object) -> Member:
    return Member(_unsigned(member_id), "", tuple(_typed(url, str) for url in _typed(urls, list)))


def _log_end(term: object, index: object) -> tuple[int, int]:
    return _unsigned(term), _unsigned(index)


def _step_fields(step: Step | None) -> tuple[str, int, int] | None:
    return None if step is None else (step.kind, step.member_id, step.after)


def _step(fields: Any) -> Step | None:
    if fields is None:
        return None
    kind, member_id, after = fields
    if kind not in ("add", "remove"):
        raise ValueError("unknown step")
    return Step(kind, _unsigned(member_id), _unsigned(after))


def _unsigned(value: object) -> int:
    number = _typed(value, int)
    if number < 0:
        raise ValueError("a negative ID, term or index")
    return number


def _time(value: object) -> float:
    seconds = _typed(value, float)
    if not math.isfinite(seconds):
        raise ValueError("not a time")
    return seconds


def _typed[T](value: object, kind: type[T]) -> T:
    if type(value) is not kind:
        raise TypeError(f"not of type {kind.__name__}")
    return value
