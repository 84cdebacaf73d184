"""The compactor alone: one slice of pruning in flight, and none lost for ever."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Any

import pytest

from tests.support.actors.boards import context, make_shm
from trouped.actors.compactor.actor import Compactor
from trouped.actors.messages import CompactionScheduled, Grant, Prune, Pruned
from trouped.actors.metrics.histograms import compaction_pause, compaction_total
from trouped.actors.shared.applier_state import ApplierState
from trouped.actors.shared.gateway_state import GatewayStateWriter
from trouped.actors.shared.layout import CompactorMetric
from trouped.etcdpb.rpc_pb2 import CompactionRequest
from trouped.kv.batch import decode_batch
from trouped.transport.local.mailbox import Tick
from trouped.transport.local.streams import Welcome
from trouped.transport.shm.table import Cell

CONFIG = {
    "auto_compaction_seconds": 0.0,
    "auto_compaction_revisions": 0,
    "compaction_batch_limit": 1000,
    "compaction_sleep_interval_seconds": 0.01,
    "corrupt_check_time_seconds": 0.0,
    "feature_gates": {"CompactHashCheck": False},
}
FAR = 1e12  # a time by which every pause is over


class Desk:
    def __init__(self, folder: Path) -> None:
        make_shm(folder)
        self.actor = Compactor(context(folder, "compactor", CONFIG))
        self.sent: list[Any] = []
        self.actor.send = self._catch  # type: ignore[method-assign]

    def _catch(self, receiver: str, message: object, items: int = 1) -> bool:
        assert receiver == "applier"
        self.sent.append(message)
        return True

    def tick(self) -> None:
        self.actor.tick(Tick(FAR))


@pytest.fixture
def desk(tmp_path: Path) -> Desk:
    return Desk(tmp_path)


def test_one_slice_is_in_flight_at_a_time(desk: Desk) -> None:
    desk.actor.scheduled(CompactionScheduled(revision=9, pruned_to=0))

    desk.tick()
    desk.tick()
    first = list(desk.sent)
    desk.actor.pruned(Pruned(9, 1000, 10, finished=False))
    desk.tick()

    assert first == [Prune(1000, 9)]
    assert desk.sent == [Prune(1000, 9), Prune(1000, 9)]


def test_nothing_is_asked_for_when_the_job_is_done(desk: Desk) -> None:
    desk.actor.scheduled(CompactionScheduled(revision=9, pruned_to=0))
    desk.tick()

    desk.actor.pruned(Pruned(9, 10, 1, finished=True))
    desk.tick()

    assert desk.sent == [Prune(1000, 9)]


def test_a_slice_asked_of_a_dead_applier_is_asked_for_again(desk: Desk) -> None:
    desk.actor.scheduled(CompactionScheduled(revision=9, pruned_to=0))
    desk.tick()

    desk.actor.welcomed(Welcome("applier", 2, []))
    desk.tick()

    assert desk.sent == [Prune(1000, 9), Prune(1000, 9)]


def test_a_slice_lost_on_the_way_to_a_living_applier_is_asked_for_again(desk: Desk) -> None:
    desk.actor.scheduled(CompactionScheduled(revision=9, pruned_to=0))
    desk.tick()

    desk.actor.welcome("applier", 0)  # it opens its stream anew: it has seen a gap
    desk.tick()

    assert desk.sent == [Prune(1000, 9), Prune(1000, 9)]


def test_what_a_gateway_has_yet_to_read_for_its_watchers_is_not_pruned(
    desk: Desk,
) -> None:
    gateway = GatewayStateWriter(desk.actor.shm, "gateway-1")
    desk.actor.scheduled(CompactionScheduled(revision=9, pruned_to=0))

    gateway.unread_revision = 8
    desk.tick()
    before = list(desk.sent)
    gateway.unread_revision = 9
    desk.actor.tick(Tick(2 * FAR))

    assert before == []
    assert desk.sent == [Prune(1000, 9)]  # and no further


def test_its_summary_tells_mode_and_next_run_of_a_leader(tmp_path: Path) -> None:
    make_shm(tmp_path)
    config = CONFIG | {"auto_compaction_revisions": 1000}
    actor = Compactor(context(tmp_path, "compactor", config))
    before = actor.stats()
    far_ns = time.clock_gettime_ns(time.CLOCK_BOOTTIME) + 60 * 1_000_000_000
    actor.granted(Grant(term=1, first_index=1, deadline_ns=far_ns))
    actor.tick(Tick(time.monotonic()))

    after = actor.stats()

    assert (before["mode"], before["next_run_seconds"]) == ("revision", None)
    assert 290 < after["next_run_seconds"] <= 300


def test_revisions_are_noted_without_leadership_and_by_whoever_comes_after(tmp_path: Path) -> None:
    shm = make_shm(tmp_path)
    config = CONFIG | {"auto_compaction_seconds": 100.0}
    sent: list[tuple[str, Any]] = []

    def catch(receiver: str, message: object, items: int = 1) -> bool:
        sent.append((receiver, message))
        return True

    def compactor() -> Compactor:
        made = Compactor(context(tmp_path, "compactor", config))
        made.send = catch  # type: ignore[method-assign]
        return made

    actor = compactor()
    for second in range(0, 150, 10):
        shm.set("applier", ApplierState.revision.cell, 1 + second)
        if second == 90:
            actor = compactor()
        actor.tick(Tick(second))
    before = list(sent)
    far_ns = time.clock_gettime_ns(time.CLOCK_BOOTTIME) + 60 * 1_000_000_000
    actor.granted(Grant(term=1, first_index=1, deadline_ns=far_ns))
    actor.tick(Tick(150))

    assert before == []
    ((receiver, proposal),) = sent
    assert receiver == "raft-node"
    (request,) = decode_batch(proposal.batch).requests
    assert CompactionRequest.FromString(request).revision == 51  # of second 50


def test_its_summary_tells_that_nothing_is_compacted_by_itself(desk: Desk) -> None:
    assert desk.actor.stats()["mode"] == "off"


def test_slices_and_whole_jobs_are_timed(desk: Desk) -> None:
    desk.actor.scheduled(CompactionScheduled(revision=9, pruned_to=0))
    for finished in (False, True):
        desk.tick()
        desk.actor.pruned(Pruned(9, 10, 1, finished=finished))

    shm = desk.actor.shm
    assert compaction_pause(shm).read()[0][-1][1] == 2
    assert compaction_total(shm).read()[0][-1][1] == 1
    last = shm.get("compactor", Cell.METRICS + CompactorMetric.LAST_SECONDS)
    assert 0 <= time.time() - last < 10
