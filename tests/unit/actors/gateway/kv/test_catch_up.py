"""Writes wait for the watches that were requested before them."""

from trouped.actors.gateway.kv.catch_up import CatchUps
from trouped.kv.errors import TIMEOUT


def test_write_follows_earlier_watches_but_does_not_wait_for_later_ones():
    order = []
    catch_ups = CatchUps(lambda seconds, step: None if seconds else step())

    def write(name):
        if catch_ups.held is None:
            order.append(name)
        else:
            catch_ups.held.append(lambda: write(name))

    first = catch_ups.begin(lambda _: order.append("watch 1"))
    write("put 1")
    second = catch_ups.begin(lambda _: order.append("watch 2"))
    write("put 2")
    first.end()
    assert order == ["watch 1", "put 1"]

    second.end()
    write("put 3")
    assert order[2:] == ["watch 2", "put 2", "put 3"]


def test_a_write_waits_only_briefly_for_a_watch_that_fails_later():
    order, timers = [], []
    catch_ups = CatchUps(lambda seconds, step: timers.append(step) if seconds else step())
    waiter = catch_ups.begin(order.append)
    catch_ups.held.append(lambda: order.append("put"))

    timers.pop()()
    assert (order, catch_ups.held) == (["put"], None)

    waiter.fail(TIMEOUT)
    assert order == ["put", TIMEOUT]
