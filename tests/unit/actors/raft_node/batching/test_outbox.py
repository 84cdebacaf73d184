"""Which Raft messages the outbox sends at once, and which it delays, merges or drops."""

from __future__ import annotations

from math import inf

from trouped.actors.messages import PeerMessages
from trouped.actors.peering.codec import decode_peer
from trouped.actors.raft_node.batching.delay_policy import (
    COMMIT_REPEAT_SECONDS,
    COMMIT_SECONDS,
    CONFIRM_SECONDS,
    REPEAT_SECONDS,
    SPARE_BYTES_MAX,
    SPARE_SECONDS,
    SPARE_SECONDS_MAX,
)
from trouped.actors.raft_node.batching.outbox import Outbox
from trouped.raft.messages import (
    MsgApp,
    MsgAppResp,
    MsgHeartbeat,
    MsgTimeoutNow,
    PeerMessage,
)
from trouped.raft.state import Entry

ENTRY = (Entry(1, 6, b"x"),)
BEAT_SECONDS = 0.1


class Wire:
    """Captures sent messages, and stands in for the leader's view of its followers."""

    def __init__(self) -> None:
        self.sent: list[PeerMessage] = []
        self.open = True
        self.probing: set[int] = set()
        self.spare: set[int] = set()
        self.committed = self.confirmed = 0

    def send(self, order: PeerMessages, items: int) -> bool:
        """Capture one PeerMessages."""
        if self.open:
            self.sent += [decode_peer(payload) for payload in order.payloads]
        return self.open

    def outbox(self) -> Outbox:
        """Return an outbox that sends here."""
        return Outbox(self.send, self, BEAT_SECONDS)

    def follows(self, member: int) -> bool:
        """Return whether a peer is in the replicate state."""
        return member not in self.probing

    def is_spare(self, member: int) -> bool:
        """Return whether a quorum is expected without a peer."""
        return member in self.spare

    def missed(self, member: int) -> None:
        """A spare was needed after all."""
        self.spare = {2, 3} - {member}


def commit(member: int, index: int) -> MsgApp:
    """Return a MsgApp that carries only a commit index."""
    return MsgApp(member, 1, 1, 1, 5, (), index)


def test_entries_after_a_gap_count_fully_towards_the_size_limit() -> None:
    wire = Wire()
    wire.spare = {2}
    outbox = wire.outbox()
    outbox.add(MsgApp(2, 1, 1, 1, 5, ENTRY, 5))
    outbox.flush(10.0)
    long = Entry(1, 9, bytes(SPARE_BYTES_MAX + 1))
    outbox.add(MsgApp(2, 1, 1, 1, 8, (long,), 5))

    assert outbox.flush(10.0) == (set(), inf)

    assert wire.sent == [MsgApp(2, 1, 1, 1, 5, ENTRY, 5), MsgApp(2, 1, 1, 1, 8, (long,), 5)]


def test_large_catch_up_messages_are_not_merged() -> None:
    wire = Wire()
    outbox = wire.outbox()
    half = bytes(SPARE_BYTES_MAX // 2)
    messages = [
        MsgApp(2, 1, 1, 1, index, (Entry(1, index + 1, half), Entry(1, index + 2, half)), 5)
        for index in (5, 7, 9)
    ]
    for message in messages:
        outbox.add(message)

    outbox.flush(10.0)

    assert wire.sent == messages


def test_a_commit_alone_is_held_and_then_sent() -> None:
    wire = Wire()
    outbox = wire.outbox()
    outbox.has_clients(2, 9.9)
    outbox.add(commit(2, 5))

    dropped, again = outbox.flush(10.0)
    assert (dropped, again, wire.sent) == (set(), 10.0 + COMMIT_SECONDS, [])
    assert outbox.flush(10.0 + COMMIT_SECONDS) == (set(), inf)
    assert wire.sent == [commit(2, 5)]


def test_entries_carry_the_commit_that_was_held() -> None:
    wire = Wire()
    outbox = wire.outbox()
    outbox.add(commit(2, 5))
    outbox.flush(10.0)
    outbox.add(MsgApp(2, 1, 1, 1, 5, ENTRY, 5))

    assert outbox.flush(10.0) == (set(), inf)
    assert wire.sent == [MsgApp(2, 1, 1, 1, 5, ENTRY, 5)]


def test_a_newer_commit_replaces_the_older_without_extending_the_delay() -> None:
    wire = Wire()
    outbox = wire.outbox()
    outbox.has_clients(2, 9.9)
    outbox.add(commit(2, 5))
    outbox.flush(10.0)
    outbox.add(commit(2, 6))

    _, again = outbox.flush(10.001)
    assert again == 10.0 + COMMIT_SECONDS
    outbox.flush(again)
    assert wire.sent == [commit(2, 6)]


def test_the_commit_of_a_forwarded_proposal_is_sent_at_once() -> None:
    wire = Wire()
    outbox = wire.outbox()
    outbox.forwarded(3, 5)
    outbox.add(commit(2, 5))
    outbox.add(commit(3, 5))

    outbox.flush(10.0)
    assert wire.sent == [commit(3, 5)]
    outbox.add(commit(3, 6))
    outbox.flush(10.0)
    assert wire.sent == [commit(3, 5)]


def test_a_probe_and_a_heartbeat_are_never_held() -> None:
    wire = Wire()
    wire.probing = {2}
    outbox = wire.outbox()
    outbox.add(commit(2, 5))
    outbox.add(MsgHeartbeat(3, 1, 1, 5))

    outbox.flush(10.0)
    assert wire.sent == [commit(2, 5), MsgHeartbeat(3, 1, 1, 5)]


def test_dropped_messages_are_reported() -> None:
    wire = Wire()
    wire.open = False
    outbox = wire.outbox()
    outbox.add(MsgHeartbeat(2, 1, 1, 5))
    outbox.add(MsgHeartbeat(3, 1, 1, 5))

    assert outbox.flush(10.0) == ({2, 3}, inf)


def test_delayed_appends_are_sent_when_the_leader_steps_down() -> None:
    """It may have stepped down because its removal committed, which no peer knows yet."""
    wire = Wire()
    outbox = wire.outbox()
    outbox.add(commit(2, 5))
    outbox.flush(10.0)
    held = list(wire.sent)
    outbox.forget()

    outbox.flush(10.0)
    assert held == []
    assert wire.sent == [commit(2, 5)]
    assert not outbox.holding


def entries(member: int, first: int, last: int, commit: int) -> MsgApp:
    """Return entries [first, last]."""
    indexes = range(first, last + 1)
    return MsgApp(
        member, 1, 1, 1, first - 1, tuple(Entry(1, index, b"x") for index in indexes), commit
    )


def test_a_spare_member_gets_entries_together_in_one_message() -> None:
    wire = Wire()
    wire.spare = {3}
    outbox = wire.outbox()
    for member in (2, 3):
        outbox.add(entries(member, 6, 6, 5))
    assert outbox.flush(10.0) == (set(), 10.0 + SPARE_SECONDS)
    assert wire.sent == [entries(2, 6, 6, 5)]
    wire.committed = 6
    for member in (2, 3):
        outbox.add(entries(member, 7, 9, 6))
    outbox.add(MsgApp(3, 1, 1, 1, 9, (), 9))
    outbox.flush(10.001)
    assert wire.sent[1:] == [entries(2, 7, 9, 6)]

    wire.committed = 9
    outbox.flush(10.001 + SPARE_SECONDS)

    assert wire.sent[2:] == [entries(3, 6, 9, 9)]
    assert wire.spare == {3}


def test_a_spare_members_delay_is_extended_up_to_a_limit() -> None:
    wire = Wire()
    wire.spare = {3}
    outbox = wire.outbox()

    for index in range(1, 101):
        wire.committed = index - 1
        outbox.add(entries(3, index, index, index - 1))
        outbox.flush(10.0 + index * 0.003)
        had = wire.sent[-1].entries[-1].index if wire.sent else 0
        assert (index - had - 1) * 0.003 < SPARE_SECONDS_MAX

    assert len(wire.sent) == 2
    assert wire.spare == {3}


def test_the_delay_is_not_extended_when_commits_stall() -> None:
    wire = Wire()
    wire.spare = {3}
    wire.committed = 6
    outbox = wire.outbox()
    outbox.add(entries(3, 6, 6, 5))
    outbox.flush(10.0)
    outbox.add(entries(3, 7, 7, 6))
    outbox.flush(10.005)
    outbox.add(entries(3, 8, 8, 6))

    assert outbox.flush(10.010) == (set(), 10.005 + SPARE_SECONDS)
    outbox.flush(10.005 + SPARE_SECONDS)

    assert wire.sent == [entries(3, 6, 8, 6)]
    assert wire.spare == {2}


def test_a_spare_member_that_is_needed_is_asked_first_from_then_on() -> None:
    wire = Wire()
    wire.spare = {3}
    wire.committed = 5
    outbox = wire.outbox()
    outbox.add(entries(3, 6, 6, 5))
    outbox.flush(10.0)

    outbox.flush(10.0 + SPARE_SECONDS)

    assert wire.sent == [entries(3, 6, 6, 5)]
    assert wire.spare == {2}


def test_a_spare_member_with_clients_gets_entries_at_once() -> None:
    wire = Wire()
    wire.spare = {3}
    outbox = wire.outbox()
    outbox.add(entries(3, 6, 6, 5))
    outbox.flush(10.0)

    outbox.has_clients(3, 10.001)
    outbox.flush(10.001)
    outbox.add(entries(3, 7, 7, 5))
    outbox.flush(10.002)

    assert wire.sent == [entries(3, 6, 6, 5), entries(3, 7, 7, 5)]


def test_non_consecutive_entries_are_sent_after_the_delayed_ones() -> None:
    wire = Wire()
    wire.spare = {3}
    outbox = wire.outbox()
    outbox.add(entries(3, 6, 7, 5))
    outbox.flush(10.0)
    outbox.add(entries(3, 7, 7, 5))
    outbox.flush(10.001)
    outbox.flush(10.001 + SPARE_SECONDS)

    assert wire.sent == [entries(3, 6, 7, 5), entries(3, 7, 7, 5)]


def test_nothing_overtakes_entries_that_are_held() -> None:
    wire = Wire()
    wire.spare = {3}
    outbox = wire.outbox()
    outbox.add(entries(3, 6, 7, 5))
    outbox.flush(10.0)
    outbox.add(MsgTimeoutNow(3, 1, 1))
    outbox.flush(10.001)

    assert wire.sent == [entries(3, 6, 7, 5), MsgTimeoutNow(3, 1, 1)]


def beat(member: int, position: int) -> MsgHeartbeat:
    """Return a heartbeat that confirms reads up to a round."""
    return MsgHeartbeat(member, 1, 1, 5, position.to_bytes(8, "little"))


def test_reads_are_confirmed_without_the_spare_member() -> None:
    wire = Wire()
    wire.spare = {3}
    outbox = wire.outbox()
    outbox.add(MsgHeartbeat(3, 1, 1, 5))
    outbox.flush(10.0)
    wire.sent.clear()
    outbox.add(beat(2, 1))
    outbox.add(beat(3, 1))
    assert outbox.flush(10.0) == (set(), 10.0 + CONFIRM_SECONDS)
    wire.confirmed = 1

    assert outbox.flush(10.001) == (set(), inf)
    assert wire.sent == [beat(2, 1)]


def test_a_spare_member_is_asked_when_reads_are_not_confirmed_in_time() -> None:
    wire = Wire()
    wire.spare = {3}
    outbox = wire.outbox()
    outbox.add(MsgHeartbeat(3, 1, 1, 5))
    outbox.flush(10.0)
    wire.sent.clear()
    outbox.add(beat(3, 1))
    outbox.flush(10.0)
    outbox.add(beat(3, 2))
    outbox.flush(10.005)

    outbox.flush(10.0 + CONFIRM_SECONDS)

    assert wire.sent == [beat(3, 2)]
    assert wire.spare == {2}


def test_a_member_that_asks_for_reads_confirms_ours_when_it_asks_again() -> None:
    wire = Wire()
    outbox = wire.outbox()
    outbox.add(MsgHeartbeat(2, 1, 1, 5))
    outbox.flush(10.0)
    wire.sent.clear()
    outbox.asks(2, 10.0)

    outbox.add(beat(2, 1))
    assert outbox.flush(10.0) == (set(), 10.0 + CONFIRM_SECONDS)
    wire.confirmed = 1
    outbox.flush(10.0 + 0.001)
    assert (wire.sent, outbox.holding) == ([], False)

    outbox.add(beat(2, 2))
    outbox.flush(10.0 + 0.002)
    outbox.flush(10.0 + 0.002 + CONFIRM_SECONDS)
    assert wire.sent == [beat(2, 2)], "it did not ask again"

    outbox.add(beat(2, 3))
    outbox.flush(10.0 + 0.003 + CONFIRM_SECONDS)
    assert wire.sent == [beat(2, 2), beat(2, 3)], "and is not expected to any more"


def test_a_spare_member_hears_a_heartbeat_in_each_interval() -> None:
    wire = Wire()
    wire.spare = {3}
    outbox = wire.outbox()
    for number in range(1, 101):
        outbox.add(beat(3, number))
        outbox.flush(10.0 + number * BEAT_SECONDS / 10)
        wire.confirmed = number

    assert len(wire.sent) in range(9, 13)


def test_only_the_newest_heartbeat_of_a_flush_is_sent() -> None:
    wire = Wire()
    outbox = wire.outbox()
    for position in (1, 2, 3):
        for member in (2, 3):
            outbox.add(MsgHeartbeat(member, 1, 1, 5, position.to_bytes(8, "little")))

    outbox.flush(10.0)

    assert [(beat.to, beat.context[0]) for beat in wire.sent if type(beat) is MsgHeartbeat] == [
        (2, 3),
        (3, 3),
    ]


def answer(index: int, *, reject: bool = False) -> MsgAppResp:
    """Return an answer to the leader, member 1."""
    return MsgAppResp(1, 2, 1, index, reject)


def test_a_repeated_response_is_delayed() -> None:
    wire = Wire()
    outbox = wire.outbox()
    outbox.add(answer(5))
    outbox.flush(100.0)
    outbox.add(answer(5))
    assert outbox.flush(100.001) == (set(), 100.001 + REPEAT_SECONDS)
    outbox.add(answer(5))
    assert outbox.flush(100.002) == (set(), 100.001 + REPEAT_SECONDS)
    assert outbox.holding
    assert wire.sent == [answer(5)]

    assert outbox.flush(100.001 + REPEAT_SECONDS) == (set(), inf)

    assert wire.sent == [answer(5)] * 2
    assert not outbox.holding


def test_a_new_response_replaces_a_delayed_one() -> None:
    wire = Wire()
    outbox = wire.outbox()
    for index in (5, 5, 6):
        outbox.add(answer(index))
        outbox.flush(100.0)

    assert outbox.flush(101.0) == (set(), inf)
    assert wire.sent == [answer(5), answer(6)]


def test_rejections_are_never_held() -> None:
    wire = Wire()
    outbox = wire.outbox()
    answers = [answer(5), answer(7, reject=True), answer(7, reject=True), answer(5)]
    for each in answers:
        outbox.add(each)
        outbox.flush(100.0)

    assert wire.sent == answers


def test_a_dropped_response_is_resent_without_delay() -> None:
    wire = Wire()
    outbox = wire.outbox()
    wire.open = False
    outbox.add(answer(5))
    assert outbox.flush(100.0) == ({1}, inf)
    wire.open = True
    outbox.add(answer(5))
    outbox.flush(100.0)

    assert wire.sent == [answer(5)]


def test_a_response_to_a_commit_update_waits_longer_than_one_to_a_probe() -> None:
    wire = Wire()
    outbox = wire.outbox()
    outbox.add(answer(5))
    outbox.flush(100.0)

    wire.committed = 5
    outbox.add(answer(5))
    assert outbox.flush(100.001) == (set(), 100.001 + COMMIT_REPEAT_SECONDS)
    outbox.add(answer(5))
    assert outbox.flush(100.002) == (set(), 100.002 + REPEAT_SECONDS)
