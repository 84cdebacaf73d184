"""A simulated snapshotter and transport, reduced to what the raft node sees of them.

A periodic checkpoint makes the database durable, and notifies the raft node. A snapshot is one slow
message. It is made from a committed state, delivered or lost by the network, written and synced by
the receiving snapshotter, and then reported to both raft nodes.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any

from trouped.actors.messages import (
    Durable,
    PeerMessages,
    PeerPlaces,
    PeerReceived,
    SendSnapshot,
    SnapshotReceived,
    SnapshotStatus,
)
from trouped.actors.peering.codec import decode_peer, encode_peer
from trouped.raft.messages import MsgSnap
from trouped.raft.state import Snapshot, SnapshotMetadata
from trouped.storage.db.database import snapshot_name
from trouped.transport.local.mailbox import Tick

if TYPE_CHECKING:
    from tests.sim.process import Process


class SimTransport:
    """Passes messages to the network. Messages in flight are lost when it dies."""

    def __init__(self, process: Process) -> None:
        self._member = process.member
        self._is_direct = process.member.cluster.has_direct_links
        self.tick_seconds = 0.3 if self._is_direct else 1e6

    def on_start(self) -> None:
        """Nothing to do."""

    def have(self, sender: str) -> int:
        """Nothing is kept."""
        return 0

    def on_receive(self, message: object) -> None:
        """Send the raft node's messages to peers, and give it the addresses that it can dial."""
        if isinstance(message, Tick) and self._is_direct:
            others = [id_ for id_ in self._member.cluster.members if id_ != self._member.id]
            count = len(others)
            places = PeerPlaces(others, [""] * count, [""] * count, [0] * count, [False] * count)
            self._member.processes["raft-node"].deliver(places)
        elif isinstance(message, PeerMessages):
            network = self._member.cluster.network
            for to, lane, payload in zip(message.to, message.lanes, message.payloads, strict=True):
                network.send(self._member, to, PeerReceived([self._member.id], [lane], [payload]))


class SimSnapshotter:
    """Checkpoints the simulated database, and sends and receives snapshots."""

    tick_seconds = 0.7

    def __init__(self, process: Process) -> None:
        self._process = process
        self._member = process.member
        self._world = process.world

    def on_start(self) -> None:
        """Nothing to do."""

    def have(self, sender: str) -> int:
        """Nothing is kept."""
        return 0

    def welcome(self, receiver: str, have: int) -> list[int]:
        """Return an empty Welcome."""
        return []

    def on_receive(self, message: object) -> None:
        """Handle a request from the raft node."""
        if isinstance(message, SendSnapshot):
            self._send(message)
        elif isinstance(message, Tick) and self._world.often(0.7):
            self.checkpoint()

    def checkpoint(self) -> None:
        """Make the database durable, and report the index to the raft node."""
        self._process.moment()
        index, term = self._member.database.checkpoint()
        self._process.moment()
        self._tell(Durable(index, term))

    def _tell(self, message: object) -> None:
        self._member.edges.send("snapshotter", "raft-node", message)

    # --- sending ----------------------------------------------------------------------------------

    def _send(self, order: SendSnapshot) -> None:
        asked = decode_peer(order.payload)
        assert isinstance(asked, MsgSnap)
        data = self._member.database.store.committed
        state = data.state
        if state.progress.applied_index < asked.snapshot.metadata.index:
            self._world.point("snapshot asked before it is applied")
            self._over(order.to, 0, self._process.incarnation, ok=False)
            return
        metadata = SnapshotMetadata(
            state.progress.applied_index, state.progress.applied_term, state.conf_state
        )
        message = replace(asked, snapshot=Snapshot(b"", metadata))
        self._world.point("snapshot sent")
        seconds = self._world.chance.choice((0.01, 0.1, 1.0, 3.0)) * self._world.chance.random()
        incarnation = self._process.incarnation
        self._world.after(seconds, self._arrive, order.to, message, data, incarnation)

    def _arrive(self, to: int, message: MsgSnap, data: Any, incarnation: int) -> None:
        if self._process.incarnation != incarnation or not self._process.alive:
            return
        cluster = self._member.cluster
        receiver = cluster.members[to].processes["snapshotter"] if to in cluster.members else None
        index = message.snapshot.metadata.index
        if (
            receiver is None
            or not receiver.alive
            or not cluster.network.passes(self._member.id, to)
        ):
            self._world.point("snapshot lost on its way")
            self._over(to, index, incarnation, ok=False)
            return
        with receiver.running():
            receiver.actor.take(message, data)
        heard = cluster.network.passes(to, self._member.id)
        self._world.after(0.001, self._over, to, index, incarnation, heard)

    def _over(self, to: int, index: int, incarnation: int, ok: bool) -> None:
        if self._process.incarnation == incarnation and self._process.alive:
            self._tell(SnapshotStatus(to, index, ok))

    def take(self, message: MsgSnap, data: Any) -> None:
        """Write and sync a snapshot file, and then notify the raft node."""
        metadata = message.snapshot.metadata
        self._process.moment()
        self._member.database.files.setdefault(snapshot_name(metadata.term, metadata.index), data)
        self._process.moment()
        self._tell(SnapshotReceived(encode_peer(message)))
        self._world.point("snapshot received", self._member)
