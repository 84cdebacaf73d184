"""Who is accused of what, and who is not."""

from __future__ import annotations

from trouped.actors.compactor.hash_comparison import judge_at_start, judge_compacted, judge_newest
from trouped.actors.compactor.hash_messages import Outcome, PeerHashResponse

LEADER, ANNA, BERT, CLEO = 1, 2, 3, 4


def told(hashed: int, compact: int = 5, revision: int = 10) -> PeerHashResponse:
    return PeerHashResponse(0, Outcome.HASHED, hashed, 10, compact, revision, applied_index=20)


def test_only_the_first_who_differs_from_the_leader_is_accused() -> None:
    verdict = judge_newest(told(7), {ANNA: told(7), BERT: told(8), CLEO: told(9)}, 10, 5)

    assert verdict.accused == (BERT,)
    assert [finding.msg for finding in verdict.findings] == [
        "same compact revision then hashes must match",
        "same compact revision then hashes must match",
        "finished peer corruption check",
    ]


def test_who_is_silent_or_has_compacted_since_is_no_suspect() -> None:
    away = PeerHashResponse(0, Outcome.COMPACTED)
    verdict = judge_newest(told(7), {ANNA: None, BERT: away, CLEO: told(8, compact=9)}, 12, 9)

    assert verdict.accused == ()
    assert verdict.findings[-1].fields == {"number-of-peers-checked": 1}


def test_a_follower_with_more_than_the_leader_is_accused() -> None:
    assert judge_newest(told(7), {ANNA: told(7, revision=13)}, 12, 5).accused == (ANNA,)
    assert judge_newest(told(7), {ANNA: told(7, compact=6)}, 12, 5).accused == (ANNA,)


def test_at_a_compacted_revision_the_minority_is_accused_be_it_the_leader() -> None:
    found = judge_compacted(LEADER, told(7), {ANNA: told(8), BERT: told(8)})

    assert found.accused == (LEADER,)


def test_without_a_majority_the_whole_cluster_is_accused() -> None:
    found = judge_compacted(LEADER, told(7), {ANNA: told(8), BERT: None})

    assert found.accused == (0,)


def test_a_revision_counts_as_checked_when_all_were_compared() -> None:
    assert judge_compacted(LEADER, told(7), {ANNA: told(7), BERT: told(7)}).settled
    skipped = judge_compacted(LEADER, told(7), {ANNA: told(7), BERT: None})

    assert not skipped.settled
    assert skipped.accused == ()


def test_a_start_is_refused_only_by_another_hash_of_the_same_history() -> None:
    others = {ANNA: told(8, compact=6), BERT: None, CLEO: PeerHashResponse(0, Outcome.FUTURE)}

    findings, good = judge_at_start(LEADER, told(7), others, {})
    _, bad = judge_at_start(LEADER, told(7), {ANNA: told(8)}, {})

    assert good
    assert not bad
    assert [finding.msg for finding in findings] == [
        "found different compact revision values from remote peer",
        "cannot fetch hash from slow remote peer",
    ]
