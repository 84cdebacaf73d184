"""The rate limit for log lines."""

from trouped.base.log_limit import KEYS_MAX, LogLimit


def test_burst_is_followed_by_one_line_per_interval() -> None:
    limit = LogLimit(10, burst=2)

    assert [now for now in range(25) if limit.allows(now)] == [0, 1, 10, 20]
    assert limit.suppressed == 9


def test_keys_are_limited_separately_and_in_bounded_memory() -> None:
    limit = LogLimit(10)

    assert [limit.allows(0, key) for key in "aba"] == [True, True, False]
    assert all(limit.allows(0, key) for key in range(KEYS_MAX))
    assert limit.allows(0, "a")
