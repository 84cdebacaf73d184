"""The snapshotter sends the database to a peer, and tells the raft node the result."""

from trouped.actors.messages import SnapshotStatus


def test_a_peer_receives_the_keys(isolated_actor):
    snapshotter = isolated_actor("snapshotter", peers=1, virtual_time=True)
    snapshotter.store.put("colour", "blue")

    assert snapshotter.peers[0].receive_snapshot() == {b"colour": b"blue"}
    snapshotter.expect(SnapshotStatus, to="raft-node", ok=True)
