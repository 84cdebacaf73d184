"""The raft node's queues of proposals and reads. No request waits for a round in flight."""

from math import inf
from typing import Any

import pytest

from trouped.actors.raft_node.batching.proposals import Proposals
from trouped.actors.raft_node.batching.reads import READS_ASKED_MAX, PendingReads
from trouped.actors.raft_node.log import MEMORY_BYTES_MAX
from trouped.kv.batch import Op, batch_name, encode_batch
from trouped.raft.errors import ProposalDroppedError
from trouped.raft.log import RaftLog
from trouped.raft.messages import NONE, Message, MsgProp, MsgReadIndex
from trouped.raft.roles import FOLLOWER, LEADER
from trouped.raft.state import Entry, Snapshot

MEGABYTE = bytes(1 << 20)


class Core:
    """A fake Raft core whose log grows by what is proposed. It accepts `capacity` proposals."""

    def __init__(self, *, leads: bool = True, capacity: float = inf) -> None:
        self.state = LEADER if leads else FOLLOWER
        self.capacity = capacity
        self.raft = self
        self.id = 1
        self.term = 2
        self.log = RaftLog(Snapshot(), [Entry(1, index, b"") for index in range(1, 6)])
        self.log.committed = 5
        self.proposed: list[bytes] = []
        self.contexts: list[bytes] = []
        self.stepped: list[Message] = []
        self.contexts_at_step = 0

    def append(self, datas: list[bytes]) -> None:
        for data in datas:
            self.log.append([Entry(self.term, self.log.last_index + 1, data)])

    def step(self, message: Message) -> None:
        if isinstance(message, MsgProp):
            self._propose(message)
        else:
            self.stepped.append(message)
            self.contexts_at_step = len(self.contexts)

    def _propose(self, proposal: MsgProp) -> None:
        if not self.capacity:
            raise ProposalDroppedError
        self.capacity -= 1
        datas = [entry.data for entry in proposal.entries]
        if proposal.from_ == self.id:
            self.proposed += datas
        else:
            self.stepped.append(proposal)
        if self.state is LEADER:
            self.append(datas)

    def read_index(self, context: bytes) -> None:
        self.contexts.append(context)


class Harness:
    """The queues of proposals and reads, with a record of their calls to other components."""

    def __init__(self, core: Core) -> None:
        self.core = core
        self.awaited: list[tuple[int, int]] = []
        self.dropped: list[int] = []
        self.reminders = 0
        node: Any = core
        replicator: Any = self
        self.proposals = Proposals(
            node,
            replicator,
            may_append=bool,
            make_room=lambda: True,
            remind=self.remind,
            dropped=self.dropped.append,
        )
        self.reads = PendingReads(node)

    def submit(self) -> None:
        """Submit as a flush does."""
        for queue in (self.proposals, self.reads):
            if queue.has_work:
                queue.submit()

    def remind(self) -> None:
        self.reminders += 1

    def forwarded(self, member: int) -> None:
        self.awaited.append((member, self.core.log.last_index))


def prop(member: int, *datas: bytes) -> MsgProp:
    return MsgProp(NONE, member, 0, tuple(Entry(0, 0, data) for data in datas))


def test_proposals_do_not_wait_for_the_commit_of_those_before() -> None:
    harness = Harness(Core())
    harness.proposals.add(b"a")
    harness.submit()
    harness.proposals.add(b"b")
    harness.proposals.add_other(prop(2, b"c", b"d"))
    harness.proposals.add_other(prop(3, b"e"))

    harness.submit()

    assert harness.core.stepped == [prop(2, b"c", b"d"), prop(3, b"e")]
    assert harness.core.proposed == [b"a", b"b"]
    assert harness.awaited == [(2, 9), (3, 10)]
    assert not harness.proposals.has_work


def test_a_peers_read_is_answered_at_once_and_after_our_own() -> None:
    harness = Harness(Core())
    harness.reads.add("gateway-0", 1)
    harness.submit()
    request = MsgReadIndex(1, 3, 0, b"theirs", follows=2)
    harness.reads.add_forwarded(request)
    harness.reads.add("gateway-0", 2)

    harness.submit()

    assert harness.core.stepped == [request]
    assert harness.core.contexts_at_step == 2, "the answer must tell of our own read"


def test_a_follower_forwards_proposals_at_once() -> None:
    harness = Harness(Core(leads=False))
    for data in (b"a", b"b"):
        harness.proposals.add(data)
        harness.proposals.add_other(prop(2, data))
        harness.submit()

    assert harness.core.proposed == [b"a", b"b"]
    assert harness.core.stepped == [prop(2, b"a"), prop(2, b"b")]
    assert harness.awaited == []


def test_reads_of_one_batch_share_a_round_and_do_not_wait_for_an_earlier_one() -> None:
    harness = Harness(Core(leads=False))
    harness.reads.add("gateway-0", 1)
    harness.submit()
    harness.reads.add("gateway-0", 2)
    harness.reads.add("gateway-1", 1)

    harness.submit()

    first, second = harness.core.contexts
    assert harness.reads.answered(first) == {"gateway-0": 1}
    assert harness.reads.answered(second) == {"gateway-0": 2, "gateway-1": 1}


def test_without_a_leader_proposals_wait() -> None:
    harness = Harness(Core(leads=False, capacity=0))
    harness.proposals.add(b"a")

    harness.submit()

    assert harness.proposals.has_work


def test_a_confirmed_round_answers_all_earlier_reads() -> None:
    harness = Harness(Core(leads=False))
    reads, contexts = harness.reads, harness.core.contexts
    asked = [("gateway-0", 1), ("gateway-1", 7), ("gateway-0", 2), ("gateway-0", 3)]
    for gateway, read_id in asked:
        reads.add(gateway, read_id)
        reads.submit()

    assert reads.answered(contexts[2]) == {"gateway-0": 2, "gateway-1": 7}
    assert reads.answered(contexts[0]) == {}
    assert reads.answered(b"grant") == {}
    assert reads.answered(contexts[3]) == {"gateway-0": 3}


def test_unanswered_reads_are_eventually_forgotten() -> None:
    harness = Harness(Core(leads=False))

    for number in range(READS_ASKED_MAX + 10):
        harness.reads.add("gateway-0", number)
        harness.submit()

    assert harness.reads.answered(harness.core.contexts[9]) == {}
    assert harness.reads.answered(harness.core.contexts[10]) == {"gateway-0": 10}


def test_batches_are_proposed_in_order_but_urgent_ones_first() -> None:
    harness = Harness(Core())
    harness.proposals.add(b"a")
    harness.proposals.add(b"b")

    harness.proposals.add(b"checkpoint", urgent=True)
    harness.proposals.add(b"reset", urgent=True)
    harness.submit()
    harness.proposals.add(b"c")
    harness.proposals.add(b"expiry", urgent=True)
    harness.submit()

    assert harness.core.proposed == [b"checkpoint", b"reset", b"a", b"b", b"expiry", b"c"]


def test_refused_batches_stay_queued() -> None:
    harness = Harness(Core(leads=False, capacity=1))
    for data in (b"a", b"b", b"c"):
        harness.proposals.add(data)
    harness.submit()
    assert harness.core.proposed == [b"a"]

    harness.core.capacity = inf
    harness.submit()

    assert harness.core.proposed == [b"a", b"b", b"c"]
    assert harness.dropped == []


def test_queued_batches_are_dropped_above_the_size_limit() -> None:
    harness = Harness(Core(leads=False, capacity=0))
    for _ in range(MEMORY_BYTES_MAX // len(MEGABYTE) + 2):
        harness.proposals.add(MEGABYTE)

    assert harness.dropped == [1, 1]
    assert harness.proposals.has_work


def batch(first_id: int, session: int = 1 << 63, value: bytes = b"v") -> bytes:
    return encode_batch(session, first_id, first_id, bytes([Op.PUT]), [value])


def test_a_leader_drops_duplicates_of_unapplied_entries() -> None:
    core = Core()
    harness = Harness(core)
    core.append([batch(1), batch(2)])  # of a leader before, or of itself before a restart
    core.log.applied = 6
    core.log.committed = 7

    for data in (batch(1), batch(2), batch(3), batch(3), batch(2, session=7)):
        harness.proposals.add(data)
    harness.proposals.add_other(prop(4, batch(3), batch(4), batch(4)))
    harness.proposals.add_other(prop(5, batch(4)))
    harness.submit()

    assert core.proposed == [batch(1), batch(3), batch(2, session=7)]
    assert core.stepped == [prop(4, batch(4))]
    assert harness.awaited == [(4, 11), (5, 11)]  # they hear of the commit of the first copies
    assert harness.proposals.copies.dropped == 5
    assert harness.reminders == 1


def test_an_applied_or_replaced_entry_is_not_a_duplicate() -> None:
    core = Core()
    harness = Harness(core)
    harness.proposals.add(batch(1))
    harness.proposals.add(batch(2))
    harness.submit()
    core.log.append([Entry(3, core.log.last_index, b"")])  # another leader had something else there
    core.log.applied, core.term, core.log.committed = 6, 4, core.log.last_index

    harness.proposals.add(batch(1))
    harness.proposals.add(batch(2))
    harness.submit()

    assert core.proposed == [batch(1), batch(2)] * 2
    core.log.applied = core.log.committed = core.log.last_index
    harness.proposals.add(batch(3))
    harness.submit()
    harness.proposals.copies.forget_applied()
    assert len(harness.proposals.copies) == 1
    assert harness.proposals.copies.dropped == 0
    assert not harness.reminders


@pytest.mark.parametrize("forwarded", [False, True])
def test_a_refused_proposal_is_not_a_duplicate(forwarded: bool) -> None:
    """A leader refuses proposals during a leadership transfer, which may fail."""
    core = Core(capacity=0)
    harness = Harness(core)
    if forwarded:
        harness.proposals.add_other(prop(4, batch(1)))
    else:
        harness.proposals.add(batch(1))
    harness.submit()

    core.capacity = inf
    if forwarded:
        harness.proposals.add_other(prop(4, batch(1)))
    harness.submit()

    assert [entry.data for entry in core.log.entries(6, core.log.last_index)] == [batch(1)]
    assert harness.proposals.copies.dropped == 0
    assert harness.dropped == ([1] if forwarded else [])


def test_a_follower_drops_no_duplicates() -> None:
    core = Core(leads=False)
    harness = Harness(core)
    core.append([batch(1)])

    harness.proposals.add(batch(1))
    harness.proposals.add_other(prop(4, batch(1)))
    harness.submit()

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
    harness.submit()

    assert core.proposed == [batch(0, session=0)]
