"""Configuration change types, and their encoding in Entry.data, which matches raftpb.

A ConfChange (version 1) changes one member, without joint consensus. A ConfChangeV2 can change
several, and uses a joint configuration if it has more than one change or its transition requires
it. An empty ConfChangeV2 leaves the joint configuration. `context` is opaque to Raft.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import IntEnum
from typing import TypeAlias

from trouped.base.records import frozen
from trouped.base.varint import varint
from trouped.raft.state import EntryType


class ConfChangeDecodeError(ValueError):
    """The bytes are not a configuration change."""


class ConfChangeType(IntEnum):
    """The operation of a configuration change (raftpb.ConfChangeType)."""

    ADD_NODE = 0
    REMOVE_NODE = 1
    UPDATE_NODE = 2
    ADD_LEARNER_NODE = 3

    def __str__(self) -> str:
        return "ConfChange" + "".join(word.capitalize() for word in self.name.split("_"))


class ConfChangeTransition(IntEnum):
    """Whether a configuration change uses joint consensus, and how the joint configuration ends.

    The values are those of raftpb.ConfChangeTransition.
    """

    AUTO = 0
    """Use a simple change if there is a single operation; otherwise behave as JOINT_IMPLICIT."""
    JOINT_IMPLICIT = 1
    """Use a joint configuration, which the leader leaves automatically once it is applied."""
    JOINT_EXPLICIT = 2
    """Use a joint configuration, which lasts until the application proposes to leave it."""

    def __str__(self) -> str:
        return "ConfChangeTransition" + "".join(w.capitalize() for w in self.name.split("_"))


@frozen
class ConfChangeSingle:
    """One operation of a configuration change, such as adding or removing one node.

    An operation with `node_id` 0 does nothing. If the application rejects a change that is already
    committed, it passes Raft such a no-op in place of the change.
    """

    type: ConfChangeType
    node_id: int


@frozen
class ConfChange:
    """A change of a single member (raftpb.ConfChange). `id` is opaque to Raft."""

    type: ConfChangeType
    node_id: int
    context: bytes = b""
    id: int = 0


@frozen
class ConfChangeV2:
    """A change of any number of members (raftpb.ConfChangeV2)."""

    changes: tuple[ConfChangeSingle, ...] = ()
    transition: ConfChangeTransition = ConfChangeTransition.AUTO
    context: bytes = b""


Change: TypeAlias = ConfChange | ConfChangeV2


def removes(change: Change, id_: int) -> bool:
    """Return whether a change takes a member out of the configuration."""
    removed = ConfChangeType.REMOVE_NODE
    return any(each.type is removed and each.node_id == id_ for each in as_v2(change).changes)


def as_v2(change: Change) -> ConfChangeV2:
    """Convert any configuration change to a ConfChangeV2."""
    if isinstance(change, ConfChangeV2):
        return change
    return ConfChangeV2((ConfChangeSingle(change.type, change.node_id),), context=change.context)


def leaves_joint(change: ConfChangeV2) -> bool:
    """Return whether the change only leaves a joint configuration."""
    return change.transition == ConfChangeTransition.AUTO and not change.changes


def enters_joint(change: ConfChangeV2) -> tuple[bool, bool]:
    """Return whether `change` enters a joint configuration, and whether that ends automatically."""
    if change.transition == ConfChangeTransition.AUTO and len(change.changes) <= 1:
        return False, False
    return True, change.transition != ConfChangeTransition.JOINT_EXPLICIT


def encode(change: Change | None) -> tuple[EntryType, bytes]:
    """Encode a change as the (type, data) of a Raft entry.

    None stands for the change that leaves a joint configuration.
    """
    if change is None:
        return EntryType.CONF_CHANGE_V2, b""
    if isinstance(change, ConfChange):
        data = _field(1, change.id) + _field(2, change.type) + _field(3, change.node_id)
        return EntryType.CONF_CHANGE, data + _bytes_field(4, change.context)
    data = _field(1, change.transition)
    for single in change.changes:
        body = _field(1, single.type) + _field(2, single.node_id)
        data += b"\x12" + varint(len(body)) + body
    return EntryType.CONF_CHANGE_V2, data + _bytes_field(3, change.context)


def decode(entry_type: int, data: bytes) -> Change:
    """Return the change an entry carries. Raises ConfChangeDecodeError."""
    try:
        if entry_type == EntryType.CONF_CHANGE:
            return _decode_v1(data)
        if entry_type == EntryType.CONF_CHANGE_V2:
            return _decode_v2(data)
    except (IndexError, TypeError, ValueError) as error:
        raise ConfChangeDecodeError(f"not a configuration change: {error}") from error
    raise ConfChangeDecodeError(f"entry type {entry_type} is no configuration change")


def _decode_v1(data: bytes) -> ConfChange:
    type_ = node_id = id_ = 0
    context = b""
    for number, value in _parse(data):
        if isinstance(value, bytes):
            context = value if number == 4 else context
        elif number == 1:
            id_ = value
        elif number == 2:
            type_ = value
        elif number == 3:
            node_id = value
    return ConfChange(ConfChangeType(type_), node_id, context, id_)


def _decode_v2(data: bytes) -> ConfChangeV2:
    transition = 0
    changes = []
    context = b""
    for number, value in _parse(data):
        if isinstance(value, bytes):
            if number == 2:
                fields = dict(_parse(value))
                kind, node_id = fields.get(1, 0), fields.get(2, 0)
                if isinstance(kind, bytes) or isinstance(node_id, bytes):
                    raise TypeError("a number was expected")
                changes.append(ConfChangeSingle(ConfChangeType(kind), node_id))
            elif number == 3:
                context = value
        elif number == 1:
            transition = value
    return ConfChangeV2(tuple(changes), ConfChangeTransition(transition), context)


# The protobuf wire format, as far as it is needed: varints and length-delimited fields.


def _field(number: int, value: int) -> bytes:
    return bytes((number << 3,)) + varint(value)


def _bytes_field(number: int, value: bytes) -> bytes:
    return bytes((number << 3 | 2,)) + varint(len(value)) + value if value else b""


def _read_varint(data: bytes, offset: int) -> tuple[int, int]:
    value = shift = 0
    while True:
        byte = data[offset]
        offset += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            if value >> 64:
                raise ValueError("varint is larger than 64 bits")
            return value, offset
        shift += 7


def _parse(data: bytes) -> Iterator[tuple[int, int | bytes]]:
    offset = 0
    while offset < len(data):
        key, offset = _read_varint(data, offset)
        value, offset = _read_varint(data, offset)
        if key & 7 == 0:
            yield key >> 3, value
        elif key & 7 == 2:
            if offset + value > len(data):
                raise ValueError("field is cut short")
            yield key >> 3, data[offset : offset + value]
            offset += value
        else:
            raise ValueError(f"unknown wire type {key & 7}")
