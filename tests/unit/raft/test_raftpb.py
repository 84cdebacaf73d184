"""Compares the encoding of configuration changes, and the sizes of entries, with protobuf's."""

from __future__ import annotations

from functools import cache
from itertools import product

import pytest
from google.protobuf import descriptor_pb2, message_factory

from trouped.raft import conf_change_codec as codec
from trouped.raft.size import entry_size, limit_size
from trouped.raft.state import Entry, EntryType

Field = descriptor_pb2.FieldDescriptorProto
NUMBERS = sorted({(1 << bits) + step for bits in range(64) for step in (-1, 0)} | {2**64 - 1})
CONTEXTS = (b"", b"c", bytes(127), bytes(128))
V1, V2 = EntryType.CONF_CHANGE, EntryType.CONF_CHANGE_V2


def protobuf(*values: int | list[bytes] | None) -> bytes:
    """Serialize fields 1, 2 and so on. A list is a repeated field, and None an absent one."""
    fields = {f"f{number}": value for number, value in enumerate(values, 1)}
    return message_class(*(isinstance(one, list) for one in values))(**fields).SerializeToString()


@cache
def message_class(*are_lists: bool) -> type:
    file = descriptor_pb2.FileDescriptorProto(name="raftpb.proto")
    fields = file.message_type.add(name="Message").field
    for number, is_list in enumerate(are_lists, 1):
        field = fields.add(name=f"f{number}", number=number)
        field.type = Field.TYPE_BYTES if is_list else Field.TYPE_UINT64
        field.label = Field.LABEL_REPEATED if is_list else Field.LABEL_OPTIONAL
    return message_factory.GetMessages([file])["Message"]


def test_changes_are_encoded_as_protobuf_does() -> None:
    for number, kind, context in product(NUMBERS, codec.ConfChangeType, CONTEXTS):
        contexts, transition = [context] if context else [], codec.ConfChangeTransition(number % 3)
        singles = (codec.ConfChangeSingle(kind, number),) * 2
        one = codec.ConfChange(kind, number, context, number // 3)
        many = codec.ConfChangeV2(singles, transition, context)

        assert codec.encode(one) == (V1, protobuf(number // 3, kind, number, contexts))
        assert codec.encode(many) == (
            V2,
            protobuf(transition, [protobuf(kind, number)] * 2, contexts),
        )
        assert [codec.decode(*codec.encode(each)) for each in (one, many)] == [one, many]
        assert codec.as_v2(one) == codec.ConfChangeV2(singles[:1], context=context)
        assert codec.removes(one, number) is (kind is codec.ConfChangeType.REMOVE_NODE)
        assert not codec.removes(many, number + 1)


def test_absent_fields_are_zero_and_unknown_ones_are_skipped() -> None:
    unknown, add = protobuf(None, None, None, None, 7, [b"new"]), codec.ConfChangeType.ADD_NODE

    assert codec.decode(V1, unknown) == codec.ConfChange(add, 0)
    assert codec.decode(V2, protobuf(None, [unknown]) + unknown) == codec.ConfChangeV2(
        (codec.ConfChangeSingle(add, 0),)
    )


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"\x08" + b"\x80" * 9 + b"\x02", "varint is larger than 64 bits"),
        (b"\x1a\x02x", "field is cut short"),
        (b"\x0d\x00", "unknown wire type 5"),
        (b"\x12\x02\x0a\x00", "a number was expected"),
        (b"\x12\x02\x12\x00", "a number was expected"),
    ],
)
def test_malformed_changes_are_refused_with_the_reason(data: bytes, reason: str) -> None:
    with pytest.raises(
        codec.ConfChangeDecodeError, match=f"^not a configuration change: {reason}$"
    ):
        codec.decode(V2, data)


def test_entries_are_measured_and_cut_by_their_encoded_size() -> None:
    for number, kind, data in product(NUMBERS, EntryType, CONTEXTS):
        entry = Entry(number // 2, number, data, kind)
        size = len(protobuf(kind or None, number // 2, number, [data] if data else []))
        entries = (Entry(0, 0), entry, entry)

        assert entry_size(entry) == size
        limits = (0, 3 + size, 4 + size, 3 + 2 * size, 4 + 2 * size)
        assert [len(limit_size(entries, limit)) for limit in limits] == [1, 1, 2, 2, 3]
        assert limit_size((entry, entry), 2 * size - 1) == (entry,)
