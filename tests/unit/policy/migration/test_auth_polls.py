"""When an answer to AuthStatus still holds."""

from __future__ import annotations

from trouped.policy.migration.auth_polls import LOGGED_PROOFS, AuthPolls
from trouped.policy.migration.identity import Position

AUTH = 7


def at(index, term=2):
    return Position(revision=5, term=term, index=index)


def test_own_entry_does_not_make_an_answer_old():
    polls = AuthPolls()
    for index in range(LOGGED_PROOFS):
        assert polls.known(at(index), ()) is None
        polls.record(at(index), AUTH, at(index + 1), now=0)

    assert polls.known(at(LOGGED_PROOFS), ()) == AUTH
    assert AuthPolls().known(at(LOGGED_PROOFS), polls.note) == AUTH
    assert polls.known(at(LOGGED_PROOFS + 1), ()) is None
    assert polls.known(at(LOGGED_PROOFS, term=3), ()) is None


def test_entry_in_a_source_that_logs_no_questions_may_be_a_change():
    polls = AuthPolls()
    polls.record(at(1), AUTH, at(1), now=0)
    for index in range(2, 3 + LOGGED_PROOFS):
        polls.record(at(index), AUTH, at(index + 1), now=0)
        assert polls.known(at(index + 1), ()) is None
