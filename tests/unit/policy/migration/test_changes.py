"""The rows, events and leases that a source's answers stand for."""

import pytest

from trouped.etcdpb.kv_pb2 import Event
from trouped.kv.auth.state import FRESH
from trouped.kv.replay import EventKind
from trouped.kv.store import Row, row_id
from trouped.policy.migration.changes import (
    END_ALL_TOKENS,
    auth_events,
    batches,
    possibly_new_leases,
    rows_of,
)


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ([(b"held", 1), (b"other", 1), (b"plain", 0)], set()),
        ([(b"other", 2)], {2}),
        ([(b"held", 0), (b"held", 1)], {1}),
        ([(b"held", 2), (b"other", 1)], {1, 2}),
    ],
)
def test_only_a_lease_that_keeps_a_key_is_known_to_be_the_same(changes, expected):
    rows = [Row(0, key, 0, 0, lease, b"") for key, lease in changes]
    assert possibly_new_leases(rows, {1: b"held"}.get) == expected


def test_events_become_rows_that_are_numbered_within_their_revision():
    put = {"key": b"k", "create_revision": 2, "version": 3, "lease": 7, "value": b"v"}
    events = [Event(kv=put | {"mod_revision": revision}) for revision in (3, 4, 5, 5, 5)]
    events.append(Event(type="DELETE", kv=put | {"mod_revision": 6}))

    assert list(rows_of(events, after=4)) == [
        *((row_id(5, sub), b"k", 2, 3, 7, b"v") for sub in range(3)),
        Row(row_id(6), b"k", 0, 0, 0, b""),
    ]


@pytest.mark.parametrize(
    ("excess", "whole_revisions", "lengths"),
    [(0, False, [1] * 6), (-1, False, [2, 2, 2]), (0, True, [4, 1, 1]), (-1, True, [4, 2])],
)
def test_a_batch_is_full_at_256_kib(excess, whole_revisions, lengths):
    ids = [*(row_id(2, sub) for sub in range(4)), row_id(3), row_id(4)]
    rows = [Row(one, b"key", 2, 1, 0, bytes(256 * 1024 - 35 + excess)) for one in ids]

    assert [len(batch) for batch in batches(rows, whole_revisions=whole_revisions)] == lengths
    assert list(batches([], whole_revisions=whole_revisions)) == []


def test_only_the_users_and_roles_that_differ_are_copied():
    local = {"gone": b"1", "same": b"2", "changed": b"3"}

    assert auth_events(local, {"same": b"2", "changed": b"0", "new": b"4"}, 9) == [
        (0, EventKind.AUTH_DELETED, "gone", 0),
        (0, EventKind.AUTH_SAVED, "changed", b"0"),
        (0, EventKind.AUTH_SAVED, "new", b"4"),
        (0, EventKind.AUTH_STATE, 0, 9),
    ]
    assert auth_events(local, local, FRESH) == [END_ALL_TOKENS]
