"""The replicated state of a live migration: its transitions, and their effect on the data."""

from dataclasses import replace

import msgpack
import pytest

from tests.support.kv.driver import MemoryDriver
from trouped.kv.auth.management import encode_token, encode_tokens_used
from trouped.kv.batch import Op
from trouped.kv.lease_ops import LeaseEvent
from trouped.kv.migration import state as migration
from trouped.kv.migration.state import NO_MIGRATION, Comparison, MigrationState, Phase, Step, Verb
from trouped.kv.replay import EventKind, Revisions, encode_revisions
from trouped.kv.store import row_id
from trouped.policy.migration.changes import END_ALL_TOKENS

NOTE = (2, 30, 5, 3)
STORY = [
    (Step(Verb.CLAIM, (0, 2), 70), {"migration_id": 70, "owner": 70, "owner_term": 2}),
    (Step(Verb.BEGIN_COPY, (9,), 70, 1), {"number": 1, "source_id": 9}),
    (Step(Verb.BEGIN_COPY, (8,), 70, 1), {}),
    (Step(Verb.CLAIM, (0, 3), 60), {}),
    (Step(Verb.CLAIM, (80, 3), 60), {}),
    (Step(Verb.CLAIM, (70, 3), 60), {"owner": 60, "owner_term": 3, "number": 0}),
    (Step(Verb.REPORT, ("late",), 70, 2), {}),
    (Step(Verb.REPORT, ("late",), 50, 2), {}),
    (
        Step(Verb.HOLD, (True,), 60, 1),
        {"number": 1, "rejected": "HOLD is not possible while COPYING"},
    ),
    (Step(Verb.PROMOTE, (1, False)), {}),
    (Step(Verb.END_COPY, (5, 4, ()), 60, 2), {"number": 2, "rejected": "", "phase": 2}),
    (Step(Verb.REPORT, ("late",), 60, 1), {}),
    (Step(Verb.REPORT, ("slow",), 60, 3), {"number": 3, "problem": "slow"}),
    (migration.note_step(NOTE), {"note": NOTE}),
    (Step(Verb.COMPARE, (2,)), {"comparisons_wanted": 2}),
    (Step(Verb.COMPARE, (1,), note=NOTE[::-1]), {"note": NOTE[::-1]}),
    (Step(Verb.COMPARED, (2, 5, 7, 7), 60, 4), {"number": 4, "comparison": Comparison(2, 5, 7, 7)}),
    (Step(Verb.PROMOTE, (2, True)), {}),
    (Step(Verb.PROMOTE, (1, True)), {"phase": 3, "attempt": 1, "is_forced": True}),
    (Step(Verb.ROLL_BACK, ("why",), 60, 5), {"number": 5, "phase": 2, "failure": "why"}),
    (Step(Verb.PROMOTE, (1, True)), {}),
    (Step(Verb.PROMOTE, (2, False)), {"phase": 3, "attempt": 2, "is_forced": False, "failure": ""}),
    (Step(Verb.HOLD, (True,), 60, 6), {"number": 6, "phase": 4, "compares_again": True}),
    (
        Step(Verb.TAKE_OVER, (), 60, 7),
        {"number": 7, "phase": 5, "problem": "", "final_revision": 5, "final_index": 24},
    ),
    (Step(Verb.REPORT, ("late",), 60, 8), {}),
    (Step(Verb.CLAIM, (60, 4), 90), {}),
]
"""Steps, each with all that it changes."""


def test_each_step_changes_exactly_its_fields_and_a_stale_one_nothing():
    driver, expected = MemoryDriver(), MigrationState()
    for step, changes in STORY:
        assert driver.request(Op.FOLLOW, migration.encode_step(step)) == driver.machine.revision
        expected = replace(expected, **changes)
        assert migration.decode_state(driver.store.load().migration) == expected, step


@pytest.mark.parametrize(
    ("phase", "is_forced", "verbs"),
    [
        (Phase.COPYING, False, "BEGIN_COPY COPY END_COPY"),
        (Phase.FOLLOWING, True, "REPLAY COMPACT PROMOTE"),
        (Phase.CHECKING, False, "REPLAY COMPACT HOLD ROLL_BACK"),
        (Phase.CHECKING, True, "REPLAY COMPACT HOLD ROLL_BACK TAKE_OVER"),
        (Phase.FENCING, False, "REPLAY COMPACT ROLL_BACK TAKE_OVER"),
        (Phase.FENCING, True, "REPLAY COMPACT ROLL_BACK"),
    ],
)
def test_the_steps_that_each_phase_allows(phase, is_forced, verbs):
    state = MigrationState(phase, is_forced=is_forced)

    allowed = {verb.name for verb in Verb if migration.is_allowed(state, Step(verb, (1,)))}

    assert allowed == {"CLAIM", "COMPARE", "UPDATE", "REPORT", "COMPARED", *verbs.split()}
    assert (state.is_copy, state.is_loading) == (True, phase is Phase.COPYING)


def test_after_the_end_only_a_forced_promotion_is_left():
    def verbs(problem, **fields):
        state = MigrationState(problem=problem + "why", **fields)
        return [verb for verb in Verb if migration.may_propose(state, verb)]

    assert verbs(migration.OVERTAKEN) == list(Verb)
    assert verbs(migration.ENDED) == [Verb.COMPARED, Verb.ROLL_BACK]
    assert verbs(migration.ENDED, is_forced=True) == [Verb.COMPARED, Verb.ROLL_BACK, Verb.TAKE_OVER]


def test_only_an_unused_cluster_can_become_a_copy():
    assert (NO_MIGRATION.phase, NO_MIGRATION.is_copy, NO_MIGRATION.is_loading) == (0, False, False)
    assert migration.expected_state(NO_MIGRATION, 1, 2) == MigrationState()
    for state, revision, auth in ((NO_MIGRATION, 2, 2), (NO_MIGRATION, 1, 4)):
        assert migration.expected_state(state, revision, auth) is state
    driver = MemoryDriver()
    driver.request(Op.FOLLOW, migration.encode_step(migration.note_step(NOTE)))
    assert driver.store.load().migration == b""


def test_a_comparison_names_its_error_or_its_hashes():
    assert [Comparison(1, 5, 7, *rest).problem for rest in ([7], [6], [8], [8, "down"])] == [
        "",
        "HashKV differs at revision 5: 7 in the source, 6 here",
        "HashKV differs at revision 5: 7 in the source, 8 here",
        "down",
    ]


def test_the_encodings_are_those_of_release_0_3_and_may_grow():
    state = [1, 0, 0, 0, 0, "", "", 0, False, False, "", 0, 0, 0, 0, [0, 0, 0, 0, ""]]
    step = [3, [0], 0, 0, NOTE]

    assert migration.encode_state(MigrationState()) == msgpack.packb(state)
    assert migration.encode_step(migration.note_step(NOTE)) == msgpack.packb(step)
    assert migration.decode_state(msgpack.packb([*state, NOTE, 1])) == MigrationState(note=NOTE)
    assert migration.decode_step(msgpack.packb([*step, 1])) == migration.note_step(NOTE)


@pytest.fixture
def driver():
    made = MemoryDriver()
    made.request(Op.FOLLOW, migration.encode_step(Step(Verb.CLAIM, (0, 2), 70)))
    return made


def take(driver, verb, *arguments):
    step = Step(verb, arguments, 70, driver.machine.applied_index)
    driver.request(Op.FOLLOW, migration.encode_step(step))
    assert not migration.decode_state(driver.store.load().migration).rejected
    return driver.machine.revision, driver.machine.compact_revision


def test_a_copy_has_the_history_of_its_source_and_a_forced_promotion_leaps_beyond_it(driver):
    store, blanks = driver.store, []
    store.add_blanks = blanks.extend
    rows = [(row_id(n), b"k", 2, n, 7, b"%d" % n) for n in (4, 5, 6)]
    take(driver, Verb.COPY, [(row_id(2), b"partial", 2, 1, 0, b"")])
    take(driver, Verb.BEGIN_COPY, 9)
    take(driver, Verb.COPY, rows[:1])
    take(driver, Verb.COPY, rows[1:])

    assert take(driver, Verb.END_COPY, 7, 3, [7]) == (7, 3)
    assert store.scan(b"", None, 3) == []
    for n in (4, 5, 6):
        assert store.scan(b"", None, n) == [(b"k", b"%d" % n, 2, n, n, 7)]
    batch = Revisions(7, [(row_id(8), b"k", 2, 7, 0, b"")])
    assert take(driver, Verb.REPLAY, encode_revisions(batch)) == (8, 3)
    assert take(driver, Verb.COMPACT, 5) == take(driver, Verb.PROMOTE, 1, True) == (8, 5)
    assert take(driver, Verb.TAKE_OVER) == (10**9 + 8, 10**9 + 8)
    assert blanks == [7, 10**9 + 8]
    assert migration.decode_state(store.load().migration).final_revision == 8


def test_a_lease_with_keys_can_be_granted_but_not_revoked(driver):
    take(driver, Verb.COPY, [(row_id(2), b"\0", 2, 1, 7, b"")])
    take(driver, Verb.UPDATE, [(0, EventKind.LEASE_GRANTED, 7, 61)])
    take(driver, Verb.UPDATE, [(0, EventKind.LEASE_REVOKED, 7, 0)])

    assert driver.machine.take_lease_facts() == [(LeaseEvent.GRANTED, 7, 61, 3)]
    assert driver.machine.auth == 2


def test_a_copy_keeps_tokens_of_its_own_until_authentication_is_interrupted(driver):
    enable = (0, EventKind.AUTH_STATE, 0, 5)
    take(driver, Verb.UPDATE, [(0, EventKind.AUTH_SAVED, "auth/user/a", b""), enable])

    assert driver.request(Op.AUTH, encode_token("a", b"t", 2, 0, 300)) == (1, b"3")
    assert driver.request(Op.AUTH, encode_tokens_used([b"t"], 1, 300)) == 1
    take(driver, Verb.UPDATE, [END_ALL_TOKENS, enable])
    assert (driver.store.auth_rows("auth_token/"), driver.machine.auth) == ({}, 5)
