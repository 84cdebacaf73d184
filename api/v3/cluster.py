"""etcdserverpb.Cluster: who the members are, and changes to them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from google.protobuf.message import Message

from trouped.api.backend import Backend
from trouped.api.v3.kv import parsed
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.cluster import Kind, Member
from trouped.kv.errors import MEMBER_BAD_URLS
from trouped.net.grpc.connection import Call, Method
from trouped.net.urls import URLS_MAX, parse_url


class ClusterService:
    """The methods of etcdserverpb.Cluster."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    def methods(self) -> dict[bytes, Method]:
        """Return what to route here."""
        prefix = b"/etcdserverpb.Cluster/"
        return {
            prefix + b"MemberList": Method.unary(self.member_list),
            prefix + b"MemberAdd": Method.unary(self.member_add),
            prefix + b"MemberRemove": Method.unary(self.member_remove),
            prefix + b"MemberUpdate": Method.unary(self.member_update),
            prefix + b"MemberPromote": Method.unary(self.member_promote),
        }

    def member_list(self, call: Call, data: bytes) -> None:
        """List the members; linearizable unless the request says otherwise."""
        request = parsed(pb.MemberListRequest, call, data)
        if request is None:
            return

        def serve(view: Any, call: Call) -> None:
            self._backend.guard.check_known(call, view)
            self._answer(call, pb.MemberListResponse(members=listed(view.members())))

        self._backend.read(call, serve, serializable=not request.linearizable)

    def member_add(self, call: Call, data: bytes) -> None:
        """Add a member that has not been started yet, as voter or as learner."""
        request = parsed(pb.MemberAddRequest, call, data)
        if request is None:
            return
        try:
            urls = tuple(sorted(str(parse_url(url)) for url in request.peerURLs[:URLS_MAX]))
        except ValueError:
            urls = ()
        if not urls or len(request.peerURLs) > URLS_MAX:
            call.fail(MEMBER_BAD_URLS)
            return

        def done(members: Sequence[Member], member: Member) -> None:
            (added,) = listed([member])
            self._answer(call, pb.MemberAddResponse(member=added, members=listed(members)))

        member = Member(0, peer_urls=urls, is_learner=request.isLearner)
        self._backend.change_members(call, "add", member, done)

    def member_remove(self, call: Call, data: bytes) -> None:
        """Remove a member for ever."""
        request = parsed(pb.MemberRemoveRequest, call, data)
        if request is not None:
            self._change(call, "remove", Member(request.ID), pb.MemberRemoveResponse)

    def member_update(self, call: Call, data: bytes) -> None:
        """Change where the others dial a member; what is no URL is taken as well, as by etcd."""
        request = parsed(pb.MemberUpdateRequest, call, data)
        if request is None:
            return
        if len(request.peerURLs) > URLS_MAX:  # every member's transport reads them at each tick
            call.fail(MEMBER_BAD_URLS)
            return
        member = Member(request.ID, peer_urls=tuple(request.peerURLs))
        self._change(call, "update", member, pb.MemberUpdateResponse)

    def member_promote(self, call: Call, data: bytes) -> None:
        """Make a learner that has caught up a voter."""
        request = parsed(pb.MemberPromoteRequest, call, data)
        if request is not None:
            self._change(call, "promote", Member(request.ID), pb.MemberPromoteResponse)

    def _change(self, call: Call, kind: Kind, member: Member, response: Any) -> None:
        def done(members: Sequence[Member], _: Member) -> None:
            self._answer(call, response(members=listed(members)))

        self._backend.change_members(call, kind, member, done)

    def _answer(self, call: Call, response: Message) -> None:
        call.reply(self._backend.header(0) + response.SerializeToString())


def listed(members: Sequence[Member]) -> list[pb.Member]:
    """Return members as responses have them."""
    return [
        pb.Member(
            ID=member.id,
            name=member.name,
            peerURLs=member.peer_urls,
            clientURLs=member.client_urls,
            isLearner=member.is_learner,
        )
        for member in members
    ]
