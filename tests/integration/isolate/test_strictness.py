"""The test kit lets no test pass that proves nothing."""

from __future__ import annotations

import pytest

from trouped.actors import messages as m
from trouped.actors.lessor.actor import LessorActor
from trouped.actors.metrics.layout import RaftMetric
from trouped.actors.runtime.base import handles
from trouped.actors.shared.raft_state import RaftState
from trouped.environment import env
from trouped.etcdpb import rpc_pb2 as pb
from trouped.observe.member_view import ObserveError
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
    with pytest.raises(ObserveError, match="does not take minutes"):
        lessor.fault("suspend", minutes=1)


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


@pytest.mark.parametrize("look", [lambda a: not a.alive, lambda a: a.trace()])
def test_a_crash_that_the_test_has_seen_passes(lessor, look):
    lessor.send("raft-node", FATAL)
    lessor.hear(1)

    assert look(lessor)
    lessor.check()


def test_faults_that_miss_or_run_out_are_suspicious(lessor):
    lessor.fault("drop", to="raft-node")
    lessor.fault("suspend", seconds="2s")
    lessor.fault("delay", to="raft-node", seconds=1, unchecked=True)
    lessor.fault("slow", ms=1, seconds=60)
    lessor.advance(5)
    lessor.start().advance(100)  # the restart has ended the slowness

    lessor.check()

    (missed,), (expired,) = lessor.suspicions.missed_faults, lessor.suspicions.expired_faults
    assert "drop lessor:raft-node hit nothing" in missed
    assert "suspend lessor ran out after 2 s" in expired


def test_a_batch_is_consumed_with_its_last_request(lessor):
    lessor.store.grant(1, ttl=3)
    lessor.store.grant(2, ttl=3)
    lessor.lead()
    lessor.answers(m.Propose, lessor.store.commit)
    lessor.expect_request("lease_expire", ID=2)

    assert [one.message.count for one in lessor.heard] == [2]
    lessor.expect_no_request("lease_expire", ID=2, within=30)
    with pytest.raises(ExpectationError, match=r'lessor has proposed .*"ID": 1'):
        lessor.expect_no_request("lease_expire", within=0)
    lessor.expect_request("lease_expire", ID=1)
    lessor.expect_no(m.Propose, within=30)
    assert not lessor.suspicions.found


def test_a_match_out_of_order_is_suspicious(lessor):
    lessor.lead()
    lessor.answers(m.Propose, lessor.store.commit)
    for lease, ttl in enumerate((3, 5, 7, 60), 1):
        lessor.store.grant(lease, ttl=ttl)
    lessor.advance(10)
    lessor.keep_alive(4)  # the kit's own messages do not count
    lessor.expect_request("lease_expire", ID=1)
    lessor.expect_request("lease_expire", ID=3)
    assert not lessor.suspicions.found

    lessor.expect(m.Propose)

    (found,) = lessor.suspicions.found
    assert found.startswith("Propose() matched a message that lessor had sent before the match of")


def test_the_order_of_messages_to_different_receivers_counts(lessor):
    lessor.lead()
    lessor.store.grant(1, ttl=3)
    lessor.advance(4)
    lessor.send("gateway-0", m.LeaseAsk("gateway-0", [1], [9], bytes([m.LeaseKind.RENEW])))

    lessor.expect(m.LeaseTold)
    lessor.expect_request("lease_expire")

    assert len(lessor.suspicions.found) == 1


class Broken(LessorActor):
    @handles(m.Noise)
    def ignore(self, message):
        if message == m.Noise(b"hang"):
            env.sleep(3600)
        env.start_thread("job", lambda: 1 / 0)


@pytest.mark.parametrize("step", [lambda a: a.expect_no(m.Propose, within=1), lambda a: a.check()])
def test_a_hanging_actor_is_not_a_quiet_one(isolated_actor, step):
    actor = isolated_actor("lessor", actor_class=Broken, virtual_time=True)
    actor.send("raft-node", m.Noise(b"hang"))

    with pytest.raises(ExpectationError, match="lessor hung in a handler for 4 s"):
        step(actor)


@pytest.mark.e2e
def test_a_lost_thread_is_a_crash_in_real_time(tmp_path):
    with IsolatedActor("lessor", tmp_path, actor_class=Broken) as actor:
        actor.send("raft-node", m.Noise(b""))
        actor.wait_until(lambda: "ZeroDivisionError" in actor.log(), "has not lost its thread")

        with pytest.raises(ExpectationError, match="lessor has lost a thread"):
            actor.check()


def test_a_handler_that_would_never_run_is_refused(tmp_path):
    class Asynchronous(LessorActor):
        async def tick(self, message): ...

    with pytest.raises(UsageError, match=r"Asynchronous\.tick would never run"):
        IsolatedActor("lessor", tmp_path, actor_class=Asynchronous)
