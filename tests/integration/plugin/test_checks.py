"""The plugin fails a test for the crashes and failed calls that the test has not noticed."""

import os
import signal
import subprocess
from unittest.mock import Mock

import pytest

from tests.support.observe.fake_member import FakeMember
from tests.support.plugin.user import run_pytest
from trouped.etcdpb import rpc_pb2 as pb
from trouped.faults.options import InvalidFaultError
from trouped.pytest_trouped import faults
from trouped.pytest_trouped.client import Answer, Client, IgnoredAnswerError
from trouped.pytest_trouped.cluster import Cluster, ClusterError
from trouped.pytest_trouped.debugger import Debugger
from trouped.pytest_trouped.member import Member, MemberError
from trouped.supervisor.isolate.errors import UsageError
from trouped.supervisor.tree import CORE_ACTORS

TESTS = """
import os, signal, time
from trouped.actors.messages import Apply
from trouped.etcdpb import rpc_pb2 as pb

def check_until_it_fails(checked):
    for _ in range(6000):
        try:
            checked.check()
        except AssertionError:
            return
        time.sleep(0.01)

def test_last_message(isolated_actor):
    isolated_actor("lessor", virtual_time=True).send("raft-node", Apply(0, 0, [], [], []))

def test_unawaited(shared_member_client):
    shared_member_client.begin(pb.PutRequest())
    check_until_it_fails(shared_member_client)

def test_unchecked_call(shared_member_client):
    shared_member_client.begin(pb.PutRequest()).unchecked()
    shared_member_client.put(b"a", b"")

def test_callback(shared_member_client):
    def done(answer):
        assert answer
    shared_member_client.then(pb.PutRequest(), done)
    check_until_it_fails(shared_member_client)

def test_crash(shared_member):
    os.kill(shared_member.actors()["lessor"], signal.SIGABRT)
    check_until_it_fails(shared_member)

def test_injected(shared_member):
    before = shared_member.faults.incarnation("applier")
    shared_member.faults.crash("applier")
    shared_member.faults.wait_restarted("applier", before)

def test_killed_children(shared_member):
    before, pids = shared_member.faults.incarnation("compactor"), shared_member.actors()
    os.kill(pids["zygote"], signal.SIGKILL)
    os.kill(pids["compactor"], signal.SIGKILL)
    shared_member.faults.wait_restarted("compactor", before)
    shared_member.kill()

def test_killed_supervisor(shared_member):
    os.kill(shared_member.pid, signal.SIGKILL)
    shared_member.process.wait()
"""


@pytest.mark.e2e
def test_unnoticed_failures_fail_their_own_test(tmp_path):
    (tmp_path / "test_it.py").write_text(TESTS)

    _, printed = run_pytest(tmp_path, "-rp")

    assert "6 failed, 2 passed in" in printed, printed
    assert "PASSED test_it.py::test_injected" in printed
    assert "PASSED test_it.py::test_unchecked_call" in printed
    assert "a PutRequest failed, and the test never awaited it" in printed
    for name in ("compactor", "zygote", "supervisor"):
        assert f"the {name} of m1 has ended" in printed
        assert f"exits.allow({name!r})" in printed


@pytest.mark.e2e
@pytest.mark.long
def test_an_actor_that_the_watchdog_replaces_is_not_blamed_on_the_test(member):
    before = member.faults.incarnation("snapshotter")

    os.kill(member.actors()["snapshotter"], signal.SIGSTOP)  # as if it got no CPU
    member.faults.wait_restarted("snapshotter", before)

    assert member.exits.suspicions() == []


SUSPICIOUS = """
import pytest
from trouped.supervisor.isolate.errors import RequestError

@pytest.fixture
def applier(isolated_actor):
    return isolated_actor("applier", virtual_time=True)

def test_ignored_error(applier):
    applier.store.put("a", lease=9)
    assert applier.store.get("a") is None

def test_caught_error(applier):
    with pytest.raises(RequestError):
        applier.store.put("a", lease=9)
    pytest.raises(RequestError, applier.store.revoke, 9)

def test_expired_fault(applier):
    applier.fault("suspend", seconds=1)
    applier.store.put("a")

def test_missed_fault(applier):
    applier.fault("drop", to="lessor")

@pytest.mark.trouped(size=5)
def test_unused_marker(applier):
    pass

@pytest.mark.trouped(flags=["--auto-compaction-retention=5m"])
def test_marker_configures_an_isolated_actor(isolated_actor):
    compactor = isolated_actor("compactor", virtual_time=True)
    compactor.lead()
    compactor.store.put("a")
    compactor.expect_request("compact", timeout=700)
"""


@pytest.mark.e2e
@pytest.mark.parametrize(
    ("options", "summary"),
    [
        pytest.param([], "4 failed, 2 passed in", id="default"),
        *(
            pytest.param(["-o", "trouped_strict=false", *more], summary, marks=pytest.mark.long)
            for more, summary in [
                ([], "1 failed, 5 passed, 3 warnings"),
                (["--trouped-strict-faults"], "2 failed, 4 passed, 2 warnings"),
                (["--trouped-strict"], "4 failed, 2 passed in"),
            ]
        ),
    ],
)
def test_a_suspicious_test_fails_unless_the_project_opts_out(tmp_path, options, summary):
    (tmp_path / "test_it.py").write_text(SUSPICIOUS)

    _, printed = run_pytest(tmp_path, *options)

    assert summary in printed, printed


@pytest.mark.e2e
@pytest.mark.slow
def test_the_exit_code_names_the_actor_whose_restarts_ran_out(member):
    (applier,) = (spec for spec in CORE_ACTORS if spec.name == "applier")
    member.faults.crash_at_start("applier")

    assert member.wait_exit() == applier.exit_code


def test_a_crash_counts_unless_it_is_injected_or_earlier(tmp_path):
    member = Member(tmp_path)
    member.log_path.write_text("actor crashed: InjectedFaultError\n")
    member.check()

    member.log_path.write_text("actor crashed: KeyError\n")
    with pytest.raises(AssertionError, match="KeyError"):
        member.check()
    member.crashes.forget()
    member.check()


def test_a_supervisor_may_give_up_only_after_a_fault_that_allows_it(tmp_path):
    member = Member(tmp_path)
    member.log_path.write_text("actor ended too often, stopping the member\n")
    with pytest.raises(AssertionError, match="stopping the member"):
        member.check()

    member.crashes.allow_exit()
    member.check()


def test_a_cluster_gives_no_answer_that_means_nothing(tmp_path):
    cluster = Cluster(tmp_path)

    with pytest.raises(UsageError, match="'m1' is not a member"):
        cluster.leads_without("m1")
    with pytest.raises(UsageError, match=r"'raft'; choose from .*raft-node"):
        cluster.kill_actor(cluster.members[0], "raft")
    with pytest.raises(ClusterError, match="no member reports its term"):
        cluster.term()


def test_a_failed_answer_is_false():
    assert not Answer("UNAVAILABLE", "etcdserver: no leader", None)


def test_a_member_that_does_not_run_is_neither_awaited_nor_frozen(tmp_path):
    cluster = Cluster(tmp_path)
    member = cluster.members[0]

    with pytest.raises(MemberError, match="cannot exit: it was stopped, or never started"):
        member.wait_exit()
    with pytest.raises(UsageError, match="which does not run"), cluster.frozen(member):
        pass


@pytest.mark.e2e
def test_an_awaited_exit_gives_its_code_and_excuses_the_crashes(tmp_path):
    member = Member(tmp_path)
    member.log_path.write_text("actor crashed: KeyError\n")
    with subprocess.Popen(["sh", "-c", "read _; exit 82"], stdin=subprocess.PIPE) as member.process:
        with pytest.raises(MemberError, match=r"still runs after 0\.01 s"):
            member.wait_exit(0.01)
        member.process.stdin.close()

        assert member.wait_exit() == 82
    member.check()


def test_a_cluster_checks_its_members(tmp_path):
    cluster = Cluster(tmp_path)
    member = cluster.members[-1]
    member.log_path.parent.mkdir(parents=True, exist_ok=True)
    member.log_path.write_text("started\nactor crashed: KeyError\n")

    with pytest.raises(AssertionError) as failure:
        cluster.check()
    assert str(failure.value) == (
        f"{member.name} had a crash that the test did not inject or await:\nactor crashed: KeyError"
    )


@pytest.mark.parametrize("other", [None, KeyError("in a callback")])
def test_a_cluster_reports_an_ignored_answer_unless_a_client_has_failed(tmp_path, other):
    cluster, errors = Cluster(tmp_path), [IgnoredAnswerError("a put failed"), other]
    cluster._clients = {n: Mock(**{"check.side_effect": one}) for n, one in enumerate(errors)}

    with pytest.raises(KeyError if other else IgnoredAnswerError):
        cluster.check()


def test_only_a_fatal_fault_lets_the_supervisor_give_up(tmp_path, monkeypatch):
    monkeypatch.setattr(faults, "inject", lambda *_, **__: {"id": "1"})
    monkeypatch.setattr(Member, "view", FakeMember(tmp_path).view())
    member = Member(tmp_path)
    member.log_path.write_text("actor ended too often, stopping the member\n")

    with pytest.raises(InvalidFaultError, match=r"^lessor receives no Apply;"):
        member.faults.crash("lessor", message="Apply")
    with pytest.raises(InvalidFaultError, match=r"^lessor sends raft-node no LeaseTold;"):
        member.faults.drop("lessor", "raft-node", message="LeaseTold")
    with pytest.raises(AssertionError, match="stopping the member"):
        member.check()
    member.faults.kill("lessor")
    member.check()


def test_a_client_refuses_the_wrong_types_and_forgets_an_awaited_failure(tmp_path):
    with Client(f"unix:{tmp_path}/absent") as client:
        with pytest.raises(UsageError, match=r"^no unary call takes a WatchRequest;"):
            client.begin(pb.WatchRequest())
        with pytest.raises(UsageError, match="is a PutResponse, not a RangeResponse"):
            client.call(pb.PutRequest(), pb.RangeResponse)
        assert not client.begin(pb.PutRequest())()
        with pytest.raises(UsageError, match="returns a function, not an answer"):
            assert client.begin(pb.PutRequest()).unchecked()
        client.check()


def test_a_check_awaits_a_failure_in_flight_but_not_a_blocked_call(tmp_path):
    with Client(f"unix:{tmp_path}/absent") as client:
        client.begin(pb.PutRequest(), timeout=3600, wait=True)
        client.check()
    with Client(f"unix:{tmp_path}/absent") as client:
        client.begin(pb.PutRequest())
        with pytest.raises(AssertionError, match="never awaited it: UNAVAILABLE"):
            client.check()


@pytest.mark.parametrize(
    "wait", ["wait_suspended", "fatal_messages", "incarnation", "wait_restarted"]
)
def test_no_wait_begins_for_an_unknown_actor(tmp_path, wait):
    view = FakeMember(tmp_path).view()
    owner = faults.Faults(view) if hasattr(faults.Faults, wait) else Debugger(view)

    with pytest.raises(UsageError, match=r"^there is no actor 'raft'; choose from root, applier"):
        getattr(owner, wait)("raft", *[0] * (wait == "wait_restarted"))
