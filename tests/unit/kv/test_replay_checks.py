"""Which recorded rows and events a replay accepts, and what it says about the others."""

import msgpack
import pytest

from tests.support.kv.memory import MemoryStore
from trouped.kv.lease_ops import TTL_MAX, LeaseEvent
from trouped.kv.replay import (
    EventKind,
    ReplayError,
    Revisions,
    decode_lazily,
    decode_revisions,
    replay,
)
from trouped.kv.store import REVISION_MAX, Lease, Progress, Row, row_id
from trouped.kv.writer import HistoryWriter

GRANTED, REVOKED, SAVED, DELETED, STATE = EventKind
FIRST = Row(row_id(3), b"new", 3, 1, 0, b"v")


class Replica(MemoryStore):
    """A store at revision 2, whose only key is still in the writer's buffer."""

    def __init__(self):
        super().__init__()
        self.progress, self.writer = Progress(9, 1, 2), HistoryWriter(self, 0)
        self.writer.put_alone(2, b"old", b"v")
        self.writes, self.journal = [], []

    def write(self, history, latest):
        self.writes.append(len(history))
        super().write(history, latest)

    def save_auth_state(self, packed):
        self.journal.append((self.progress.revision, packed))

    def replay(self, *fields, lazy_rows=None):
        return replay(Revisions(*fields), self, self.writer, self.progress, lazy_rows)

    def error(self, *fields, **options):
        """Return why a batch is refused, which must leave no trace; or "" if it is replayed."""
        self.writer.sync()
        before = self.scan(b"", None), self.writer.hash, self.progress.revision
        try:
            self.replay(*fields, **options)
        except ReplayError as error:
            reason = str(error)
        else:
            return ""
        assert (self.scan(b"", None), self.writer.hash, self.progress.revision) == before
        return reason


@pytest.mark.parametrize(
    ("change", "follows"),
    [
        ((b"old", 2, 2, 2**63 - 1, b"v"), True),
        ((b"old", 0, 0, 0, b""), True),
        ((b"other", 3, 1, -5, b""), True),
        ((b"old", 2, 2, 2**63, b"v"), False),
        ((b"old", 2, 1, 0, b"v"), False),
        ((b"old", 2, 3, 0, b"v"), False),
        ((b"old", 3, 2, 0, b"v"), False),
        ((b"old", 2, 0, 0, b""), False),
        ((b"old", 0, 0, 7, b""), False),
        ((b"old", 0, 0, 0, b"v"), False),
        ((b"other", 2, 1, 0, b""), False),
        ((b"", 3, 1, 0, b""), False),
    ],
)
def test_a_row_must_follow_from_its_keys_previous_row(change, follows, monkeypatch):
    monkeypatch.setattr("trouped.kv.replay.PAGE_BYTES", 1)
    key, created, version, *_ = change
    rows = [FIRST, Row(row_id(3, 1), *change)]
    reason = (
        f"revision 3 gives a key version {version}, created at revision {created}, but the store "
        f"has version {'1, created at 2' if key == b'old' else '0, created at 0'}"
    )

    assert Replica().error(2, rows) == ("" if follows else reason)
    assert Replica().error(2, lazy_rows=iter(rows)) == ("" if follows else reason)


def test_revisions_must_be_consecutive_up_to_the_last_one():
    replica, last = Replica(), REVISION_MAX
    for after in (1, 3):
        assert replica.error(after) == f"the batch follows revision {after}, but the store is at 2"
    assert replica.error(2, [FIRST, FIRST]) == "expected revision 4, but found 3"
    assert replica.error(2, [Row(1, b"k", 2, 1, 0, b"")]) == "expected revision 3, but found 0"

    replica.progress.revision = last - 1
    assert not replica.error(last - 1, [Row(row_id(last), b"a", last, 1, 0, b"")])
    assert replica.error(last, [Row(row_id(last + 1), b"b", last + 1, 1, 0, b"")])


@pytest.mark.parametrize(("page_bytes", "writes"), [(199, [1, 2, 2, 2, 1]), (200, [1, 3, 3, 1])])
def test_rows_are_written_in_pages_that_may_split_a_revision(page_bytes, writes, monkeypatch):
    monkeypatch.setattr("trouped.kv.replay.PAGE_BYTES", page_bytes)
    replica, places = Replica(), [(3, 0), (4, 0), (5, 0), (5, 1), (6, 0), (6, 1), (6, 2)]
    rows = [Row(row_id(*place), b"old", 2, n, 0, bytes(33)) for n, place in enumerate(places, 2)]

    replica.replay(2, rows)

    assert (replica.writes, replica.progress.revision) == (writes, 6)
    assert (Revisions(2, rows).last, Revisions(2, rows[:3]).last, Revisions(2).last) == (6, 5, 2)


@pytest.mark.parametrize(
    ("kind", "valid", "invalid"),
    [
        (GRANTED, (1, TTL_MAX), (1, TTL_MAX + 1)),
        (GRANTED, (-1, -TTL_MAX), (-1, -TTL_MAX - 1)),
        (GRANTED, (2**63 - 1, 5), (2**63, 5)),
        (REVOKED, (1, 0), (0, 0)),
        (STATE, (0, 0), (0, -1)),
        (STATE, (0, 2**63 - 1), (0, 2**63)),
        (DELETED, ("auth/user/unknown", 0), ("auth_token/00", 0)),
    ],
)
def test_the_limits_of_each_event(kind, valid, invalid):
    reason = f"an event {kind.name} at revision 3 is out of range"

    assert Replica().error(2, [FIRST], [(3, kind, *valid)]) == ""
    assert Replica().error(2, [FIRST], [(3, kind, *invalid)]) == reason


def test_a_refused_event_keeps_the_later_rows_of_an_unfinished_copy():
    replica = Replica()
    replica.progress.revision = 1

    assert replica.error(1, (), [(0, GRANTED, 0, 5)])


def test_the_lessor_learns_of_grants_and_of_the_revocations_of_known_leases():
    replica = Replica()
    replica.save_lease(Lease(6, 30, 0, 4))

    facts = replica.replay(2, (), [(2, GRANTED, 7, 60), (2, REVOKED, 8, 0), (2, REVOKED, 6, 0)])

    assert facts == [(LeaseEvent.GRANTED, 7, 60, 9), (LeaseEvent.REVOKED, 6, 0, 4)]
    assert (replica.lease(7), replica.lease(6)) == (Lease(7, 60, 0, 9), None)


def test_events_are_dated_within_their_batch_and_never_backwards():
    replica, rows = Replica(), [FIRST, Row(row_id(4), b"new", 3, 2, 0, b"")]

    replica.replay(2, rows, [(revision, STATE, 0, n) for n, revision in enumerate((0, 3, 2, 9))])

    assert replica.journal == [(2, 0), (3, 1), (3, 2), (4, 3)]


@pytest.mark.parametrize(("asked", "compacted"), [(1, 2), (3, 3), (4, 2)])
def test_the_compact_revision_only_rises_and_never_passes_the_revision(asked, compacted):
    replica = Replica()
    replica.progress.compact_revision = 2

    replica.replay(2, [FIRST], (), asked)

    assert replica.progress.compact_revision == compacted


def test_what_a_batch_says_about_itself():
    events = [(2, kind, 0, 0) for kind in EventKind]

    assert Revisions(1, [FIRST], events, 7).up_to(2) == Revisions(1, [], events, 7)
    assert Revisions(1).compact_revision == -1


def decode_in_two_steps(data):
    batch, rows = decode_lazily(data)
    assert batch.rows == ()
    return Revisions(batch.after, tuple(rows), batch.events, batch.compact_revision)


@pytest.mark.parametrize("decode", [decode_revisions, decode_in_two_steps])
def test_both_decoders_accept_and_refuse_the_same(decode):
    events = (2, REVOKED, 1, 0), (2, SAVED, "name", b""), (2, STATE, 0, 3)
    fields = 2, (FIRST, (*FIRST[:5], bytes(3 << 20)), FIRST), events, 1
    assert decode(msgpack.packb((*fields, "later"))) == Revisions(*fields)

    for wrong in ([2, [], [], ""], [2, [], "", 1], [2, [FIRST, [1]], [], 1], [2, [], [[2, 1]], 1]):
        with pytest.raises(
            ReplayError, match=r"^a batch of revisions has a field of the wrong type$"
        ):
            decode(msgpack.packb(wrong))
    for data in (b"", b"\x01", b"\x94\x02", msgpack.packb([2, [1], [], 1])):
        with pytest.raises(ReplayError, match=r"^a batch of revisions cannot be decoded: \w+\("):
            decode(data)


def test_a_row_may_exceed_msgpacks_default_buffer_of_100_mib():
    _, rows = decode_lazily(msgpack.packb((2, [(*FIRST[:5], bytes(101 << 20))], (), 1)))

    assert len(next(rows)[5]) == 101 << 20
