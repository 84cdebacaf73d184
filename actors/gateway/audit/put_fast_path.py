"""An optimisation that records a plain Put over gRPC without building an Entry.

It formats the same line directly, and rarely parses the response. With 100 puts in flight, a single
member serves 13 % more of them; three members gain 2 % at most.
"""

from __future__ import annotations

from collections.abc import Callable
from json.encoder import encode_basestring_ascii as quoted

from trouped.actors.gateway.audit.lines import KEY_BYTES_MAX, TEXT_CHARACTERS_MAX
from trouped.actors.gateway.audit.log import AuditLog
from trouped.etcdpb.rpc_pb2 import PutRequest, PutResponse, ResponseHeader
from trouped.net.grpc.call import Call, Payload


class PutFastPath:
    """Records successful puts, and passes the unusual ones to `general`."""

    def __init__(
        self,
        log: AuditLog,
        user_of: Callable[[Call], str],
        general: Callable[[Call, Payload], None],
    ) -> None:
        self._log = log
        self._prefixes = log.filter.prefixes
        self._user_of = user_of
        self._general = general
        # The responses for 128 successive revisions differ only in the byte at `_low`, which has
        # the revision's lowest seven bits. `_tail` is what follows that byte.
        self._low = 0
        self._tail: bytes | None = None
        self._high_bits = 0

    def replied(self, call: Call, response: Payload) -> None:
        """Record a Put that was answered with `response`."""
        if not isinstance(response, bytes):
            self._general(call, response)
            return
        is_plain = response[self._low + 1 :] == self._tail or self._learn(response)
        key = PutRequest.FromString(call.request_bytes or b"").key
        if not (is_plain and type(call) is Call and key.isascii() and len(key) <= KEY_BYTES_MAX):
            self._general(call, response)
            return
        call.request_bytes = None
        if key.startswith(self._prefixes):
            log, user = self._log, quoted(self._user_of(call)[:TEXT_CHARACTERS_MAX])
            now = log.time or log.begin_batch()
            log.lines.append(
                f'{{"ts":"{now}","user":{user},"address":{quoted(call.peer)},"api":"grpc",'
                f'"operation":"Put","keys":[{quoted(key.decode())}],"result":"ok",'
                f'"revision":{self._high_bits | response[self._low] & 0x7F}}}\n'
            )

    def _learn(self, response: bytes) -> bool:
        """Remember the form of a response, or return False if it has more than a header."""
        if len(response) != 2 + response[1]:
            return False
        header = PutResponse.FromString(response).header
        ids = ResponseHeader(cluster_id=header.cluster_id, member_id=header.member_id)
        self._low = 2 + ids.ByteSize() + 1  # after the header's tag and length, and a field's tag
        self._tail = response[self._low + 1 :]
        self._high_bits = header.revision & ~0x7F
        return True
