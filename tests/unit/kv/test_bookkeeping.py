"""What the state machine stores and reports besides keys: members, alarms, versions, sessions."""

import msgpack
import pytest

from tests.support.kv.driver import MemoryDriver
from tests.support.kv.memory import MemoryStore
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.batch import Op, decode_batch, encode_batch
from trouped.kv.cluster import Member, MemberChange, Past
from trouped.kv.counts import Counts
from trouped.kv.errors import CORRUPT, NO_SPACE, SESSION_CLOSED
from trouped.kv.lease_ops import TTL_MAX, LeaseEvent
from trouped.kv.machine import Machine
from trouped.kv.session import Sessions
from trouped.kv.store import Lease, Progress, Session, State, row_id
from trouped.raft.state import ConfState

PUT = pb.PutRequest(key=b"k", value=b"v")


@pytest.fixture
def driver():
    return MemoryDriver()


def test_a_new_state_machine_is_empty(driver):
    empty = State(
        Progress(0, 0, 1, -1, 0), ConfState(), None, {}, Past({}), set(), {}, 0, 2, "", b""
    )

    assert driver.store.load() == empty
    assert (driver.machine.v2, driver.machine.v2_counts, driver.machine.auth) == ((0, 0), [], 2)
    assert driver.entries(b"") == [(0, 0, [])]


def test_the_applier_learns_of_each_batch_range_and_row():
    events, counts = [], Counts()
    machine = Machine(MemoryStore(), events.append, lambda: events.append("progress"), counts)
    reads = pb.TxnRequest(success=[{"request_range": {"key": b"a", "range_end": b"b"}}] * 3)
    ops, requests = bytes([Op.TXN, Op.PUT]), [reads.SerializeToString(), PUT.SerializeToString()]

    machine.apply(1, 4, encode_batch(0, 0, 0, ops, requests))

    assert machine.flush() == [(row_id(2), b"k", 0, 2, 1, 0, b"v")]
    assert (events, counts.puts, machine.applied_term) == ([ops, *["progress"] * 3], 1, 4)


def test_an_entry_that_breaks_an_invariant_raises(driver):
    machine = driver.machine
    machine.apply(1, 4, b"")

    with pytest.raises(AssertionError, match=r"(?m)^term 3 after 4$"):
        machine.apply(2, 3, b"")
    for index in (1, 3):
        with pytest.raises(AssertionError, match=f"(?m)^{index} after 1$"):
            machine.apply(index, 4, b"")
        with pytest.raises(AssertionError, match=f"(?m)^{index} after 1$"):
            machine.apply_conf_change(index, 4, ConfState(), None)
    machine.apply(2, 4, opening(7, 1, 0))
    with pytest.raises(ValueError, match="shorter"):
        machine.apply(3, 4, msgpack.packb((7, 1, 1, bytes([Op.PUT]), [])))


def test_membership_changes_are_remembered(driver):
    machine, one, two = driver.machine, Member(1, "m1", ("u1",)), Member(2, "m2", ("u2",))
    changes = [
        MemberChange("add", one),
        MemberChange("add", two, 11),
        MemberChange("update", Member(3), 12),
        MemberChange("remove", Member(1), 13),
        None,
    ]
    for index, change in enumerate(changes, 1):
        machine.apply_conf_change(index, 7, ConfState(voters=(index,)), change)

    stored = driver.store.load()
    assert stored.members == machine.members == {2: two}
    assert stored.conf_state == machine.conf_state == ConfState(voters=(5,))
    assert (stored.past, stored.past.newest) == (Past({1: ("u1",)}, (11, 12, 13)), 13)
    assert (machine.applied_index, machine.applied_term) == (5, 7)


def test_a_member_publishes_its_name_and_may_raise_or_lower_the_release(driver):
    learner = Member(1, peer_urls=("u",), is_learner=True)
    driver.machine.apply_conf_change(1, 1, ConfState(), MemberChange("add", learner))

    for more, release in (([4], 4), ([], 4), ([5, "later"], 5), ([0], 0)):
        assert driver.request(Op.MEMBER_ATTRIBUTES, msgpack.packb([1, "m", ["c"], *more])) == 1
        stored = driver.store.load()
        assert stored.release == release
        assert stored.members == {1: Member(1, "m", ("u",), ("c",), is_learner=True)}


def test_a_downgrade_is_stored_and_answered_with_the_cluster_version(driver):
    def downgrade(target):
        revision, body = driver.request(Op.DOWNGRADE, target)
        return (
            revision,
            pb.DowngradeResponse.FromString(body).version,
            driver.store.load().downgrade,
        )

    assert downgrade(b"3.6.0") == (1, "0.0", "3.6.0")
    assert driver.request(Op.CLUSTER_VERSION, b"3.7.0") == 1
    assert downgrade(b"") == (1, "3.7", "")


def test_alarms_are_listed_in_order_and_by_kind(driver):
    def alarm(action, member=0, kind=0):
        (result,) = driver.propose(pb.AlarmRequest(action=action, memberID=member, alarm=kind))
        body = b"" if result == 1 else result[1]
        return [(one.memberID, one.alarm) for one in pb.AlarmResponse.FromString(body).alarms]

    for raised in ((9, 1), (2, 1), (5, 2), (2, 1)):
        assert alarm("ACTIVATE", *raised) == [raised]
    assert alarm(9, 2, 1) == alarm("ACTIVATE", 3, 0) == alarm("DEACTIVATE", 2, 2) == []
    assert alarm("GET") == [(2, 1), (5, 2), (9, 1)]
    assert alarm("GET", kind=2) == [(5, 2)]


@pytest.mark.parametrize(
    ("kind", "status", "count"), [("NOSPACE", NO_SPACE, 4), ("CORRUPT", CORRUPT, 8)]
)
def test_an_alarm_refuses_its_requests_across_a_restart_until_cleared(driver, kind, status, count):
    driver.propose(pb.AlarmRequest(action="ACTIVATE", alarm=kind))
    driver.restart()
    ops = [{"request_range": {"key": b"k"}}, {"request_put": PUT}]

    results = driver.propose(
        PUT,
        pb.TxnRequest(success=ops),
        pb.TxnRequest(failure=ops),
        pb.LeaseGrantRequest(ID=1),
        pb.TxnRequest(success=ops[:1], failure=ops[:1]),
        pb.DeleteRangeRequest(key=b"k"),
        pb.CompactionRequest(revision=1),
        pb.LeaseRevokeRequest(ID=1),
        pb.AlarmRequest(action="DEACTIVATE", alarm=kind),
        PUT,
    )

    assert [n for n, result in enumerate(results) if result == -status.number] == [*range(count)]


def test_the_lessors_requests_are_reported_and_may_have_later_fields(driver):
    driver.propose(pb.LeaseGrantRequest(ID=7, TTL=TTL_MAX))
    checkpoints = [(8, 1, 30), (7, 1, 40)]

    assert driver.request(Op.LEASE_CHECKPOINT, msgpack.packb((1, checkpoints, "later"))) == 1
    assert driver.store.lease(7) == Lease(7, TTL_MAX, 40, 1)
    for _ in range(2):
        assert driver.request(Op.LEASE_EXPIRE, msgpack.packb((1, 7, 1, "later"))) == 1
    assert driver.machine.take_lease_facts() == [
        (LeaseEvent.GRANTED, 7, TTL_MAX, 1),
        (LeaseEvent.CHECKPOINTED, 7, 40, 1),
        (LeaseEvent.REVOKED, 7, 0, 1),
    ]
    assert driver.machine.take_lease_facts() == []


def opening(session, member, slot):
    data = msgpack.packb((member, slot, "later"))
    return encode_batch(session, 0, 0, bytes([Op.OPEN_SESSION]), [data])


def puts(mark, first_id, count, session=7):
    requests = [PUT.SerializeToString()] * count
    return encode_batch(session, mark, first_id, bytes([Op.PUT] * count), requests)


def test_a_session_closes_only_those_of_its_gateway_and_eight_are_remembered(driver):
    others = [Session(n, *place) for n, place in enumerate([(1, 2), (3, 2), (2, 1), (2, 3)], 101)]
    driver.entries(*(opening(one.id, one.member_id, one.slot) for one in others))

    for last in (6, 12):
        driver.entries(*(opening(number, 2, 2) for number in range(last - 5, last + 1)))
        own = [Session(n, 2, 2, 0, 0, closed=n < last) for n in range(1, last + 1)][-9:]
        assert list(driver.store.load().sessions.values()) == others + own
    assert [driver.open_session(n, 2, 2) for n in (4, 12)] == [-SESSION_CLOSED.number, 1]

    removal = MemberChange("remove", Member(2))
    driver.machine.apply_conf_change(driver.machine.applied_index + 1, 1, ConfState(), removal)
    driver.machine.flush()
    assert [n for n, one in driver.store.load().sessions.items() if not one.closed] == [101, 102]


STORY = [
    # mark, first id, results; then the session's mark and highest id
    (1, 3, [2, 3], 1, 4),
    (1, 4, [3], 1, 4),
    (1, 2, [4, 2, 3, 5], 1, 5),
    (1, 1, [6, 4], 1, 5),
    (1, 6, [7, 8], 1, 7),
    (4, 5, [5], 4, 7),
    (1, 2, [None, None, 3, 5, 7], 4, 7),
    (7, 0, [], 7, 7),
    (2, 0, [], 7, 7),
    (1, 6, [None, 8], 7, 7),
    (9, 0, [], 9, 7),
    (1, 8, [None], 9, 7),
    (9, 9, [9], 9, 9),
    (9, 9, [9], 9, 9),
]


@pytest.mark.parametrize("size", range(1, len(STORY) + 1))
def test_duplicates_get_the_same_answers_however_many_share_a_transaction(driver, size):
    driver.open_session(7)
    for start in range(0, len(STORY), size):
        part = STORY[start : start + size]

        applied = driver.entries(*(puts(mark, first, len(rs)) for mark, first, rs, *_ in part))

        assert applied == [(7, first, results) for _, first, results, *_ in part]
        assert driver.store.load().sessions == {7: Session(7, 1, 0, *part[-1][3:])}
        driver.restart()


@pytest.mark.parametrize(
    ("mark", "kept"), [(2, [1, 2, 3, 4, 5]), (3, [3, 4, 5]), (5, [5]), (6, [])]
)
def test_results_that_are_answered_within_their_transaction_are_not_stored(driver, mark, kept):
    driver.entries(opening(7, 1, 0), puts(1, 1, 2), puts(1, 3, 2), puts(1, 5, 1), puts(mark, 0, 0))

    assert list(driver.store.results(7, 1, 9)) == kept


def test_many_restarts_of_a_gateway_in_one_transaction_leave_nine_sessions(driver):
    driver.entries(*(opening(number, 1, 0) for number in range(1, 13)))

    assert list(driver.store.load().sessions) == list(range(4, 13))
    assert driver.open_session(3) == 1, "a restarted member would have forgotten it too"


@pytest.mark.parametrize(("mark", "answers"), [(1, {2: 12, 3: 13}), (9, {2: None, 3: None})])
def test_only_the_requests_of_a_batch_are_looked_up(mark, answers):
    session = Session(7, 1, 0, mark, highest=9)
    sessions = Sessions(MemoryStore(), {7: session})
    sessions.unsaved[7].append((1, range(11, 20)))

    for _ in range(2):
        assert sessions.seen(session, decode_batch(puts(1, 2, 2))) == answers
        sessions.flush()
