"""Writes wait for the watches that were requested before them."""

from trouped.actors.gateway.kv.catch_up import CatchUps


def test_write_follows_earlier_watches_but_does_not_wait_for_later_ones():
    order = []
    catch_ups = CatchUps(lambda seconds, step: None if seconds else step())

    def write(name):
        if catch_ups.held is None:
            order.append(name)
        else:
            catch_ups.held.append(lambda: write(name))

    first = catch_ups.begin(lambda: order.append("watch 1"), 1)
    write("put 1")
    second = catch_ups.begin(lambda: order.append("watch 2"), 1)
    write("put 2")
    first.end()
    assert order == ["watch 1", "put 1"]

    second.end()
    write("put 3")
    assert order[2:] == ["watch 2", "put 2", "put 3"]
