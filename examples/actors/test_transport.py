"""The transport carries messages to the other members. None of them answers."""

from trouped.actors.messages import PeerLinks, PeerMessages
from trouped.transport.peers.lanes import Lane


def test_a_message_that_cannot_be_delivered_is_reported(isolated_actor):
    transport = isolated_actor("transport", peers=2, virtual_time=True)
    m2, _ = transport.peers
    transport.wait_until(lambda: transport.state()["peers"], "has not read the member list")
    transport.expect_no(PeerLinks, within=2)

    transport.send("raft-node", PeerMessages(to=[m2.id], lanes=[Lane.CONTROL], payloads=[b"ping"]))
    transport.expect(PeerLinks, to="raft-node", unreachable=[m2.id])
