"""The bounds of "Memory" in actors/DESIGN.md, in bytes, checked after every turn of an actor.

To bound another queue, add a row to BOUNDS. A new kind of actor also needs a call in observed.py.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from trouped.actors.raft_node import apply_queue, log
from trouped.raft.evicted import memory_size
from trouped.transport.peers.lanes import CHANNELS, Lane

UNREFUSED_BYTES = 4096
"""For the entries that a full leader still appends: its first, and membership changes."""
INDEX_ROW_BYTES = 16


class Bound(NamedTuple):
    """`used` and `limit` take the actor. One largest item may exceed the limit if `has_items`."""

    what: str
    used: Callable[[Any], int]
    limit: Callable[[Any], int]
    has_items: bool = True


def _outbox_bytes(node) -> int:
    peers = node._sender.connections._lanes.values() if node._sender.connections else ()
    outbounds = [lane.outbound for lanes in peers for lane in lanes if lane.outbound]
    return max((outbound._outbox.waiting_bytes for outbound in outbounds), default=0)


BOUNDS = {
    "raft-node": (
        Bound(
            "entries",
            lambda node: node.raft.log.size_bytes,
            lambda _: log.MEMORY_BYTES_MAX + UNREFUSED_BYTES,
        ),
        Bound(
            "waiting proposals",
            lambda node: sum(map(len, node._proposals._batches)),
            lambda _: log.MEMORY_BYTES_MAX,
        ),
        Bound(
            "entries for the applier",
            lambda node: node._apply_queue.outstanding_bytes,
            lambda _: apply_queue.APPLY_BYTES_MAX,
        ),
        Bound(
            "the index of the Raft log",
            lambda node: INDEX_ROW_BYTES * len(node._disk.wal._state.index._firsts),
            lambda node: INDEX_ROW_BYTES * len(node.raft.log._entries),
            has_items=False,
        ),
        Bound("a peer's outbox", _outbox_bytes, lambda _: CHANNELS[Lane.APPEND].outbox_bytes),
    ),
}


class MemoryCheck:
    def __init__(self) -> None:
        self._item_bytes = 0

    def seen(self, entries) -> None:
        """Note entries that were proposed or written. A queue always admits one, however large."""
        self._item_bytes = max([self._item_bytes, *(memory_size([entry]) for entry in entries)])

    def check(self, kind: str, actor: Any, when: str = "") -> None:
        for what, used, limit, has_items in BOUNDS[kind]:
            size, bound = used(actor), limit(actor) + has_items * self._item_bytes
            assert size <= bound, f"the {kind} holds {size} bytes of {what}{when}, above {bound}"
