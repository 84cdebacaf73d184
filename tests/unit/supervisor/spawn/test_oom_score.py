"""Actors derive their OOM scores from the one that the member inherits."""

import pytest

from trouped.supervisor.spawn.child import raised_oom_score


@pytest.mark.parametrize(
    ("inherited", "scores"),
    [
        (0, [100, 500]),
        (700, [730, 850]),
        (1000, [1000, 1000]),
        (-997, [-898, -499]),
        (-1, [-1, -1]),
        (-1000, [-1000, -1000]),
    ],
)
def test_actors_keep_their_order_and_the_members_protection(inherited, scores) -> None:
    assert [raised_oom_score(inherited, increase) for increase in (100, 500)] == scores
