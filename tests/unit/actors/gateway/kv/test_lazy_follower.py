"""The first local read on an idle follower waits for one catch-up, and never for long."""

from types import SimpleNamespace

import pytest

from tests.support.actors.gateway_parts import make_reads
from trouped.actors.gateway.kv.lazy_follower import LazyFollower
from trouped.actors.gateway.watch.commit_subscription import CommitSubscription


class Harness:
    """A lazy follower whose timers and catch-ups end when the test says so."""

    def __init__(self) -> None:
        self.reads = make_reads(None, lambda read_id: None, timeout=7.0)
        self.timers, self.catch_ups, self.released = [], [], []
        self.can_catch_up = True
        self.lazy = LazyFollower(
            self.reads,
            lambda seconds, step: self.timers.append(step) if seconds else step(),
            self.catch_ups.append,
            lambda: self.can_catch_up,
        )
        self.shared, self.status = SimpleNamespace(), SimpleNamespace(is_ordinary_learner=False)
        hub = type("Hub", (list,), {"notice": lambda self: None})()
        self.subscription = CommitSubscription(self.shared, self.status, self.reads, hub, None)

    def waits(self, name: str = "") -> bool:
        return self.lazy.end_lag(lambda: self.released.append(name))


@pytest.mark.parametrize("ending", ["caught up", "timed out"])
def test_first_reads_share_one_catch_up_and_later_ones_do_not_wait(ending):
    harness = Harness()
    assert [harness.waits("first"), harness.waits("second")] == [True, True]
    (catch_up,), (timer,) = harness.catch_ups, harness.timers
    assert not harness.released

    catch_up.end() if ending == "caught up" else timer()

    assert harness.released == ["first", "second"]
    assert not harness.waits()


def test_a_read_waits_again_once_the_subscription_has_lapsed():
    harness = Harness()
    harness.waits()
    harness.catch_ups.pop().end()

    harness.subscription.tick()
    assert (harness.shared.subscribed, harness.waits()) == (1, False)

    harness.subscription.tick()
    assert (harness.shared.subscribed, harness.waits()) == (0, True)


def test_nothing_waits_for_a_member_that_cannot_catch_up():
    harness = Harness()
    harness.can_catch_up = False

    assert not harness.waits()


def test_a_learner_is_always_subscribed():
    harness = Harness()
    harness.status.is_ordinary_learner = True

    harness.subscription.tick()
    harness.subscription.tick()

    assert harness.shared.subscribed == 1
