"""Which members a hash comparison reports as corrupt."""

from __future__ import annotations

from trouped.actors.compactor.hash_comparison import judge_at_start, judge_compacted, judge_newest
from trouped.actors.compactor.hash_messages import Outcome, PeerHashResponse

LEADER, ANNA, BERT, CLEO = 1, 2, 3, 4


def response(hashed: int, compact: int = 5, revision: int = 10) -> PeerHashResponse:
    return PeerHashResponse(0, Outcome.HASHED, hashed, 10, compact, revision, applied_index=20)


def test_only_the_first_peer_that_differs_from_the_leader_is_reported() -> None:
    verdict = judge_newest(
        response(7), {ANNA: response(7), BERT: response(8), CLEO: response(9)}, 10, 5
    )

    assert verdict.accused == (BERT,)
    assert [finding.msg for finding in verdict.findings] == [
        "same compact revision then hashes must match",
        "same compact revision then hashes must match",
        "finished peer corruption check",
    ]


def test_a_silent_or_further_compacted_peer_is_not_reported() -> None:
    away = PeerHashResponse(0, Outcome.COMPACTED)
    verdict = judge_newest(
        response(7), {ANNA: None, BERT: away, CLEO: response(8, compact=9)}, 12, 9
    )

    assert verdict.accused == ()
    assert verdict.findings[-1].fields == {"number-of-peers-checked": 1}


def test_a_follower_ahead_of_the_leader_is_reported() -> None:
    assert judge_newest(response(7), {ANNA: response(7, revision=13)}, 12, 5).accused == (ANNA,)
    assert judge_newest(response(7), {ANNA: response(7, compact=6)}, 12, 5).accused == (ANNA,)


def test_the_minority_is_reported_even_if_it_is_the_leader() -> None:
    found = judge_compacted(LEADER, response(7), {ANNA: response(8), BERT: response(8)})

    assert found.accused == (LEADER,)


def test_without_a_majority_the_whole_cluster_is_reported() -> None:
    found = judge_compacted(LEADER, response(7), {ANNA: response(8), BERT: None})

    assert found.accused == (0,)


def test_a_revision_counts_as_checked_when_all_were_compared() -> None:
    assert judge_compacted(LEADER, response(7), {ANNA: response(7), BERT: response(7)}).settled
    skipped = judge_compacted(LEADER, response(7), {ANNA: response(7), BERT: None})

    assert not skipped.settled
    assert skipped.accused == ()


def test_startup_fails_only_on_a_different_hash_at_the_same_compact_revision() -> None:
    others = {ANNA: response(8, compact=6), BERT: None, CLEO: PeerHashResponse(0, Outcome.FUTURE)}

    findings, good = judge_at_start(LEADER, response(7), others, {})
    _, bad = judge_at_start(LEADER, response(7), {ANNA: response(8)}, {})

    assert good
    assert not bad
    assert [finding.msg for finding in findings] == [
        "found different compact revision values from remote peer",
        "cannot fetch hash from slow remote peer",
    ]
