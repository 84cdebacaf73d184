"""The leader's lessor tells the v2 API's store what time it is, and only when a node is due."""

from __future__ import annotations

import time

from tests.support.actors.lessor_actor import Bench, bench
from trouped.actors.shared.applier_state import ApplierState
from trouped.actors.shared.transport_state import TransportState
from trouped.kv.batch import Op
from trouped.kv.v2.request import Verb, decode_request

__all__ = ["bench"]


def synced(bench: Bench) -> list[int]:
    """Return the times that were proposed."""
    found = []
    for op, data in bench.proposed():
        assert op == Op.V2
        request = decode_request(data)
        assert request.verb is Verb.SYNC
        found.append(request.now)
    return found


def test_a_node_that_is_due_makes_it_tell_the_time(bench: Bench) -> None:
    due = time.time_ns()
    bench._word("applier", ApplierState.v2_expiry, due)
    bench.flush()
    assert synced(bench) == []  # it does not lead

    bench.lead()
    (told,) = synced(bench)
    assert due <= told <= time.time_ns()
    bench.flush(at=0.4)
    assert synced(bench) == []  # that is on its way
    bench.flush(at=0.6)
    assert len(synced(bench)) == 1  # or lost

    bench._word("applier", ApplierState.v2_expiry, time.time_ns() + 3600 * 10**9)
    bench.flush(at=2)
    assert synced(bench) == []


def test_nothing_expires_while_a_member_could_not_carry_it_out(bench: Bench) -> None:
    bench._word("applier", ApplierState.v2_expiry, 1)
    bench._word("transport", TransportState.lowest_release, 2)
    bench.lead()
    assert synced(bench) == []

    bench._word("transport", TransportState.lowest_release, 3)
    bench.flush()
    assert len(synced(bench)) == 1
