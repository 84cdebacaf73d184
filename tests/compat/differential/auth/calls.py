"""One request as a user, and what a server told: both are single lines of text.

Who asks is `-` for nobody, `#7` for the bearer of the token that login 7 brought (on each server
its own), `@anna` for whom a certificate calls so, or the token itself. An Authenticate names the
login it is.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, Final, Self

import grpc
from google.protobuf import message_factory, text_format
from google.protobuf.message import Message

from tests.compat.differential.auth.watches import WatchStream, line_of
from tests.compat.differential.compare import without_clocks
from tests.compat.differential.ties import settle_ties
from trouped.etcdpb import election_pb2, lock_pb2, rpc_pb2
from trouped.pytest_trouped.client import OPTIONS, Answer

Certified = Callable[[str], grpc.ChannelCredentials]
NOBODY: Final = "-"
STRANGER: Final = "stranger"  # a certificate without a name is a user without one to etcd alone
TIMEOUT_SECONDS: Final = 60.0
STREAMS_MAX: Final = 8  # watch streams left open, each of another login
# Where only keys are asked for, 3.7 leaves their leases out as well; all before it and we don't.
_LEASE: Final = re.compile(r" lease: -?\d+")
METHODS: Final = {
    f"{service.name}/{method.name}": method
    for file in (rpc_pb2, lock_pb2, election_pb2)
    for service in file.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}

# What changes rights. No watch is kept over it: here it ends with the right to it, in etcd not.
RIGHTS: Final = {
    method.name
    for method in rpc_pb2.DESCRIPTOR.services_by_name["Auth"].methods
    if not method.name.endswith(("Get", "List", "Status", "Authenticate"))
}


def _message(kind: Any) -> Any:
    return message_factory.GetMessageClass(kind)


@dataclass(frozen=True, slots=True)
class Step:
    """A request, its method (`KV/Put`) and who sends it."""

    who: str
    method: str
    request: Message

    def __str__(self) -> str:
        return f"{self.who}\t{self.method}\t{line_of(self.request)}"

    @classmethod
    def of(cls, who: str, request: Message) -> Self:
        """Return a request that one method takes; Range for its own."""
        kind = request.DESCRIPTOR
        method = next(name for name, method in METHODS.items() if method.input_type is kind)
        return cls(who, method, request)

    @classmethod
    def parse(cls, line: str) -> Self:
        who, method, text = line.split("\t")
        return cls(who, method, text_format.Parse(text, _message(METHODS[method].input_type)()))


class Player:
    """Sends steps to one server and returns what it told, without what is of one server.

    `tokens` are those that logins brought, `revision` is the newest that was told.
    """

    def __init__(self, endpoint: str, certified: Certified | None = None) -> None:
        """`certified` gives credentials for a name; who has a token, or nothing, is a stranger."""
        self._endpoint = endpoint
        self._certified = certified
        self._channels: dict[str, grpc.Channel] = {}
        self.tokens: dict[str, str] = {}
        self._watches: dict[str, WatchStream] = {}
        self.revision = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self._hang_up()
        for channel in self._channels.values():
            channel.close()

    def _channel(self, who: str) -> grpc.Channel:
        name = who[1:] if who.startswith("@") else STRANGER
        channel = self._channels.get(name)
        if channel is None:
            if self._certified is None:
                channel = grpc.insecure_channel(self._endpoint, options=OPTIONS)
            else:
                credentials = self._certified(name)
                channel = grpc.secure_channel(self._endpoint, credentials, options=OPTIONS)
            self._channels[name] = channel
        return channel

    def _hang_up(self) -> None:
        for stream in self._watches.values():
            stream.close()
        self._watches.clear()

    def play(self, step: Step) -> str:
        """Send a request and return its answer as a line."""
        try:
            if step.method == "Watch/Watch":
                return self._watch(step)
            response = self._call(step)
        except grpc.RpcError as error:
            status: Any = error
            return f"{status.code().name}: {status.details()}"
        told = line_of(self._own_left_out(step, response)) or "OK"
        if "keys_only: true" in line_of(step.request):
            told = _LEASE.sub("", told)
        return told

    def watch(self, who: str) -> WatchStream:
        """Open a watch stream that the caller closes."""
        return WatchStream(self._channel(who), self._metadata(who))

    def _metadata(self, who: str) -> tuple[tuple[str, str], ...]:
        token = self.tokens.get(who) if who.startswith("#") else who
        nameless = token is None or who == NOBODY or who.startswith("@")
        return () if nameless else (("token", str(token)),)

    def _call(self, step: Step) -> Message:
        method = METHODS[step.method]
        package = method.containing_service.full_name
        channel = self._channel(step.who)
        many = method.client_streaming, method.server_streaming
        kind = {
            (False, False): channel.unary_unary,
            (False, True): channel.unary_stream,
            (True, True): channel.stream_stream,
        }[many]
        output = _message(method.output_type)
        call: Any = kind(
            f"/{package}/{method.name}",
            request_serializer=type(step.request).SerializeToString,
            response_deserializer=output.FromString,
        )
        login = method.name == "Authenticate"
        metadata = () if login else self._metadata(step.who)
        request = iter([step.request]) if method.client_streaming else step.request
        answer = call(request, timeout=TIMEOUT_SECONDS, metadata=metadata)
        if method.server_streaming:
            return _collected(method.name, answer, output())
        if login:
            self.tokens[step.who] = answer.token
        elif method.name in RIGHTS:
            self._hang_up()
        self.revision = max(self.revision, answer.header.revision)
        return answer  # type: ignore[no-any-return]

    def _watch(self, step: Step) -> str:
        stream = self._watches.pop(step.who, None)
        if stream is None:
            stream = self.watch(step.who)
        self._watches[step.who] = stream
        if len(self._watches) > STREAMS_MAX:
            self._watches.pop(next(iter(self._watches))).close()
        told = stream.ask(step.request, self.revision)
        if stream.ended:
            del self._watches[step.who]
        return told

    def _own_left_out(self, step: Step, message: Any) -> Message:
        """Take out of an answer what is of one member, one moment or in no order."""
        answer = settle_ties(step.request, Answer("OK", "", message))
        if "Lease" in step.method:
            answer = without_clocks(answer)
        message = answer.message
        header = message.header
        for name in "cluster_id", "member_id", "raft_term":
            header.ClearField(name)
        if isinstance(message, rpc_pb2.StatusResponse | rpc_pb2.HashKVResponse):
            return type(message)(header=header)
        for name in "token", "hash":
            if name in message.DESCRIPTOR.fields_by_name:
                message.ClearField(name)
        for member in getattr(message, "members", ()):
            member.Clear()
        return message  # type: ignore[no-any-return]


def _collected(name: str, answer: Iterator[Any], whole: Any) -> Message:
    """Return one message for a stream: all of a range, the first of others."""
    if name == "RangeStream":
        for part in answer:
            whole.MergeFrom(part)
        return whole.range_response  # type: ignore[no-any-return]
    first = next(answer)
    answer.cancel()  # type: ignore[attr-defined]
    return whole if name == "Snapshot" else first  # type: ignore[no-any-return]


def revision_in(told: str) -> int:
    """Return the revision of the header in an answer's line, 0 if it has none."""
    found = re.match(r"header \{ revision: (\d+)", told)
    return int(found[1]) if found else 0
