"""A gateway without sockets, with the real sessions and retries (Proposals) and reads (Reads).

The glue between them is a minimal copy of that in actors/gateway/actor.py.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, cast

import msgpack

from tests.sim.database import SimReader, SimStore, View
from tests.sim.translate import range_request, to_message
from trouped.actors.gateway.kv.proposals import Proposals
from trouped.actors.gateway.kv.reads import Reads
from trouped.actors.gateway.session import OPENING_SECONDS
from trouped.actors.messages import Applied, LeaderIs, Propose, ReadIndex, ReadStates
from trouped.actors.shared.applier_state import ApplierState
from trouped.actors.shared.raft_state import RaftState
from trouped.kv.apply import apply_delete_range, apply_put
from trouped.kv.batch import Op
from trouped.kv.range import range_response
from trouped.kv.response_size import SizeBudget
from trouped.kv.store import Deferred
from trouped.kv.txn import apply_txn
from trouped.kv.writer import HistoryWriter
from trouped.scenario.checker.model import Delete, Put, Range, Txn
from trouped.transport.local.mailbox import Flush, Tick
from trouped.transport.local.streams import Welcome

if TYPE_CHECKING:
    from tests.sim.clients import Call
    from tests.sim.process import Process

OPS = {Put: Op.PUT, Delete: Op.DELETE_RANGE, Txn: Op.TXN}
APPLY = {
    Op.PUT: apply_put,
    Op.DELETE_RANGE: apply_delete_range,
    Op.TXN: partial(apply_txn, compact=-1),
}
SLOT = 0


class SimGateway:
    """A simulated gateway, which simulated clients call directly."""

    tick_seconds = 0.1

    def __init__(self, process: Process) -> None:
        self._process = process
        self._member = process.member
        self._world = process.world
        self._invariants = process.member.cluster.invariants
        self._session = self._world.chance.getrandbits(63) | 1
        self._reader = SimReader(self._member.database)
        timeout = 5.0 + 2 * self._member.config["election_timeout_ms"] / 1000
        self._proposals = Proposals(self._session, self._send, _deliver, timeout=timeout)
        self._proposals.deliver_deferred = self._deliver_deferred
        self._reads = Reads(cast("Any", self._reader), self._ask, timeout, started=self._world.now)
        self._next_opening = 0.0
        self._asked = 0
        self.calls: set[Call] = set()

    def on_start(self) -> None:
        """Nothing is to be read before the first message."""

    def have(self, sender: str) -> int:
        """Return the session id, for the Hello to the applier."""
        return self._session if sender == "applier" else 0

    def welcome(self, receiver: str, have: int) -> list[int]:
        """Return an empty Welcome."""
        return []

    # --- clients ----------------------------------------------------------------------------------

    def call(self, call: Call) -> None:
        """Take one call of a client."""
        self.calls.add(call)
        request = call.request
        if isinstance(request, Range):
            sole = self._member.shm.word("raft-node", RaftState.sole_voter)
            if sole:
                self._world.point("read of the only voter")
                self._invariants.reads_at_once(self._member)
            serializable = call.serializable or bool(sole)
            self._reads.add(cast("Any", call), cast("Any", self._serve), serializable=serializable)
        else:
            data = to_message(request).SerializeToString()
            self._proposals.add(OPS[type(request)], data, call)
        self._process.poke()

    def compact(self, call: Any, revision: int) -> None:
        """Propose a compaction."""
        from trouped.etcdpb.rpc_pb2 import CompactionRequest

        data = CompactionRequest(revision=revision).SerializeToString()
        self._proposals.add(Op.COMPACT, data, call)
        self._process.poke()

    def lost(self) -> None:
        """The process is dead: every connection is closed."""
        for call in sorted(self.calls, key=lambda call: call.number):
            call.disconnected()

    def _serve(self, view: View, call: Call) -> None:
        assert isinstance(call.request, Range)
        response = range_response(
            view.store, range_request(call.request), view.revision, view.compact_revision
        )
        call.reply((view.revision, response.SerializeToString()))

    def _deliver_deferred(self, op: int, data: bytes, call: Call, result: Deferred) -> None:
        """Stand in for WriteScan, which needs SQLite: repeat the write on the state before it."""
        self._world.point("response deferred")
        after, before = result
        store = SimStore(self._member.database.store.committed)
        store.begin()
        store.discard_after(before)
        writer = HistoryWriter(store, 0)
        writer.start(before)
        revision, body = APPLY[op](writer, to_message(call.request), budget=SizeBudget(1 << 30))
        assert revision == after
        call.answered(revision, body)

    # --- messages ---------------------------------------------------------------------------------

    def on_receive(self, message: object) -> None:
        """Handle one message, as actors.gateway.actor does."""
        now = self._member.local_now()
        if isinstance(message, Flush):
            pause = max(self._proposals.flush(now), self._reads.flush(now))
            if pause:
                self._world.point("gateway waits for more")
                self._world.after(pause, self._process.poke)
        elif isinstance(message, Tick):
            self._tick(now)
        elif isinstance(message, Applied):
            self._applied(message)
        elif isinstance(message, ReadStates):
            self._invariants.confirmed(self._session, message.id, message.index)
            self._reads.confirmed(message.id, message.index)
        elif isinstance(message, LeaderIs):
            if message.leader:
                if self._proposals.open:
                    self._recover_unanswered(now)
                self._reads.ask_again()
        else:
            assert isinstance(message, Welcome), message
            self._welcomed(message, now)

    def _welcomed(self, message: Welcome, now: float) -> None:
        if not self._proposals.open:
            self._open_session(now)
        elif message.sender in ("raft-node", "applier"):
            self._recover_unanswered(now)
        if message.sender == "raft-node":
            self._reads.ask_again()

    def _applied(self, message: Applied) -> None:
        for session, first_id, results in message.batches:
            if session != self._session:
                continue
            if first_id:
                self._proposals.applied(first_id, results)
            elif results:
                self._proposals.check(results)
                self._proposals.open = True
        self._reads.wake()

    def _tick(self, now: float) -> None:
        self._reader.reopen()
        due = self._proposals.check_overdue(now)
        if due:
            self._world.point("proposal late")
            self._look_up(due)
            for first_id, _ in due:
                self._proposals.retry(first_id, now)
        if not self._proposals.open:
            self._open_session(now)
        self._proposals.propose_mark_if_idle(now)
        self._reads.check_overdue(now)

    def _open_session(self, now: float) -> None:
        leader = self._member.shm.word("raft-node", RaftState.leader)
        if now < self._next_opening or not leader:
            return
        edges = self._member.edges
        if edges.is_open("gateway-0", "raft-node"):
            self._next_opening = now + OPENING_SECONDS
            with self._reader.view() as view:
                session = view.store.committed.state.sessions.get(self._session)
            if session is not None and not session.closed:
                self._proposals.open = True
            else:
                self._proposals.open_session(msgpack.packb((self._member.id, SLOT)))

    def _recover_unanswered(self, now: float) -> None:
        self._look_up(list(self._proposals.unanswered()))
        if self._proposals.propose_again(now):
            self._world.point("proposed again")
        self._reads.wake()

    def _look_up(self, batches: list[tuple[int, int]]) -> None:
        if not batches:
            return
        with self._reader.view() as view:
            found = {
                first_id: view.store.session_results(
                    self._session, range(first_id, first_id + count)
                )
                for first_id, count in batches
            }
        for first_id, count in batches:
            results = found[first_id]
            if len(results) == count:
                self._world.point("answer looked up")
                answers: Any = [results[first_id + place] for place in range(count)]
                self._proposals.applied(first_id, answers)

    def applied_word(self) -> int:
        """Return the applied index from shared memory."""
        return self._member.shm.word("applier", ApplierState.applied_index)

    def _send(self, message: Propose) -> bool:
        self._process.moment()
        return self._member.edges.send("gateway-0", "raft-node", message)

    def _ask(self, read_id: int) -> None:
        self._process.moment()
        self._invariants.asks(self._session, read_id)
        self._member.edges.send("gateway-0", "raft-node", ReadIndex("gateway-0", read_id))


def _deliver(answer: Any, revision: int, body: bytes) -> None:
    answer.answered(revision, body)
