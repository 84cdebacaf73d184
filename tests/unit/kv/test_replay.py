"""Replaying recorded revisions gives the same store as executing their requests."""

import msgpack
import pytest

from tests.support.kv.memory import MemoryStore
from trouped.kv.replay import (
    EventKind,
    ReplayError,
    Revisions,
    decode_revisions,
    encode_revisions,
    replay,
)
from trouped.kv.store import Progress, Row, row_id
from trouped.kv.writer import HistoryWriter

ROWS = (
    Row(row_id(2), b"a", 2, 1, 7, b"1"),
    Row(row_id(2, 1), b"b", 2, 1, 0, b"2"),
    Row(row_id(3), b"b", 2, 2, 7, b"3"),
    Row(row_id(4), b"a", 0, 0, 0, b""),
)
EVENTS = (
    (1, EventKind.LEASE_GRANTED, 7, 60),
    (3, EventKind.AUTH_SAVED, "auth/user/u", b"row"),
    (4, EventKind.AUTH_DELETED, "auth/user/u", 0),
)


def replayed(batch):
    store, progress = MemoryStore(), Progress()
    writer = HistoryWriter(store, 0)
    replay(decode_revisions(encode_revisions(batch)), store, writer, progress)
    return store, writer, progress


def test_replay_equals_execution():
    source = MemoryStore()
    executed = HistoryWriter(source, 0)
    executed.start(1)
    executed.put(b"a", b"1", 7)
    executed.put(b"b", b"2", 0)
    executed.start(2)
    executed.put(b"b", b"3", 7)
    executed.start(3)
    executed.delete(b"a")
    executed.sync()
    store, writer, progress = replayed(Revisions(1, ROWS, EVENTS, 3))
    assert (progress.revision, progress.compact_revision, writer.hash) == (4, 3, executed.hash)
    for revision in (2, 3, 4):
        assert store.scan(b"", None, revision) == source.scan(b"", None, revision)
    assert (store.lease(7).ttl, store.lease_keys(7)) == (60, [b"b"])
    assert not store.auth_rows("auth/")


def test_part_of_a_batch_omits_later_rows_events_and_compactions():
    store, _, progress = replayed(Revisions(1, ROWS, EVENTS, 4).up_to(3))
    assert (progress.revision, progress.compact_revision) == (3, -1)
    assert store.lease_keys(7) == [b"a", b"b"]
    assert store.auth_rows("auth/") == {"auth/user/u": b"row"}


@pytest.mark.parametrize(
    "batch",
    [
        Revisions(2, ROWS[2:]),
        Revisions(0, ROWS),
        Revisions(1, ROWS[1:]),
        Revisions(1, ROWS[:2] + ROWS[3:]),
        Revisions(1, ROWS[:1] + ROWS[2:]),
        Revisions(1, ROWS + ROWS[3:]),
        Revisions(1, [Row(row_id(2), b"a", 0, 0, 0, b"")]),
        Revisions(1, ROWS, [(1, EventKind.AUTH_SAVED, "conf_state", b"")]),
        Revisions(1, ROWS, [(1, EventKind.LEASE_GRANTED, 0, 5)]),
    ],
)
def test_gap_overlap_or_divergence_changes_nothing(batch):
    store, progress = MemoryStore(), Progress()
    writer = HistoryWriter(store, 0)
    with pytest.raises(ReplayError):
        replay(batch, store, writer, progress)
    assert (store.scan(b"", None), progress, writer.hash) == ([], Progress(), 0)


@pytest.mark.parametrize(
    "fields", [1, [1], [1, [[1]], [], 0], [1, [], [[1, 99, 0, 0]], 0], ["1", [], [], 0]]
)
def test_malformed_batch_is_refused(fields):
    with pytest.raises(ReplayError):
        decode_revisions(msgpack.packb(fields))
