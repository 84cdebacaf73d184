"""Rules that hold only if an actor connects its parts correctly, tested in virtual time."""

from __future__ import annotations

from tests.support.isolate.isolated import OPEN, SESSION, batch, entries
from trouped.actors.applier.prune_hold import DELIVERY_SECONDS
from trouped.actors.messages import Applied, Prune, Pruned
from trouped.actors.metrics.layout import ArchiverMetric


def test_a_later_entry_does_not_end_a_deferred_responses_hold_on_pruning(isolated_actor):
    applier = isolated_actor("applier", have={"gateway-0": SESSION}, virtual_time=True)
    large = batch(1, {"put": {"key": "a", "value": "x" * 200_000}})
    deferred = batch(2, {"put": {"key": "a", "prev_kv": True}})
    later = batch(3, {"compact": {"revision": 3}})
    applier.send("raft-node", entries(1, OPEN, large, deferred, later))
    applier.expect(Applied, index=4)

    applier.send("compactor", Prune(rows=100, revision=3))
    assert applier.expect(Pruned).keys == 0

    applier.advance(2 * DELIVERY_SECONDS)
    applier.send("compactor", Prune(rows=100, revision=3))
    assert applier.expect(Pruned).keys == 1


def test_a_backup_is_not_current_until_it_has_a_snapshot(isolated_actor, tmp_path):
    obstacle = tmp_path / "backup/snapshots"
    obstacle.parent.mkdir()
    obstacle.symlink_to("nowhere")
    flags = [f"--backup-url={obstacle.parent.as_uri()}"]
    archiver = isolated_actor("archiver", flags=flags, virtual_time=True)
    archiver.lead()
    archiver.store.put("colour", "blue")
    complete_ms = archiver.metric(ArchiverMetric.COMPLETE_MS)

    archiver.advance(10)
    assert archiver.state()["archived_revision"] == 2
    assert archiver.metric(ArchiverMetric.REVISION) == 0
    assert archiver.metric(ArchiverMetric.COMPLETE_MS) < complete_ms + 1000

    obstacle.unlink()
    archiver.advance(30)
    assert archiver.metric(ArchiverMetric.REVISION) == 2
