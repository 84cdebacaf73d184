"""The linearizable MemberList call with which a client probes a member and discovers the others."""

from __future__ import annotations

import asyncio
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from trouped.etcdpb.rpc_pb2 import MemberListRequest, MemberListResponse
from trouped.kv.errors import Code
from trouped.net.grpc.client import GrpcClientConnection

PATH: Final = b"/etcdserverpb.Cluster/MemberList"
_REQUEST: Final = MemberListRequest(linearizable=True).SerializeToString()
_NOT_SERVING: Final = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELED)


class Listing(NamedTuple):
    """The result of a MemberList call: the client URLs of the voting members, or a gRPC error."""

    code: int
    error: str = ""
    urls: tuple[str, ...] = ()

    @property
    def is_serving(self) -> bool:
        """Whether the member's reply to MemberList shows that it is serving requests.

        An authentication error also counts as serving, because the member did answer.
        """
        return self.code not in _NOT_SERVING


class _Receiver:
    """Turns the callbacks of one call into a future."""

    def __init__(self) -> None:
        self.result: asyncio.Future[Listing] = asyncio.get_running_loop().create_future()
        self._message = b""

    def on_message(self, message: bytes) -> None:
        self._message = message

    def on_end(self, code: int, text: str) -> None:
        if not self.result.done():
            self.result.set_result(Listing(code, text) if code else _parse(self._message))


def _parse(message: bytes) -> Listing:
    try:
        members = MemberListResponse.FromString(message).members
    except DecodeError as error:
        return Listing(Code.INTERNAL, str(error))
    voters = [member for member in members if member.name and not member.isLearner]
    return Listing(Code.OK, urls=tuple(url for member in voters for url in member.clientURLs))


async def list_members(connection: GrpcClientConnection, seconds: float) -> Listing:
    """Call MemberList linearizably, which needs a quorum, and wait for at most `seconds`."""
    receiver = _Receiver()
    call = connection.call(PATH, receiver, ((b"grpc-timeout", b"%dm" % round(seconds * 1000)),))
    call.send(_REQUEST, last=True)
    try:
        async with asyncio.timeout(seconds):
            return await receiver.result
    except TimeoutError:
        return Listing(Code.DEADLINE_EXCEEDED, "context deadline exceeded")
    finally:
        call.cancel()
