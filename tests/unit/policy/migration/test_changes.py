"""The leases whose TTL must be asked for before a batch of rows is replayed."""

import pytest

from trouped.policy.migration.changes import possibly_new_leases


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
    rows = [(0, key, 0, 0, lease, b"") for key, lease in changes]
    assert possibly_new_leases(rows, {1: b"held"}.get) == expected
