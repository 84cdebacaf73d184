"""Times are written as Go writes them."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest

from trouped.kv.v2.node import SECOND
from trouped.kv.v2.text import time_text

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def test_every_day_until_the_end_of_gos_clock_has_its_date() -> None:
    for day in range((datetime(2262, 4, 12, tzinfo=UTC) - EPOCH).days):
        seconds = 86_400 * day + 7919 * day % 86_400
        date = EPOCH + timedelta(seconds=seconds)

        assert time_text(seconds * SECOND) == date.strftime("%Y-%m-%dT%H:%M:%SZ")


@pytest.mark.parametrize(
    ("nanoseconds", "text"),
    [
        (0, "1970-01-01T00:00:00Z"),
        (951_782_400 * SECOND + 120_000_000, "2000-02-29T00:00:00.12Z"),
        ((1 << 63) - 1, "2262-04-11T23:47:16.854775807Z"),
    ],
)
def test_fractional_seconds_have_no_trailing_zeros(nanoseconds: int, text: str) -> None:
    assert time_text(nanoseconds) == text
