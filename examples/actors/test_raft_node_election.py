"""A raft node needs a quorum, both to lead and to commit."""


def test_a_lost_election_is_repeated_and_a_commit_needs_a_peer(isolated_actor):
    node = isolated_actor("raft-node", peers=2, virtual_time=True)
    m2, m3 = node.peers
    assert m2.vote(granted=False) == m3.vote(granted=False) == 2  # the term
    assert node.state()["role"] == "StateFollower"
    assert m2.vote() == 3
    assert node.state()["role"] == "StateLeader"
    node.store.put("colour", "blue")
    node.advance(0.5)
    assert node.store.get("colour") is None
    m3.acknowledge()
    assert node.store.get("colour") == b"blue"
