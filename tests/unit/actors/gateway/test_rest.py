"""A gateway skips ticks only while nothing changes and nothing waits."""

from __future__ import annotations

from trouped.actors.gateway.rest import Rest


def complete(ticks: str) -> str:
    """Run ticks 0.25 s apart, and mark the complete ones with #.

    In `ticks`, c is a change of state, w a waiting request, and u an unsettled member.
    """
    rest, marks = Rest(), ""
    for number, tick in enumerate(ticks):
        state = ticks[: number + 1].count("c")
        skips = rest.may_skip(number / 4, state, is_waiting=tick == "w", is_settled=tick != "u")
        marks += "." if skips else "#"
    return marks


def test_a_change_makes_its_tick_complete() -> None:
    assert complete("..c..") == "#.#.."


def test_ticks_are_complete_until_after_a_request_has_ended() -> None:
    assert complete("..www...") == "#.####.."


def test_ticks_are_complete_for_three_seconds_after_an_election() -> None:
    assert complete("u..............") == "############..."
