"""Nodes of the tree and events, and how they are written down.

Paths are bytes that begin with a slash and do not end in one; the root's is empty.
Times are nanoseconds of Unix time.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Any, Final

import msgpack

from trouped.base.records import frozen

NEVER: Final = 0
"""Expiry of a node without a TTL."""
SECOND: Final = 1_000_000_000


class Action(IntEnum):
    """What has happened to a node. Append-only: numbers are in databases."""

    SET = 1
    CREATE = 2
    UPDATE = 3
    COMPARE_AND_SWAP = 4
    DELETE = 5
    COMPARE_AND_DELETE = 6
    EXPIRE = 7


REMOVALS: Final = frozenset((Action.DELETE, Action.COMPARE_AND_DELETE, Action.EXPIRE))


@frozen
class Node:
    """A file or a directory as it is, or was. A directory's value is empty."""

    path: bytes
    is_dir: bool
    value: bytes
    created: int
    modified: int
    expires: int = NEVER

    def seconds_left(self, now: int) -> int:
        """Return the TTL: seconds until it expires, rounded up; below 0 if it is late."""
        return -((now - self.expires) // SECOND)


ROOT: Final = Node(b"", is_dir=True, value=b"", created=0, modified=0)


@frozen
class Event:
    """One change. Its index is `node.modified`, and no other event has it.

    `now` is when it happened, by the clock that its request was given by; what is told of TTLs is
    as of then. Of a refresh nobody is told who watches.
    """

    action: Action
    node: Node
    previous: Node | None
    now: int
    refresh: bool = False

    @property
    def removes_directory(self) -> bool:
        """Whether everything below the node is gone too."""
        return self.action in REMOVALS and self.node.is_dir


def encode_event(event: Event) -> bytes:
    """Return an event as it is kept, and sent to who asked for it."""
    data: bytes = msgpack.packb(
        (
            int(event.action),
            event.now,
            event.refresh,
            _fields(event.node),
            _fields(event.previous) if event.previous is not None else None,
        )
    )
    return data


def decode_event(data: bytes) -> Event:
    """Return the event that `encode_event` was given."""
    action, now, refresh, node, previous = msgpack.unpackb(data)[:5]
    return Event(Action(action), Node(*node), Node(*previous) if previous else None, now, refresh)


def _fields(node: Node) -> tuple[Any, ...]:
    return node.path, node.is_dir, node.value, node.created, node.modified, node.expires
