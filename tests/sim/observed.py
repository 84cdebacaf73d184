"""The real actors, with calls to the checks. They change no behaviour."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from trouped.actors.applier.actor import Applier
from trouped.actors.gateway.actor import Gateway
from trouped.actors.lessor.actor import LessorActor
from trouped.actors.raft_node.actor import RaftNode
from trouped.actors.runtime.base import handles
from trouped.actors.transport.actor import Transport
from trouped.raft.raw_node import RawNode
from trouped.raft.state import Entry

if TYPE_CHECKING:
    from tests.sim.member import Member


@dataclass
class Drive:
    """Lets a scenario use the Raft core between two of the raft node's handlers."""

    action: Callable[[RawNode], object]


class ObservedRaftNode(RaftNode):
    member: Member

    def _build_write_path(self, recovered) -> None:
        super()._build_write_path(recovered)
        member, check, wal = self.member, self.member.cluster.raft, recovered.wal
        write, sync, send = self._disk.write, wal.sync, self._sender.send
        send_to_applier = self._apply_queue._send

        def checked_write(entries, hard_state) -> None:
            if entries:
                self.durable_index = min(self.durable_index, entries[0].index - 1)
                check.writing(member, entries)
                member.world.memory.seen(entries)
            write(entries, hard_state)

        def noted_sync() -> None:
            sync()
            first_new = self.durable_index + 1
            self.durable_state, self.durable_index = wal.hard_state, wal.last_index
            check.synced(member, first_new)

        def checked_send(messages) -> None:
            for message in messages:
                check.sending(member, message)
            send(messages)

        def checked_send_to_applier(message, items) -> bool:
            member.cluster.messages.sending_to_applier(member, message)
            return send_to_applier(message, items)

        self._disk.write, wal.sync, self._sender.send = checked_write, noted_sync, checked_send
        self._apply_queue._send = checked_send_to_applier
        self.durable_state, self.durable_index = wal.hard_state, wal.last_index
        self.core, self.raft = self._node, self._raft
        member.node, member.id = self, recovered.member_id
        check.recovered(member, recovered)
        check.synced(member, 0)
        member.world.memory.seen(recovered.stored.entries)
        member.world.memory.check("raft-node", self, " at its start")
        if self.raft.log.applied < self.raft.log.evicted_index:
            member.world.note("unapplied entries left on disk at start", member)

    def propose(self, message) -> None:
        self.member.world.memory.seen([Entry(0, 0, message.batch)])
        super().propose(message)

    def flush(self, message) -> None:
        super().flush(message)
        self.member.cluster.raft.after_turn(self.member)
        self.member.world.memory.check("raft-node", self)

    def snapshot_received(self, message) -> None:
        self.member.world.note("snapshot received", self.member)
        super().snapshot_received(message)

    @handles(Drive)
    def drive(self, message: Drive) -> None:
        message.action(self._node)


class ObservedApplier(Applier):
    member: Member

    def _load_machine(self) -> None:
        super()._load_machine()
        check, apply = self.member.cluster.copies, self._apply_entry

        def checked_apply(index: int, term: int, data: bytes):
            outcome = apply(index, term, data)
            check.computed(self.member, index, outcome)
            return outcome

        self._apply_entry = checked_apply
        check.applied(self.member, self._machine)

    def _apply_transaction(self, entries) -> None:
        self.member.world.memory.check("applier", self)
        super()._apply_transaction(entries)
        self.member.cluster.copies.applied(self.member, self._machine)

    def install_snapshot(self, message) -> None:
        with self.member.cluster.copies.installing(self.member):
            super().install_snapshot(message)


class ObservedGateway(Gateway):
    member: Member

    def flush_iteration(self) -> float:
        pause = super().flush_iteration()
        if self._serving:
            self.member.gateways[self.context.name] = self
            self.member.world.memory.check("gateway", self._serving)
        return pause

    def may_explain(self, revision: int) -> bool:
        """Whether it names the revision's client to `troupectl explain`, or says why it cannot."""
        request = {"key": "", "leases": [], "revisions": [revision]}
        writes = self._key_clients(request)["writes"]
        started = writes["started_revision"]
        return bool(writes["rows"] or writes["uncertain"]) or started is None or started >= revision


class ObservedLessor(LessorActor):
    member: Member

    def __init__(self, context) -> None:
        super().__init__(context)
        promote = self._core.promote

        def checked_promote(pages, now, extend, kept):
            self.saved = kept
            for _ in promote(pages, now, extend, kept):
                self.member.world.memory.check("lessor", self, " while it loads")
                yield

        self._core.promote = checked_promote


class ObservedTransport(Transport):
    member: Member

    def forward(self, message) -> None:
        super().forward(message)
        self.member.world.memory.check("transport", self)


OBSERVED = {
    RaftNode: ObservedRaftNode,
    Applier: ObservedApplier,
    Gateway: ObservedGateway,
    LessorActor: ObservedLessor,
    Transport: ObservedTransport,
}


def observed(actor_class: type, member: Member) -> type:
    if actor_class not in OBSERVED:
        return actor_class
    return type(actor_class.__name__, (OBSERVED[actor_class],), {"member": member})
