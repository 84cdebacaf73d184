"""The encoding of origins, and which of them can belong to one history."""

import pytest

from trouped.policy.origin.identity import (
    EMPTY,
    FORKED,
    OTHER_NONCE,
    OTHER_SEED,
    UNKNOWN,
    Origin,
    Stage,
    conflict,
    decode_origin,
    forked,
    restored,
)


def settled(*fields):
    return Origin(*fields, Stage.SETTLED)


def test_an_origin_is_encoded_with_its_term_first():
    origin = settled(2**64 - 1, 0xAB, 5)
    data = bytes.fromhex("0000000000000005 02 ffffffffffffffff 00000000000000ab")

    assert (origin.encode(), UNKNOWN.encode()) == (data, bytes(25))
    assert (decode_origin(data), decode_origin(data).is_settled) == (origin, True)
    assert str(origin) == "ffffffffffffffff-ab"
    for wrong in (data[1:], data + b"\0", "x" * 25, None):
        with pytest.raises(ValueError, match=r"^malformed origin$"):
            decode_origin(wrong)


def test_the_origins_with_which_a_history_begins():
    assert Origin(1, 0, 0, Stage.BLANK) == EMPTY
    assert restored(b"abc") == Origin(0xBA7816BF8F01CFEA, 0, 0, Stage.BLANK)
    assert forked(Origin(7, 99, 5), 8) == settled(8, 99, 5)
    assert forked(UNKNOWN, 8) == settled(8, 8, 0)


@pytest.mark.parametrize(
    ("one", "other", "reason"),
    [
        (Origin(7), Origin(8), OTHER_SEED),
        (Origin(7, 1, 2), Origin(8, 2, 2), OTHER_SEED),
        (Origin(7, 1, 2), settled(8, 1, 2), FORKED),
        (settled(0, 1, 2), settled(8, 1, 2), FORKED),
        (Origin(0, 1, 2), settled(8, 1, 2), ""),
        (Origin(7), settled(7, 1, 0), ""),
        (Origin(7, 1, 2), Origin(7, 2, 3), ""),
        (Origin(7, 1, 2), settled(7, 2, 3), ""),
        (Origin(7, 1, 2), Origin(7, 2, 2), OTHER_NONCE),
        (settled(7, 1, 2), Origin(7, 2, 3), OTHER_NONCE),
        (settled(7, 1, 2), Origin(7, 1, 3), ""),
    ],
)
def test_conflicts_are_symmetric(one, other, reason):
    assert conflict(one, other) == conflict(other, one) == reason
