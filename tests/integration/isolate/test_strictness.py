"""The test kit lets no test pass that proves nothing."""

from __future__ import annotations

import pytest

from trouped.actors import messages as m
from trouped.actors.metrics.layout import RaftMetric
from trouped.actors.shared.raft_state import RaftState
from trouped.etcdpb import rpc_pb2 as pb
from trouped.observe.member_view import ObserveError
from trouped.pytest_trouped.fault_check import FaultCheck
from trouped.supervisor.isolate.errors import ExpectationError, UsageError
from trouped.supervisor.isolate.isolated_actor import IsolatedActor

FATAL = m.Apply(0, 0, [], [], [])
MISTAKES = {
    "'raft_node'; choose from raft-node": lambda a: a.expect_no(
        m.Propose, to="raft_node", within=1
    ),
    "'applier'; choose from raft-node": lambda a: a.expect(m.Propose, to="applier"),
    "Grant; choose from LeaseTold, Propose": lambda a: a.expect_no(m.Grant, within=1),
    "class 'Propose'; choose": lambda a: a.expect_no("Propose", within=1),
    "Apply; choose": lambda a: a.answers(m.Apply, print),
    "'id'; choose from ids, seconds": lambda a: a.expect_no(m.LeaseTold, within=1, id=1),
    "list.int., so it never equals 1": lambda a: a.expect_no(m.LeaseTold, within=1, ids=1),
    "never equals .'1'.": lambda a: a.expect_no(m.LeaseTold, within=1, ids=["1"]),
    "of type bytes": lambda a: a.expect_no(m.Propose, within=1, batch="text"),
    "-1 s": lambda a: a.expect_no(m.Propose, within=-1),
    "'expire'; choose from .*lease_expire": lambda a: a.expect_request("expire"),
    "'id'; choose from term, ID": lambda a: a.expect_request("lease_expire", id=7),
    "ID is of type int": lambda a: a.expect_request("lease_expire", ID="7"),
    "compact cannot have": lambda a: a.expect_request("compact", revision="7"),
    "sends raft-node no LeaseTold": lambda a: a.fault("drop", to="raft-node", type="LeaseTold"),
    "receives no Apply": lambda a: a.fault("crash", type="Apply"),
    "'lessor'; choose from raft-node": lambda a: a.metric(RaftMetric.REQUESTS),
    "belong to 'applier'": lambda a: a.set_metric("applier", RaftState.term, 1),
    "choose from gateway": lambda a: a.call(pb.PutRequest()),
    "does not lead": lambda a: a.step_down(),
}


@pytest.fixture
def lessor(tmp_path):
    with IsolatedActor("lessor", tmp_path, virtual_time=True) as actor:
        yield actor


def test_what_can_never_match_is_refused_with_what_can(lessor):
    for text, mistake in MISTAKES.items():
        with pytest.raises(UsageError, match=text):
            mistake(lessor)


def test_a_refused_command_or_option_raises(lessor):
    with pytest.raises(ObserveError):
        lessor.ask("statistics")
    with pytest.raises(ObserveError, match="does not take seconds"):
        lessor.fault("suspend", seconds=60)


def test_a_receiver_may_be_named_as_in_the_contract(isolated_actor):
    applier = isolated_actor("applier", virtual_time=True)
    applier.store.put("a")

    with pytest.raises(ExpectationError, match="has sent Applied"):
        applier.expect_no(m.Applied, to="gateway", within=1)


def test_expecting_one_request_does_not_hide_another(lessor):
    lessor.lead()
    lessor.store.grant(1, ttl=3)
    lessor.store.grant(2, ttl=5)
    lessor.expect_request("lease_expire", ID=2)

    with pytest.raises(ExpectationError, match='"ID": 1'):
        lessor.expect_no(m.Propose, within=0)


@pytest.mark.parametrize(
    "step",
    [
        lambda actor: actor.expect_no(m.Propose, within=1),
        lambda actor: actor.advance(1),
        lambda actor: actor.send("raft-node", m.Grant(1, 0, 0)),
        lambda actor: actor.state(),
        lambda actor: actor.check(),
        lambda actor: actor.start().check(),
    ],
)
def test_a_crash_is_not_overlooked(lessor, step):
    lessor.send("raft-node", FATAL)
    lessor.hear(1)

    with pytest.raises(ExpectationError, match="lessor has ended: exit code 70"):
        step(lessor)


def test_an_awaited_or_injected_exit_passes(lessor):
    lessor.send("raft-node", FATAL)
    lessor.wait_exit()
    lessor.start().kill()
    lessor.start().fault("crash")

    lessor.check()
    assert not lessor.alive


def test_a_fault_without_hits_is_reported(lessor):
    lessor.fault("drop", to="raft-node")
    lessor.fault("suspend")
    check = FaultCheck()

    check.add_isolated(lessor.run_dir)

    (missed,), _ = check.take()
    assert "drop lessor:raft-node hit nothing" in missed
