"""The raft node stores proposals in the Raft log, and passes committed ones to the applier."""

from trouped.actors.messages import Apply


def test_a_single_member_commits_again_after_a_crash(isolated_actor):
    node = isolated_actor("raft-node", virtual_time=True)
    node.lead()
    term = node.state()["term"]

    node.kill()
    node.start()
    node.store.put("colour", "blue")

    node.expect(Apply, terms=[term + 1], datas=lambda datas: b"blue" in datas[0])
    assert node.store.get("colour") == b"blue"
