"""Finds the requests and Raft messages inside an actor's input, and describes it in one line.

Only requests about keys are opened. All others are just named, so passwords and tokens stay hidden.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from typing import Any, Final, NamedTuple

from google.protobuf.message import DecodeError

from trouped.actors import messages
from trouped.actors.peering.codec import PeerMessageError, decode_peer
from trouped.base.detail import Detail
from trouped.base.key_names import key_text
from trouped.base.records import field_names, frozen
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.batch import Op, decode_batch
from trouped.kv.store import HistoryRow
from trouped.net.grpc.rpcs import BY_OP, Keys, Rpc
from trouped.raft.messages import MsgApp, MsgProp
from trouped.raft.state import Entry, EntryType
from trouped.transport.peers.lanes import Lane

ACTIONS_SHOWN: Final = 8
_VERBS: Final = {pb.PutRequest: "put", pb.RangeRequest: "get", pb.DeleteRangeRequest: "del"}
_NOT_SHOWN: Final = ("to", "from_", "session", "operations", "auth", "committed", "first_index")
"""Numbers that say little to a reader, or that a view shows elsewhere."""


@frozen
class ClientCall:
    """A client's request, as an input of a gateway."""

    rpc: Rpc
    data: bytes


class Action(NamedTuple):
    """What a request does with one key or range, or a request that names no key."""

    verb: str
    key: bytes | None = None
    range_end: bytes = b""
    value: bytes | None = None

    def concerns(self, prefix: bytes) -> bool:
        """Return whether any of its keys starts with `prefix`."""
        if self.key is None:
            return False
        end = None if self.range_end == b"\0" else self.range_end or self.key + b"\0"
        return overlaps(prefix, self.key, end)

    def text(self, detail: Detail) -> str:
        """Describe it, as in `put /config/a`."""
        if self.key is None or detail < Detail.KEYS:
            return self.verb
        text = f"{self.verb} {key_text(self.key)}"
        if self.range_end:
            text += f" to {key_text(self.range_end)}"
        if self.value is not None and detail >= Detail.VALUES:
            text += f" = {key_text(self.value)}"
        return text


def overlaps(prefix: bytes, begin: bytes, end: bytes | None) -> bool:
    """Return whether any key in [begin, end) starts with `prefix`. An `end` of None is no limit."""
    first = max(prefix, begin)
    return first.startswith(prefix) and (end is None or first < end)


def type_name(body: object) -> str:
    """Return a message's class name, or a call's RPC."""
    return body.rpc.method if isinstance(body, ClientCall) else type(body).__name__


def relayed(body: object) -> Iterator[tuple[int, int, Any]]:
    """Yield (member, lane, Raft message or None) for each payload to or from the transport."""
    if not isinstance(body, messages.PeerReceived | messages.PeerMessages):
        return
    members = body.to if isinstance(body, messages.PeerMessages) else body.senders
    for member, lane, payload in zip(members, body.lanes, body.payloads, strict=False):
        message = None
        if lane in (Lane.CONTROL, Lane.APPEND):
            with suppress(PeerMessageError):  # the raft node logs it
                message = decode_peer(payload)
        yield member, lane, message


def entries(body: object) -> Iterator[Entry]:
    """Yield the Raft entries in a message. A proposed one has the index 0."""
    if isinstance(body, MsgApp | MsgProp):
        yield from body.entries
    elif isinstance(body, messages.Propose):
        yield Entry(0, 0, body.batch, EntryType.NORMAL)
    elif isinstance(body, messages.Apply):
        columns = zip(body.terms, body.types, body.datas, strict=False)
        for index, (term, kind, data) in enumerate(columns, body.first_index):
            yield Entry(term, index, data, kind)


def actions(body: object) -> Iterator[Action]:
    """Yield what the requests or events in a message do."""
    if isinstance(body, ClientCall):
        yield from _of_rpc(body.rpc, body.data)
    elif isinstance(body, messages.Applied):
        for row in map(HistoryRow._make, body.rows):
            yield Action("put", row.key, b"", row.value) if row.version else Action("del", row.key)
    for entry in entries(body):
        if entry.type != EntryType.NORMAL:
            yield Action("change_members")
        elif entry.data:
            yield from _of_batch(entry.data)
    for _, _, message in relayed(body):
        yield from actions(message)


def _of_batch(data: bytes) -> Iterator[Action]:
    try:
        batch = decode_batch(data)
        for op, request in zip(map(Op, batch.ops), batch.requests, strict=True):
            if op in (Op.PUT, Op.DELETE_RANGE, Op.TXN):
                yield from _of_rpc(BY_OP[op], request)
            elif op == Op.V2:
                from trouped.kv.v2.request import decode_request  # most members never need it

                v2 = decode_request(request)
                path, value = (memoryview(one).tobytes() or None for one in (v2.path, v2.value))
                yield Action(f"v2 {v2.verb.name.lower()}", path, b"", value)
            else:
                yield Action(op.name.lower())
    except (ValueError, TypeError, LookupError):  # such an entry may be why an actor has crashed
        yield Action("malformed entry")


def _of_rpc(rpc: Rpc, data: bytes) -> Iterator[Action]:
    if rpc.keys not in (None, Keys.LEASE):
        try:
            yield from request_actions(rpc.signature.request.FromString(data))
        except DecodeError:
            yield Action(f"malformed {rpc.method}")


def request_actions(request: Any) -> Iterator[Action]:
    """Yield an action for each key or range that a parsed request names."""
    if isinstance(request, pb.TxnRequest):
        for compare in request.compare:
            yield Action("if", compare.key, compare.range_end)
        for branch, ops in (("then", request.success), ("else", request.failure)):
            for op in ops:
                if kind := op.WhichOneof("request"):
                    for action in request_actions(getattr(op, kind)):
                        yield action._replace(verb=f"{branch} {action.verb}")
    elif isinstance(request, pb.WatchRequest):
        if request.HasField("create_request"):
            yield from request_actions(request.create_request)
    elif hasattr(request, "leader"):
        yield Action("key", request.leader.key)
    elif hasattr(request, "name"):  # a lock or an election has the keys NAME/…
        yield Action("keys", request.name + b"/", request.name + b"0")
    else:
        more = getattr(request, "range_end", b""), getattr(request, "value", None)
        yield Action(_VERBS.get(type(request), "key"), request.key, *more)


def heading(body: Any) -> str:
    """Return a message's type, the indexes of its entries, and its other numbers."""
    text = type_name(body)
    if indexes := [entry.index for entry in entries(body) if entry.index]:
        text += f" {indexes[0]}" + (f"-{indexes[-1]}" if len(indexes) > 1 else "")
    hidden = (*_NOT_SHOWN, "index", "log_term") if indexes else _NOT_SHOWN
    fields = ((name, getattr(body, name)) for name in field_names(type(body)) if name not in hidden)
    numbers = [_number(name, value) for name, value in fields if isinstance(value, int) and value]
    return f"{text} ({', '.join(numbers)})" if numbers else text


def _number(name: str, value: int) -> str:
    if value is True:
        return name
    return f"{name} {value:x}" if name == "leader" else f"{name} {value}"


def summary(body: Any, detail: Detail, focus: bytes = b"") -> str:
    """Describe a message, as in `Apply 41: put /config/a`.

    If it has too many actions to show, those that concern the prefix `focus` are preferred.
    """
    if payloads := list(islice(relayed(body), ACTIONS_SHOWN + 1)):
        texts = [
            summary(message, detail, focus) if message else f"{Lane(lane).name.lower()} traffic"
            for _, lane, message in payloads
        ]
        return f"{type_name(body)}: {_listed(texts, '; ')}"
    shown = list(islice(actions(body), ACTIONS_SHOWN + 1))
    if focus and len(shown) > ACTIONS_SHOWN:
        chosen = list(islice((one for one in actions(body) if one.concerns(focus)), ACTIONS_SHOWN))
        shown = [*chosen, Action("and more")] if chosen else shown
    texts = [action.text(detail) for action in shown]
    return f"{heading(body)}: {_listed(texts, ', ')}" if texts else heading(body)


def _listed(texts: list[str], separator: str) -> str:
    is_cut = len(texts) > ACTIONS_SHOWN
    return separator.join([*texts[:ACTIONS_SHOWN], "and more"] if is_cut else texts)


def outline(body: Any, detail: Detail, focus: bytes = b"") -> dict[str, Any]:
    """Return a message's `type` and `summary`, and the `members` for which it is relayed."""
    found: dict[str, Any] = {"type": type_name(body), "summary": summary(body, detail, focus)}
    if isinstance(body, messages.PeerReceived | messages.PeerMessages):
        members = body.to if isinstance(body, messages.PeerMessages) else body.senders
        found["members"] = [f"{member:x}" for member in dict.fromkeys(members)]
    return found
