"""The snapshotter checkpoints the database, so that the Raft log can be shortened."""

from trouped.actors.messages import Durable


def test_a_write_becomes_durable_within_seconds(isolated_actor):
    snapshotter = isolated_actor("snapshotter", virtual_time=True)
    snapshotter.expect_no(Durable, within=60)

    snapshotter.store.put("colour", "blue")
    snapshotter.expect(Durable, to="raft-node", applied_index=1, timeout=5)
