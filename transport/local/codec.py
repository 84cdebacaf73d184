"""Serialises messages as MessagePack arrays: [tag, field, ...].

A tag is a number that identifies a message class. The caller supplies the table that maps tags to
classes, and that table defines the whole wire format.

To keep versions compatible, tags are never reused, and a field may only be appended, with a
default. An older process then ignores unknown fields, and a newer one fills in missing ones.

Fields are flat: numbers, bytes, text, and lists of these. Messages on the hot path are columnar,
with one list per field instead of one object per request.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from operator import attrgetter
from typing import Any

import msgpack

from trouped.base.records import field_names


class UnknownTagError(ValueError):
    """A message has an unknown tag, because its sender uses a newer protocol."""


class Codec:
    """Encodes and decodes messages, given a table that maps numeric tags to message classes."""

    def __init__(self, wire: Mapping[int, type]) -> None:
        assert len(set(wire.values())) == len(wire), "a class has two tags"
        self._wire = dict(wire)
        self.tags = {cls: tag for tag, cls in wire.items()}
        """The tag of each message class."""
        self._fields = {cls: _getter(cls) for cls in wire.values()}
        self._width = {tag: 1 + len(field_names(cls)) for tag, cls in wire.items()}
        self._pack = msgpack.Packer().pack

    def tag(self, message: object) -> int:
        """Return the tag of a message.

        Raises KeyError for a process-local message, which has none.
        """
        return self.tags[type(message)]

    def name(self, tag: int) -> str:
        """Return the name of the message class with this tag, for display."""
        cls = self._wire.get(tag)
        return cls.__name__ if cls else f"?{tag}"

    def encode(self, message: object) -> bytes:
        """Serialise a message."""
        cls = type(message)
        packed: bytes = self._pack((self.tags[cls], *self._fields[cls](message)))
        return packed

    def decode(self, data: bytes | memoryview) -> Any:
        """Deserialise a message."""
        return self.rebuilt(msgpack.unpackb(data))

    def rebuilt(self, fields: Sequence[Any]) -> Any:
        """Build a message from an already unpacked array."""
        tag = fields[0]
        try:
            cls = self._wire[tag]
        except KeyError:
            raise UnknownTagError(tag) from None
        return cls(*fields[1 : self._width[tag]])


def _getter(cls: type) -> Callable[[Any], tuple[Any, ...]]:
    names = field_names(cls)
    if not names:
        return lambda message: ()
    if len(names) == 1:
        one = attrgetter(names[0])
        return lambda message: (one(message),)
    return attrgetter(*names)
