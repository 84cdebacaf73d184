"""A shared member or cluster is clean and healthy, whatever the previous test has done to it."""

import os
import re
import signal
import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest

from tests.support.answers import LONG_REQUEST_TIMEOUT
from tests.support.cluster_faults.timing import STEADY
from tests.support.figures import Figure
from tests.support.plugin.user import run_pytest
from tests.support.supervisor.toys import eventually
from tests.support.watch.streams import Watches
from trouped.etcdpb import rpc_pb2 as pb
from trouped.pytest_trouped.client import CallError, Client
from trouped.pytest_trouped.cluster import Cluster
from trouped.pytest_trouped.member import Member, alive, free_port, freeze_all
from trouped.pytest_trouped.shared import Shared

pytestmark = pytest.mark.e2e
FLAGS = ["--enable-faults", "--enable-v2", "--unsafe-v2-without-users", "--bcrypt-cost=4"]
ALL_KEYS = pb.RangeRequest(key=b"\0", range_end=b"\0")


class Suite:
    """Hands out stores as the fixtures do, and records why they were replaced."""

    def __init__(self, folders: pytest.TempPathFactory) -> None:
        self.reasons: list[str] = []
        self.shared: Shared[Any] = Shared(self.reasons.append)
        self._folder = lambda: folders.mktemp("shared")

    def member(self, extra: Sequence[str] = ()) -> Member:
        flags = [*FLAGS, LONG_REQUEST_TIMEOUT, *extra]
        return self.shared.acquire(flags, lambda: Member(self._folder(), flags=flags))

    def cluster(self) -> Cluster:
        return self.shared.acquire(3, lambda: Cluster(self._folder(), flags=[*FLAGS, *STEADY]))


@pytest.fixture(scope="module")
def suite(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Suite]:
    made = Suite(tmp_path_factory)
    with closing(made.shared), pytest.MonkeyPatch.context() as patch:
        patch.setattr("trouped.pytest_trouped.reset.STEP_SECONDS", 60.0)
        yield made


def call(member: Member, *requests: Any) -> Any:
    with Client(member.endpoint) as client:
        for request in requests:
            answer = client.answer(request, 60)
            assert answer.ok, answer
    return answer.message


def send(member: Member, method: str, path: str, body: str = "") -> HTTPConnection:
    connection = HTTPConnection(member.endpoint, timeout=60)
    connection.request(method, path, body)
    return connection


def status_of(member: Member, method: str, path: str, body: str = "") -> int:
    with closing(send(member, method, path, body)) as connection:
        return connection.getresponse().status


def fill(member: Member) -> None:
    call(
        member,
        pb.LeaseGrantRequest(ID=7, TTL=600),
        pb.PutRequest(key=b"\0", lease=7),
        pb.PutRequest(key=b"\xff\xff"),
        pb.AuthRoleAddRequest(name="root"),
        pb.AuthUserAddRequest(name="root", password="forgotten"),
        pb.AuthUserGrantRoleRequest(user="root", role="root"),
    )


def assert_clean(member: Member) -> None:
    assert not call(member, ALL_KEYS).kvs
    assert not call(member, pb.LeaseLeasesRequest()).leases
    assert not call(member, pb.AuthUserListRequest()).users
    assert not call(member, pb.AuthRoleListRequest()).roles
    assert not call(member, pb.AlarmRequest()).alarms
    assert member.faults.active(all_kinds=True) == member.faults.ended() == []
    assert status_of(member, "GET", "/v2/keys/_hidden") == 404
    call(member, pb.PutRequest(key=b"works"), pb.DeleteRangeRequest(key=b"works"))


def test_data_and_faults_are_reset_in_place(suite: Suite) -> None:
    member = suite.member()
    fill(member)
    revision = call(member, ALL_KEYS).header.revision
    member.faults.fill_quota("1h")
    member.faults.no_leader("1h")
    member.faults.fail_calls(seconds="1ms")
    member.faults.suspend("applier", "1h")

    assert suite.member() is member, suite.reasons
    assert_clean(member)
    with Client(member.endpoint) as client:
        assert "compacted" in client.answer(pb.RangeRequest(key=b"k", revision=revision), 60).text


def test_open_calls_do_not_reach_the_next_test(suite: Suite) -> None:
    member = suite.member()
    call(member, pb.LeaseGrantRequest(ID=1, TTL=600), pb.LeaseGrantRequest(ID=2, TTL=600))
    assert status_of(member, "POST", "/v3/lock/lock", '{"name": "bA==", "lease": 1}') == 200
    held = member.faults.delay_calls("Put", ms="1h", seconds="1h")
    with (
        Client(member.endpoint) as client,
        Watches(member.endpoint) as watches,
        closing(send(member, "POST", "/v3/lock/lock", '{"name": "bA==", "lease": 2}')) as waiter,
        closing(send(member, "POST", "/v3/kv/put", '{"key": "aw=="}')) as json_put,
    ):
        stream = watches.stream()
        stream.watch(b"watched")
        put = client.begin(pb.PutRequest(key=b"late"), 120)
        eventually(lambda: held.hits == 2 == call(member, ALL_KEYS).count, "all calls wait")

        assert suite.member() is member, suite.reasons

        put()
        waiter.getresponse()
        json_put.getresponse()
        stream.until(lambda response: response.canceled)
    assert_clean(member)


def enable_auth(member: Member) -> None:
    fill(member)
    call(member, pb.AuthEnableRequest())


def raise_alarm(member: Member) -> None:
    own = call(member, ALL_KEYS).header.member_id
    call(member, pb.AlarmRequest(action="ACTIVATE", memberID=own, alarm="NOSPACE"))


def kill_lessor(member: Member) -> None:
    pid = member.actors()["lessor"]
    os.kill(pid, signal.SIGKILL)
    eventually(lambda: not alive(pid), "the lessor exits")


def add_learner(member: Member) -> None:
    call(member, pb.MemberAddRequest(peerURLs=[f"http://127.0.0.1:{free_port()}"], isLearner=True))


MEMBER_DAMAGE: dict[str, Callable[[Member], object]] = {
    "alarm": raise_alarm,
    "killed": Member.kill,
    "frozen": lambda member: freeze_all(member.pids()),
    "actor": kill_lessor,
    "crash": lambda member: member.faults.crash("lessor"),
    "flags": lambda member: member.flags.append("--max-txn-ops=1"),
    "learner": add_learner,
    "v2": lambda member: status_of(member, "PUT", "/v2/keys/_hidden?value=1"),
}


@pytest.mark.slow
@pytest.mark.parametrize(
    "damage",
    [
        enable_auth,
        *(
            pytest.param(one, id=name, marks=pytest.mark.long)
            for name, one in MEMBER_DAMAGE.items()
        ),
    ],
)
def test_member_that_cannot_be_reset_is_replaced(
    suite: Suite, damage: Callable[[Member], object]
) -> None:
    old = suite.member()
    pids = old.pids()
    damage(old)

    new = suite.member()

    assert new is not old
    assert not any(map(alive, pids))
    assert_clean(new)


@pytest.mark.slow
def test_source_of_a_copy_keeps_its_keys(suite: Suite, member: Member) -> None:
    call(member, pb.PutRequest(key=b"kept"))
    flags = ["--enable-v2=false", "--unsafe-v2-without-users=false", f"--follow={member.url}"]

    assert suite.member(flags) is not suite.member(flags)
    assert call(member, pb.RangeRequest(key=b"kept")).count == 1


@pytest.mark.slow
def test_partition_is_healed_in_place(suite: Suite) -> None:
    cluster = suite.cluster()
    leader = cluster.leader()
    fill(leader)
    leader.faults.cut(seconds="1h")
    assert not cluster.client(leader).answer(pb.PutRequest(key=b"late"), 0.2).ok
    cluster.client(leader).close()
    cluster.faults.fail_calls(seconds="1h")

    assert suite.cluster() is cluster, suite.reasons
    for member in cluster.members:
        assert_clean(member)
        assert cluster.status(member)


def remove_frozen_follower(cluster: Cluster) -> None:
    leader, follower = cluster.leader(), cluster.followers()[0]
    follower.freeze()

    def is_removed() -> bool:
        with suppress(CallError):  # refused until the peers have been connected for a while
            cluster.remove(follower, leader)
        return follower not in cluster.members

    eventually(is_removed, "the removal")


@pytest.mark.slow
@pytest.mark.parametrize(
    "damage",
    [
        pytest.param(lambda one: one.leader().kill(), id="killed", marks=pytest.mark.long),
        pytest.param(lambda one: one.leader().freeze(), id="frozen", marks=pytest.mark.slow),
        remove_frozen_follower,
    ],
)
def test_cluster_that_cannot_be_reset_is_replaced(
    suite: Suite, damage: Callable[[Cluster], object]
) -> None:
    old = suite.cluster()
    pids = [pid for member in old.members for pid in member.pids()]
    damage(old)

    new = suite.cluster()

    assert not any(map(alive, pids))
    assert len(new.members) == 3
    for member in new.members:
        assert_clean(member)


MARKED_TESTS = """
import pytest

LIMITS = [[], ["--max-txn-ops=1"], ["--max-txn-ops=2"], []]

@pytest.mark.parametrize("flags", [
    pytest.param(flags, marks=[pytest.mark.trouped(flags=flags)] * bool(flags)) for flags in LIMITS
])
def test_flags(shared_member, flags):
    assert shared_member.flags == ["--enable-faults", *flags]
    with open("pids", "a") as file:
        print(*shared_member.pids(), file=file)
"""


@pytest.mark.slow
def test_markers_apply_and_nothing_outlives_the_run(tmp_path: Path) -> None:
    (tmp_path / "test_marked.py").write_text(MARKED_TESTS)

    code, printed = run_pytest(tmp_path, f"--basetemp={tmp_path}/temp")

    assert code == 0, printed
    assert not any(alive(int(pid)) for pid in (tmp_path / "pids").read_text().split())


SMALL_TESTS = """
import pytest
from trouped.etcdpb import rpc_pb2 as pb
from trouped.pytest_trouped.client import Client

@pytest.mark.parametrize("number", range(100))
def test_small(FIXTURE, number):
    with Client(getattr(FIXTURE, "members", [FIXTURE])[0].endpoint) as client:
        assert client.get(b"lock") is None
        assert client.answer(pb.LeaseGrantRequest(ID=7, TTL=60)).ok
        FIXTURE.faults.lose_response("Put")
        assert not client.answer(pb.PutRequest(key=b"lock", value=b"mine", lease=7)).ok
        assert client.get(b"lock") == b"mine"
"""


@pytest.mark.slow
@pytest.mark.parametrize("workers", [0, 2])
@pytest.mark.parametrize("fixture", ["shared_member", "shared_cluster"])
@pytest.mark.alone
def test_hundred_small_tests_pass(
    tmp_path: Path, fixture: str, workers: int, figure: Figure
) -> None:
    (tmp_path / "test_small.py").write_text(SMALL_TESTS.replace("FIXTURE", fixture))
    options = f"-n{workers}", "--trouped-strict-faults", "--durations=0", "--durations-min=0"

    began = time.monotonic()
    code, printed = run_pytest(tmp_path, f"--basetemp={tmp_path}/temp", *options)
    seconds = time.monotonic() - began

    assert code == 0, printed
    reset = statistics.median(map(float, re.findall(r"([\d.]+)s setup", printed)))
    print(f"{fixture}, {workers} workers: {seconds:.1f} s, median reset {reset:.2f} s")  # noqa: T201
    figure("all tests, s", seconds, 15)
