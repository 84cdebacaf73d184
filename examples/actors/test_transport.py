"""The transport carries messages to the other members. In virtual time, none of them answers."""

from trouped.actors.messages import PeerLinks, PeerMessages

CLUSTER = "--initial-cluster=isolated=http://127.0.0.1:0,other=http://127.0.0.2:2380"


def test_a_message_that_cannot_be_delivered_is_reported(isolated_actor):
    transport = isolated_actor("transport", flags=[CLUSTER], virtual_time=True)
    (peer,) = [int(peer["id"], 16) for peer in transport.state()["peers"]]

    transport.send("raft-node", PeerMessages(to=[peer], lanes=[0], payloads=[b"heartbeat"]))
    transport.expect(PeerLinks, to="raft-node", unreachable=[peer], timeout=2)
