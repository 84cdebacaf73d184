"""The bounds of "Memory" in actors/DESIGN.md, in bytes, checked after every turn of an actor.

To bound another queue, add a row to BOUNDS. A new kind of actor also needs a call in observed.py.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from trouped.actors.gateway.kv import proposals, reads
from trouped.actors.raft_node import apply_queue, log
from trouped.raft.evicted import memory_size
from trouped.transport.local import streams
from trouped.transport.local.address import mailbox_address
from trouped.transport.peers.lanes import CHANNELS, Lane
from trouped.transport.shm.table import Cell

UNREFUSED_BYTES = 4096
"""For the entries that a full leader still appends: its first, and membership changes."""
INDEX_ROW_BYTES = 16
TIMER_BYTES = 350
EDGE_BYTES_MAX = 512 << 10
"""Replaces the limit of an edge, so that the loads of the simulation reach it."""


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


def _waiting_read_bytes(gateway) -> int:
    rounds = (*gateway.local.reads.parked, *gateway.local.reads._rounds)
    calls = [call for each in rounds for call, _ in each.reads]
    return sum(reads.READ_BYTES + reads.request_size(call) for call in calls)


def _queued_scan_bytes(gateway) -> int:
    """Omit the small requests, and the largest one, which may exceed the limit."""
    sizes = sorted(map(reads.request_size, gateway.backend.scans._began))
    return sum(size for size in sizes[:-1] if size >= reads.READ_BYTES)


def _known_leases(lessor) -> int:
    clocks = lessor._core.clocks.values()
    return len({*lessor.saved, *((clock.id, clock.granted_index) for clock in clocks)})


def _outbox_excess(transport) -> int:
    links = transport._peers.links.values() if transport._peers else ()
    connections = [each for link in links for each in link.connections]
    return max((c.outbox.waiting_bytes - c.channel.outbox_bytes for c in connections), default=0)


BOUNDS = {
    "gateway": (
        Bound(
            "queued writes",
            lambda gateway: gateway.local.proposals.queue.size,
            lambda gateway: gateway.local.proposals.queue.bytes_max,
        ),
        Bound(
            "writes in flight",
            lambda gateway: gateway.local.proposals._outstanding_bytes,
            lambda _: proposals.CREDIT_BYTES,
        ),
        Bound(
            "waiting reads",
            _waiting_read_bytes,
            lambda gateway: 2 * gateway.local.reads.waiting_bytes_max,
        ),
        Bound(
            "queued scans",
            _queued_scan_bytes,
            lambda gateway: gateway.backend.scans._memory.capacity // 4,
            has_items=False,
        ),
    ),
    "applier": (
        Bound(
            "waiting entries",
            lambda applier: sum(len(data) for _, _, data in applier._waiting),
            lambda _: apply_queue.APPLY_BYTES_MAX,
        ),
    ),
    "lessor": (
        Bound(
            "timers",
            lambda lessor: TIMER_BYTES * (len(lessor.saved) + len(lessor._core.clocks)),
            lambda lessor: TIMER_BYTES * _known_leases(lessor),
            has_items=False,
        ),
    ),
    "transport": (Bound("excess in an outbox", _outbox_excess, lambda _: 0),),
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


def _stream_of(frame: bytes) -> tuple[int, int]:
    _, sender, *_, stream = streams._ROUTING.unpack_from(frame)
    return sender, stream


class MemoryCheck:
    def __init__(self) -> None:
        self._item_bytes = 0

    def seen(self, entries) -> None:
        """Note entries that were proposed or written. A queue always admits one, however large."""
        self._item_bytes = max([self._item_bytes, *(memory_size([entry]) for entry in entries)])

    def check_edge(self, bus, member, receiver: str, frame: bytes) -> None:
        """Check what a receiver has not read of the stream to which `frame` is being added."""
        incarnation = member.shm.get(receiver, Cell.INCARNATION)
        mailbox = bus.bound.get(mailbox_address(member.run_dir, receiver, incarnation))
        if mailbox and mailbox.frames:
            stream = _stream_of(frame)
            size = sum(len(each) for each in mailbox.frames if _stream_of(each) == stream)
            assert size <= EDGE_BYTES_MAX, f"the {receiver} has {size} unread bytes of one edge"

    def check(self, kind: str, actor: Any, when: str = "") -> None:
        for what, used, limit, has_items in BOUNDS[kind]:
            size, bound = used(actor), limit(actor) + has_items * self._item_bytes
            assert size <= bound, f"the {kind} holds {size} bytes of {what}{when}, above {bound}"
