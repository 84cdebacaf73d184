"""Serialises the Raft messages that members exchange. The transport treats the bytes as opaque.

A message is a MessagePack array [tag, to, from, term, field, ...], and entries are encoded as
parallel arrays. Tags are never reused and fields are only appended, so an older member can ignore
the fields that it does not know.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import chain
from operator import attrgetter
from typing import Any, Final

import msgpack

from trouped.raft.conf_change_codec import ConfChangeDecodeError, decode
from trouped.raft.messages import (
    MsgApp,
    MsgAppResp,
    MsgHeartbeat,
    MsgHeartbeatResp,
    MsgPreVote,
    MsgPreVoteResp,
    MsgProp,
    MsgReadIndex,
    MsgReadIndexResp,
    MsgSnap,
    MsgTimeoutNow,
    MsgTransferLeader,
    MsgVote,
    MsgVoteResp,
    PeerMessage,
)
from trouped.raft.state import ConfState, Entry, EntryType, Snapshot, SnapshotMetadata
from trouped.transport.local.codec import Codec
from trouped.transport.peers.lanes import Lane

_PROP: Final = 1
_APP: Final = 2
_SNAP: Final = 8
_PLAIN: Final[dict[int, type]] = {
    3: MsgAppResp,
    4: MsgVote,
    5: MsgVoteResp,
    6: MsgPreVote,
    7: MsgPreVoteResp,
    9: MsgHeartbeat,
    10: MsgHeartbeatResp,
    11: MsgTransferLeader,
    12: MsgTimeoutNow,
    13: MsgReadIndex,
    14: MsgReadIndexResp,
}
_codec: Final = Codec(_PLAIN)
_pack: Final[Callable[[tuple[Any, ...]], bytes]] = msgpack.Packer().pack
_TYPES: Final[dict[str, type]] = {"int": int, "bool": bool, "bytes": bytes}
_HINTS: Final = {
    cls: {name: _TYPES[text] for name, text in cls.__annotations__.items()}
    for cls in _PLAIN.values()
}
_FIELDS: Final = {cls: (attrgetter(*hints), (*hints.values(),)) for cls, hints in _HINTS.items()}
_NUMBERS: Final = {
    cls: attrgetter(*[name for name, kind in hints.items() if kind is int])
    for cls, hints in _HINTS.items()
}
_KINDS: Final = frozenset(int(kind) for kind in EntryType)
_ONLY_INT: Final = frozenset({int})
_BULKY: Final = frozenset({MsgApp, MsgProp})
_APPEND: Final = int(Lane.APPEND)
_CONTROL: Final = int(Lane.CONTROL)


class PeerMessageError(ValueError):
    """A payload from a peer is not a valid Raft message."""


def lane_of(message: PeerMessage) -> int:
    """Return the lane (traffic class) on which to send a Raft message.

    Messages with Raft log entries have their own lane, so that small messages never queue behind
    them.
    """
    return _APPEND if type(message) in _BULKY else _CONTROL


def encode_peer(message: PeerMessage) -> bytes:
    """Serialise a Raft message."""
    if type(message) in _FIELDS:
        return _codec.encode(message)
    if isinstance(message, MsgApp):
        m = message
        numbers = (_APP, m.to, m.from_, m.term, m.log_term, m.index, m.commit)
        return _pack((*numbers, *columns(m.entries)))
    if isinstance(message, MsgProp):
        head = (_PROP, message.to, message.from_, message.term)
        return _pack((*head, *columns(message.entries)))
    assert isinstance(message, MsgSnap)
    metadata, conf = message.snapshot.metadata, message.snapshot.metadata.conf_state
    head = (_SNAP, message.to, message.from_, message.term)
    configuration = (
        conf.voters,
        conf.learners,
        conf.voters_outgoing,
        conf.learners_next,
        conf.auto_leave,
    )
    snapshot = (message.snapshot.data, metadata.index, metadata.term, configuration)
    return _pack((*head, *snapshot))


def decode_peer(data: bytes) -> PeerMessage:
    """Decode and type-check a Raft message. Raises PeerMessageError."""
    try:
        fields = msgpack.unpackb(data, use_list=False)
        tag = fields[0]
        if tag == _APP:
            _check_numbers(fields[1:7])
            to, from_, term, log_term, index, commit, terms, kinds, datas = fields[1:10]
            entries = _entries(terms, kinds, datas, index + 1)
            return MsgApp(to, from_, term, log_term, index, entries, commit)
        if tag == _PROP:
            _check_numbers(fields[1:4])
            to, from_, term, terms, kinds, datas = fields[1:7]
            return MsgProp(to, from_, term, _entries(terms, kinds, datas, 0))
        if tag == _SNAP:
            to, from_, term, held, index, snapshot_term, conf = fields[1:8]
            conf_state = ConfState(*conf[:5])
            _check_types((held, *conf[:5]), (bytes, tuple, tuple, tuple, tuple, bool))
            _check_numbers((to, from_, term, index, snapshot_term, *chain(*conf[:4])))
            metadata = SnapshotMetadata(index, snapshot_term, conf_state)
            return MsgSnap(to, from_, term, Snapshot(held, metadata))
        message: PeerMessage = _codec.rebuilt(fields)
        fields_of, types = _FIELDS[type(message)]
        _check_types(fields_of(message), types)
        _check_numbers(_NUMBERS[type(message)](message))
    except (ValueError, TypeError, LookupError, msgpack.UnpackException) as error:
        raise PeerMessageError(f"invalid Raft message: {error}") from error
    return message


_FORWARDED: Final = frozenset({MsgProp, MsgReadIndex, MsgTransferLeader})
_WITHOUT_TERM: Final = frozenset({MsgProp, MsgReadIndex})


def read_peer(sender: int, receiver: int, data: bytes) -> PeerMessage | None:
    """Decode a Raft message from peer `sender`; return None if it is malformed or misaddressed.

    MsgSnap is rejected, because a snapshot is accepted only after its file has arrived. Three types
    may name another member in `from_`. A former leader forwards proposals and ReadIndex requests in
    their originator's name, and MsgTransferLeader names the transferee.
    """
    try:
        received = decode_peer(data)
    except PeerMessageError:
        return None
    kind = type(received)
    if received.to != receiver or kind is MsgSnap:
        return None
    if received.from_ != sender and kind not in _FORWARDED:
        return None
    if kind is MsgProp:
        proposed = received.entries  # type: ignore[union-attr]
        return received if proposed and all(map(_may_be_proposed, proposed)) else None
    return received if received.term or kind in _WITHOUT_TERM else None


def _may_be_proposed(entry: Entry) -> bool:
    """Return False for a configuration change entry whose data cannot be decoded."""
    if entry.type != EntryType.NORMAL:
        try:
            decode(entry.type, entry.data)
        except ConfChangeDecodeError:
            return False
    return True


def columns(entries: Sequence[Entry]) -> tuple[list[int], list[int], list[bytes]]:
    """Return the terms, types and data of entries as three parallel lists."""
    terms, kinds, datas = [], [], []
    for entry in entries:
        terms.append(entry.term)
        kinds.append(int(entry.type))
        datas.append(entry.data)
    return terms, kinds, datas


def _check_types(values: Sequence[object], kinds: tuple[type, ...]) -> None:
    if tuple(map(type, values)) != kinds:
        raise PeerMessageError(f"fields {tuple(map(type, values))} instead of {kinds}")


def _check_numbers(values: Sequence[Any]) -> None:
    """Raise PeerMessageError unless every index, term or id is a non-negative integer."""
    if not _ONLY_INT.issuperset(map(type, values)) or min(values) < 0:
        raise PeerMessageError(f"{values!r:.200} are not all valid indexes, terms or ids")


def _entries(
    terms: Sequence[int], kinds: Sequence[int], datas: Sequence[bytes], first_index: int
) -> tuple[Entry, ...]:
    """Build entries from parallel lists. `first_index` is 0 for proposals, which have no index."""
    entries = []
    index, step = first_index, 1 if first_index else 0
    for term, kind, data in zip(terms, kinds, datas, strict=True):
        if type(term) is not int or term < 0 or type(data) is not bytes:
            raise PeerMessageError("an entry has an invalid term or invalid data")
        if type(kind) is not int or kind not in _KINDS:
            raise PeerMessageError(f"an entry has the unknown type {kind!r:.40}")
        entries.append(Entry(term, index, data, kind))
        index += step
    return tuple(entries)
