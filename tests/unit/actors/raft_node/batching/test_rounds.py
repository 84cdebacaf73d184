"""Requests wait for the round in flight, but only for a bounded time."""

from __future__ import annotations

from math import inf
from typing import Any

from trouped.actors.raft_node.batching.reads import READS_ASKED_MAX, PendingReads
from trouped.actors.raft_node.batching.rounds import RequestBatcher
from trouped.actors.runtime.batching import HOLD_SECONDS
from trouped.kv.batch import Op, batch_name, encode_batch
from trouped.raft.errors import ProposalDroppedError
from trouped.raft.messages import Message, MsgProp, MsgReadIndex
from trouped.raft.state import Entry

NOW = 100.0
SOON = NOW + HOLD_SECONDS / 2
LATE = NOW + HOLD_SECONDS


class Core:
    """A fake Raft core whose log grows by what is proposed."""

    def __init__(self, *, leads: bool = True, refuses: bool = False) -> None:
        self.is_leader = leads
        self.refuses = refuses
        self.raft = self.log = self.read_only = self.tracker = self
        self.singleton = 0
        self.id = 1
        self.committed = self.last = 5
        self.applied = 0
        self.term = 2
        self.held: list[Entry] = [Entry(1, index, b"") for index in range(1, 6)]
        self.confirmed = self.asked = 0
        self.proposed: list[bytes] = []
        self.contexts: list[bytes] = []
        self.stepped: list[Message] = []
        self.contexts_at_step = 0

    def last_index(self) -> int:
        return self.last

    def propose(self, datas: list[bytes]) -> None:
        if self.refuses:
            raise ProposalDroppedError
        self.proposed += datas
        self.append(datas)

    def append(self, datas: list[bytes]) -> None:
        for data in datas:
            self.last += 1
            self.held.append(Entry(self.term, self.last, data))

    def has_pending(self) -> bool:
        return self.confirmed < self.asked

    def entries(self, first: int, _: int) -> list[Entry]:
        return self.held[first - 1 :]

    def step(self, message: Message) -> None:
        self.stepped.append(message)
        self.contexts_at_step = len(self.contexts)
        if self.is_leader:
            if isinstance(message, MsgProp):
                self.append([entry.data for entry in message.entries])
            else:
                self.asked += 1

    def needs_round(self, request: MsgReadIndex) -> bool:
        return request.follows != self.term

    def read_index(self, context: bytes) -> None:
        self.contexts.append(context)
        self.asked += 1


class Harness:
    """A RequestBatcher, with a record of its calls to the Replicator."""

    def __init__(self, core: Core) -> None:
        self.core = core
        self.readers: list[tuple[int, float]] = []
        self.awaited: list[tuple[int, int]] = []
        node: Any = core
        replicator: Any = self
        self.reminders = 0
        self.batcher = RequestBatcher(node, replicator, core.step, self.remind)
        self.proposals, self.reads = self.batcher.proposals, self.batcher.reads

    def remind(self) -> None:
        self.reminders += 1

    def has_readers(self, member: int, now: float) -> None:
        self.readers.append((member, now))

    def forwarded(self, member: int, last_index: int) -> None:
        self.awaited.append((member, last_index))


def prop(member: int, *datas: bytes) -> MsgProp:
    return MsgProp(1, member, 2, tuple(Entry(0, 0, data) for data in datas))


def test_proposals_wait_for_the_commit_of_those_before_and_leave_together() -> None:
    harness = Harness(Core())
    harness.proposals.add(b"a")
    assert harness.batcher.submit_pending(NOW) == (0, inf)
    harness.proposals.add(b"b")
    harness.batcher.forwarded_proposal(prop(2, b"c", b"d"))

    assert harness.batcher.submit_pending(SOON) == (0, LATE)
    assert harness.batcher.has_work
    assert harness.core.proposed == [b"a"]

    harness.core.committed = 6
    assert harness.batcher.submit_pending(SOON)[1] < inf, "the answered client may come back"
    harness.batcher.forwarded_proposal(prop(3, b"e"))
    assert harness.batcher.submit_pending(SOON) == (0, inf)

    assert harness.core.stepped == [prop(2, b"c", b"d"), prop(3, b"e")]
    assert harness.core.proposed == [b"a", b"b"]
    assert harness.awaited == [(2, 9), (3, 10)]


def test_the_only_voter_submits_proposals_at_once() -> None:
    harness = Harness(Core())
    harness.core.singleton = 1
    for data in (b"a", b"b", b"c"):
        harness.proposals.add(data)
        assert harness.batcher.submit_pending(NOW) == (0, inf)

    assert harness.core.proposed == [b"a", b"b", b"c"]


def test_a_stalled_commit_delays_proposals_only_briefly() -> None:
    harness = Harness(Core())
    harness.proposals.add(b"a")
    harness.batcher.submit_pending(NOW)
    harness.proposals.add(b"b")

    assert harness.batcher.submit_pending(LATE) == (0, inf)

    assert harness.core.proposed == [b"a", b"b"]


def test_reads_wait_for_the_read_round_in_flight_and_entries_do_not() -> None:
    harness = Harness(Core())
    harness.reads.note("gateway-0", 1)
    assert harness.batcher.submit_pending(NOW) == (0, inf)
    harness.reads.note("gateway-0", 2)
    harness.batcher.forwarded_read(MsgReadIndex(1, 3, 2, b"theirs"), SOON)
    harness.proposals.add(b"a")

    assert harness.batcher.submit_pending(SOON) == (0, LATE)
    assert harness.core.asked == 1
    assert harness.core.proposed == [b"a"]

    harness.core.confirmed = 1
    assert harness.batcher.submit_pending(SOON) == (0, inf)

    assert harness.core.asked == 3


def test_a_read_that_needs_no_round_is_answered_at_once_and_after_our_own() -> None:
    harness = Harness(Core())
    harness.reads.note("gateway-0", 1)
    harness.batcher.submit_pending(NOW)
    request = MsgReadIndex(1, 3, 0, b"theirs", follows=2)
    harness.batcher.forwarded_read(request, SOON)

    assert harness.batcher.has_work
    assert harness.batcher.submit_pending(SOON) == (0, inf), "it does not wait for our round"
    assert harness.core.stepped == [request]

    harness.core.confirmed = 2
    harness.reads.note("gateway-0", 2)
    harness.batcher.forwarded_read(request, LATE)
    harness.core.stepped.clear()
    harness.batcher.submit_pending(LATE)
    assert harness.core.contexts_at_step == 2, (
        "our own read is asked first, so the answer tells of it"
    )
    assert harness.readers == [(3, SOON), (3, LATE)]


def test_a_follower_forwards_proposals_at_once() -> None:
    harness = Harness(Core(leads=False))
    for data in (b"a", b"b"):
        harness.proposals.add(data)
        harness.batcher.forwarded_proposal(prop(2, data))
        assert harness.batcher.submit_pending(NOW) == (0, inf)

    assert harness.core.proposed == [b"a", b"b"]
    assert harness.core.stepped == [prop(2, b"a"), prop(2, b"b")]
    assert harness.awaited == []


def test_a_follower_asks_for_one_read_index_at_a_time() -> None:
    harness = Harness(Core(leads=False))
    harness.reads.note("gateway-0", 1)
    assert harness.batcher.submit_pending(NOW) == (0, inf)
    (context,) = harness.core.contexts
    harness.reads.note("gateway-0", 2)
    harness.reads.note("gateway-1", 1)

    assert harness.batcher.submit_pending(SOON) == (0, LATE)
    assert harness.core.contexts == [context]

    assert harness.reads.answered(context) == {"gateway-0": 1}
    assert harness.batcher.submit_pending(SOON) == (0, inf)
    assert harness.reads.answered(harness.core.contexts[1]) == {"gateway-0": 2, "gateway-1": 1}


def test_a_leader_that_does_not_answer_is_asked_again() -> None:
    harness = Harness(Core(leads=False))
    harness.reads.note("gateway-0", 1)
    harness.batcher.submit_pending(NOW)
    harness.reads.note("gateway-0", 2)

    harness.batcher.submit_pending(LATE)

    assert len(harness.core.contexts) == 2


def test_without_a_leader_proposals_wait() -> None:
    harness = Harness(Core(leads=False, refuses=True))
    harness.proposals.add(b"a")

    assert harness.batcher.submit_pending(NOW) == (0, inf)

    assert harness.batcher.has_work


def test_a_confirmed_round_answers_all_earlier_reads() -> None:
    reads = PendingReads()
    contexts = []
    for gateway, read_id in (
        ("gateway-0", 1),
        ("gateway-1", 7),
        ("gateway-0", 2),
        ("gateway-0", 3),
    ):
        reads.note(gateway, read_id)
        contexts.append(reads.round() or b"")

    assert reads.answered(contexts[2]) == {"gateway-0": 2, "gateway-1": 7}
    assert reads.answered(contexts[0]) == {}
    assert reads.answered(b"grant") == {}
    assert len(reads) == 1


def test_unanswered_reads_are_eventually_forgotten() -> None:
    reads = PendingReads()

    for number in range(READS_ASKED_MAX + 10):
        reads.note("gateway-0", number)
        reads.round()

    assert len(reads) == READS_ASKED_MAX


def batch(first_id: int, session: int = 1 << 63, value: bytes = b"v") -> bytes:
    return encode_batch(session, first_id, first_id, bytes([Op.PUT]), [value])


def test_a_leader_drops_duplicates_of_unapplied_entries() -> None:
    core = Core()
    harness = Harness(core)
    core.append([batch(1), batch(2)])  # of a leader before, or of itself before a restart
    core.applied = 6
    core.committed = 7

    for data in (batch(1), batch(2), batch(3), batch(3), batch(2, session=7)):
        harness.proposals.add(data)
    harness.batcher.forwarded_proposal(prop(4, batch(3), batch(4), batch(4)))
    harness.batcher.forwarded_proposal(prop(5, batch(4)))
    harness.batcher.submit_pending(NOW)

    assert core.proposed == [batch(1), batch(3), batch(2, session=7)]
    assert core.stepped == [prop(4, batch(4))]
    assert harness.awaited == [(4, 11), (5, 11)]  # they hear of the commit of the first copies
    assert harness.batcher.copies.dropped == 5
    assert harness.reminders == 1


def test_an_applied_or_replaced_entry_is_not_a_duplicate() -> None:
    core = Core()
    harness = Harness(core)
    harness.proposals.add(batch(1))
    harness.proposals.add(batch(2))
    harness.batcher.submit_pending(NOW)
    del core.held[-1]  # another leader had something else there
    core.held.append(Entry(3, core.last, b""))
    core.applied, core.term, core.committed = 6, 4, core.last

    harness.proposals.add(batch(1))
    harness.proposals.add(batch(2))
    _, due = harness.batcher.submit_pending(LATE)
    harness.batcher.submit_pending(min(due, LATE + HOLD_SECONDS))

    assert core.proposed == [batch(1), batch(2)] * 2
    core.applied = core.committed = core.last
    harness.proposals.add(batch(3))
    _, due = harness.batcher.submit_pending(2 * LATE)
    harness.batcher.submit_pending(min(due, 2 * LATE + HOLD_SECONDS))
    harness.batcher.copies.refresh(harness.core.raft)  # type: ignore[arg-type]
    assert len(harness.batcher.copies) == 1
    assert harness.batcher.copies.dropped == 0
    assert not harness.reminders


def test_a_follower_drops_no_duplicates() -> None:
    core = Core(leads=False)
    harness = Harness(core)
    core.append([batch(1)])

    harness.proposals.add(batch(1))
    harness.batcher.forwarded_proposal(prop(4, batch(1)))
    harness.batcher.submit_pending(NOW)

    assert core.proposed == [batch(1)]
    assert core.stepped == [prop(4, batch(1))]


def test_only_a_batch_of_a_session_has_a_name() -> None:
    wide = encode_batch(2**64 - 1, 2**64 - 1, 2**64 - 2, b"", [])
    other = encode_batch(2**64 - 1, 2**64 - 1, 2**64 - 3, b"", [])

    assert len({batch_name(data) for data in (wide, other, batch(1), batch(2), batch(1, 7))}) == 5
    for unnamed in (batch(1, session=0), b"", b"\x95", b"a configuration change"):
        assert batch_name(unnamed) is None


def test_expiries_have_no_session_and_are_all_proposed() -> None:
    core = Core()
    harness = Harness(core)
    core.append([batch(0, session=0)])

    harness.proposals.add(batch(0, session=0), urgent=True)
    harness.batcher.submit_pending(NOW)

    assert core.proposed == [batch(0, session=0)]
