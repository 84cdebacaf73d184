"""Draws a round of load from a seed: a call, its request, and how a crowd of clients sends it.

The calls come from the RPC descriptors and the HTTP route tables, and the requests from the
protobuf descriptors. Nothing here names a call, so a new one is covered by itself.

One rule keeps a round from destroying the member: an operator's write gets no arguments. An RPC
that writes and needs Access.ROOT is sent empty, and HTTP routes outside the key APIs get only GET.
Authentication stays disabled, because no drawn user is named root.
"""

import inspect
import re
from dataclasses import dataclass, field, replace
from random import Random
from typing import Any, Final
from unittest.mock import MagicMock

from google.protobuf import json_format, text_format
from google.protobuf.message import Message

from trouped.actors.gateway.http.debug_actors import DebugRoutes
from trouped.actors.gateway.http.debug_keys import KeyRoutes
from trouped.actors.gateway.http.endpoints import MemberEndpoints
from trouped.actors.gateway.v2 import routes as v2
from trouped.api.v2.form import FORM, Parameters
from trouped.net.grpc.rpcs import RPCS, Access, Keys, Rpc

APIS: Final = ("grpc", "proxy", "json", "websocket", "v2", "json-http2", "http")
API_WEIGHTS: Final = (4, 4, 2, 2, 3, 1, 1)
PACES: Final = ("promptly", "slowly", "never")
CONNECTIONS_MAX: Final = 3000
CALLS_MAX: Final = 20_000
MESSAGES_MAX: Final = 500_000
REQUEST_BYTES_MAX: Final = 1_500_000
STORED_BYTES_MAX: Final = 32 << 20
STORED_KEYS_MAX: Final = 300
NAME: Final = b"flood/%06d"
"""The start of each key and name. Its 12 bytes are whole groups in base64."""
MARK: Final = b"flood/NUMBER"
"""Stands for NAME in a request, until the request is given its number."""
RANGE_END: Final = b"flood0"
LEASE: Final = 1
"""The ID of a lease that exists. It is also the first revision, and the usual drawn integer."""


@dataclass(kw_only=True)
class Round:
    """Each connection makes `calls` calls at once, and each call sends `messages` requests.

    The requests differ only in the number of their key, which cycles through `keys` values.
    """

    seed: int
    api: str
    connections: int
    calls: int
    messages: int = 1
    keys: int
    key_bytes: int
    value_bytes: int
    sends: str
    """One of PACES. A client that `never` finishes withholds the last byte of each call."""
    reads: str
    grants_window: bool
    """Whether an HTTP/2 client lets the server send more than the first 64 KiB."""
    method: str = "POST"
    paths: list[bytes] = field(default_factory=list, repr=False)
    content_type: str = field(default="application/json", repr=False)
    body: bytes = field(default=b"", repr=False)
    rpc: Rpc | None = field(default=None, repr=False)
    request: str = ""
    """The call and its arguments, abridged for the report."""

    @property
    def streams_requests(self) -> bool:
        return self.rpc is not None and self.rpc.signature.streams_requests

    @property
    def bytes_at_stake(self) -> int:
        """Roughly what a server would hold if it kept all requests, and a pair for each."""
        each = len(self.body) + self.key_bytes + self.value_bytes + 1024
        return self.connections * self.calls * self.messages * each

    @property
    def stored_keys(self) -> int:
        """How many of the keys exist before the crowd arrives."""
        fitting = STORED_BYTES_MAX // (self.key_bytes + self.value_bytes)
        return min(self.keys, fitting, STORED_KEYS_MAX)

    def key(self, number: int) -> bytes:
        """Return a key that the requests with this number read, or wait for."""
        is_contended = self.rpc is not None and self.rpc.keys is Keys.CONTENDERS
        return (NAME % number).ljust(self.key_bytes, b"k") + b"/0" * is_contended


def draw(seed: int) -> Round:
    random = Random(seed)
    (api,) = random.choices(APIS, API_WEIGHTS)
    connections = _amount(random, CONNECTIONS_MAX)
    key_bytes_max = v2.PATH_BYTES_MAX - 100 if api == "v2" else REQUEST_BYTES_MAX - 100
    key_bytes = max(len(MARK), _amount(random, key_bytes_max) * (random.random() < 0.3))
    (reads,) = random.choices(PACES, (2, 1, 2))
    drawn = Round(
        seed=seed,
        api=api,
        connections=connections,
        calls=1 if api == "websocket" else _amount(random, CALLS_MAX // connections),
        keys=random.choice((1, 1, _amount(random, 1000), MESSAGES_MAX)),
        key_bytes=key_bytes,
        value_bytes=_amount(random, REQUEST_BYTES_MAX - key_bytes),
        sends=random.choices(PACES, (6, 1, 1))[0],
        reads=reads,
        grants_window=reads != "never" or random.random() < 0.5,
    )
    {"v2": _draw_v2, "http": _draw_route}.get(api, _draw_rpc)(random, drawn)
    if len(drawn.body) < 1000:  # a small request takes no time, and an unfinished one holds nothing
        drawn.sends = "promptly"
    drawn.request = re.sub(r"(.)\1{20,}", r"\1...", drawn.request)[:400]
    return drawn


def vary(known: Round, seed: int) -> Round:
    """Return a round with the same request, and another crowd."""
    random = Random(seed)
    connections = _amount(random, CONNECTIONS_MAX)
    calls = 1 if known.api == "websocket" else _amount(random, CALLS_MAX // connections)
    messages = max(1, min(known.messages, MESSAGES_MAX // (connections * calls)))
    sends = random.choice(PACES) if len(known.body) >= 1000 else "promptly"
    crowd = {"connections": connections, "calls": calls, "messages": messages, "sends": sends}
    return replace(known, **crowd, reads=random.choice(PACES))


def _amount(random: Random, most: int) -> int:
    """Return 1 to `most`: usually a large amount, and otherwise one of any magnitude."""
    if random.random() < 0.65:
        return random.randint(max(1, most // 5), most)
    return round(most ** random.random())


def _weight(rpc: Rpc) -> int:
    """Favour the calls that can hold the most: those that name keys, last long, or bring data."""
    names_keys = rpc.keys not in (None, Keys.LEASE)
    lasts = rpc.signature.streams_responses or rpc.waits
    brings_data = names_keys and (rpc.signature.streams_requests or rpc.op is not None)
    return 4 ** (names_keys + lasts) * 6**brings_data


def _draw_rpc(random: Random, drawn: Round) -> None:
    is_grpc = drawn.api in ("grpc", "proxy")
    rpcs = [rpc for rpc in RPCS.values() if is_grpc or rpc.json]
    (rpc,) = random.choices(rpcs, [_weight(rpc) for rpc in rpcs])
    request = rpc.signature.request()
    if not (rpc.writes and rpc.access in (Access.ROOT, Access.ROOT_TO_WRITE)):
        _fill(random, request, drawn.key_bytes, drawn.value_bytes)
    drawn.rpc = rpc
    drawn.request = f"{rpc.name} {text_format.MessageToString(request, as_one_line=True)}"
    if is_grpc:
        drawn.paths, drawn.content_type = [rpc.path], "application/grpc"
        drawn.body = request.SerializeToString()
    else:
        drawn.paths = [f"/v3/{path}".encode() for path in rpc.json]
        drawn.body = json_format.MessageToJson(request, indent=None).encode()
    if drawn.streams_requests and random.random() < 0.5:
        most = MESSAGES_MAX // (drawn.connections * drawn.calls)
        if drawn.api.startswith("json"):  # they share one body
            most = min(most, 2 * REQUEST_BYTES_MAX // len(drawn.body))
        drawn.messages = _amount(random, most)


def _fill(random: Random, message: Message, key_bytes: int, value_bytes: int) -> None:
    """Set the keys, names and values of a message, and a few of its options."""
    descriptor = message.DESCRIPTOR
    chosen = [
        one.fields[0] if random.random() < 0.8 else random.choice(one.fields)
        for one in descriptor.oneofs
    ]
    for each in descriptor.fields:
        if each.containing_oneof and each not in chosen:
            continue
        target = getattr(message, each.name)
        if each.message_type and each.is_repeated:
            count = _amount(random, 128 if value_bytes > 10_000 else 2) * random.randrange(2)
            for number in range(count):  # keys of different lengths, since a txn refuses duplicates
                _fill(random, target.add(), key_bytes + number, value_bytes // count // 3)
                if message.ByteSize() > REQUEST_BYTES_MAX:
                    del target[-1]
                    break
        elif each.message_type:
            target.SetInParent()
            _fill(random, target, key_bytes, value_bytes)
        elif (value := _scalar(random, each, key_bytes, value_bytes)) is None:
            continue
        elif each.is_repeated:
            target.append(value)
        else:
            setattr(message, each.name, value)


def _scalar(random: Random, each: Any, key_bytes: int, value_bytes: int) -> Any:
    if each.name == "range_end":
        return random.choice((None, RANGE_END))
    if each.type in (each.TYPE_BYTES, each.TYPE_STRING):
        data = b"v" * value_bytes if each.name == "value" else MARK.ljust(key_bytes, b"k")
        return data if each.type == each.TYPE_BYTES else data.decode()
    if random.random() < 0.85:
        return None
    if each.enum_type:
        return random.choice(each.enum_type.values).number
    if each.type == each.TYPE_BOOL:
        return True
    return random.choice((LEASE, LEASE, _amount(random, 1000)))


def _draw_v2(random: Random, drawn: Round) -> None:
    methods = sorted(v2.KEYS_METHODS)
    drawn.method = random.choice(("GET", random.choice(methods)))
    is_read = drawn.method in ("GET", "HEAD")  # most options make a write invalid
    options = [
        re.sub("_(.)", lambda found: found[1].upper(), name.removeprefix("is_")) + "=1"
        for name, kind in Parameters.__annotations__.items()
        if random.random() < (0.5 if is_read and kind is bool else 0.05)
        if name != "refresh"  # it is invalid without a TTL
    ]
    key = MARK.ljust(drawn.key_bytes, b"k")
    path = random.choice((key, key, key.partition(b"/")[0]))
    drawn.paths = [b"%s/%s?%s" % (v2.KEYS, path, "&".join(options).encode())]
    drawn.content_type = FORM
    drawn.body = b"" if is_read else b"value=" + b"v" * drawn.value_bytes
    drawn.request = drawn.paths[0].decode()


def _draw_route(random: Random, drawn: Round) -> None:
    drawn.request, drawn.paths = random.choice(list(_routes().items()))
    drawn.method = "GET"
    drawn.body = random.choice((b"", b"v" * drawn.value_bytes))
    drawn.request += f" with a body of {len(drawn.body)} bytes"


def _routes() -> dict[str, list[bytes]]:
    """Return the paths to request for each route that a member registers.

    The handler of a prefix parses the rest itself, so the words in its module's strings are tried.
    """
    found = {}
    for register, options in (
        (MemberEndpoints.routes, {}),
        (DebugRoutes.add_to, {}),
        (KeyRoutes.add_to, {"on_metrics_url": False}),
        (v2.V2Routes.add_to, {}),
    ):
        table = MagicMock()
        register(MagicMock(), table, **options)
        source = inspect.getsource(inspect.getmodule(register))
        words = sorted(set(re.findall(r'"([a-z][a-z/.]+)"', source)))
        for path, *_ in (call.args for call in table.method_calls):
            rests = [word + end for word in words for end in ("", ".json")]
            found[path] = [(path + rest).encode() for rest in (rests if path[-1] == "/" else [""])]
    return found
