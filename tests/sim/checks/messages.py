"""What must be true at the moment when one actor sends a message to another."""

from collections import defaultdict, deque
from typing import TYPE_CHECKING

from trouped.actors import messages
from trouped.actors.peering.codec import decode_peer
from trouped.actors.shared.peer_status import PeerStatus
from trouped.environment import env
from trouped.kv.cluster import decode_member_change
from trouped.policy.egress import Trust
from trouped.raft.conf_change import decode

if TYPE_CHECKING:
    from tests.sim.cluster import Cluster
    from tests.sim.member import Member

ELECTION_SECONDS = 1.0


class MessageCheck:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._read_ids: dict[tuple, int] = {}
        self._reads: dict[tuple, deque[tuple[int, int]]] = defaultdict(deque)

    def sent(self, member: Member, sender: str, receiver: str, message: object) -> None:
        match message:
            case messages.ReadIndex():
                self._asks((member.run_dir, sender), message.id)
            case messages.ReadStates():
                self._confirms((member.run_dir, receiver), message)
            case messages.SendSnapshot():
                assert member.transport.trust <= Trust.UNCONTESTED, "a snapshot of contested data"
            case messages.SnapshotReceived():
                self._cluster.copies.received(member, decode_peer(message.payload).from_)
            case messages.InstallSnapshot():
                member.world.note("snapshot recorded", member)
            case messages.ProposeChange() if sender == "transport":
                self._proposes_for_joiner(member, message)

    def sending_to_applier(self, member: Member, message: object) -> None:
        """Take entries before they reach the edge, which may drop them and deliver later ones."""
        if isinstance(message, messages.Apply):
            last = message.first_index + len(message.terms) - 1
            assert last <= member.node.durable_index, f"entry {last} is applied before its sync"
            self._cluster.history.committed(message)

    def _asks(self, gateway: tuple, read_id: int) -> None:
        # Otherwise the answer to a gateway's predecessor could confirm a later read.
        assert read_id > self._read_ids.get(gateway, 0), "read IDs do not ascend"
        self._read_ids[gateway] = read_id
        self._reads[gateway].append((read_id, self._cluster.copies.applied_index))

    def _confirms(self, gateway: tuple, message: messages.ReadStates) -> None:
        reads = self._reads[gateway]
        while reads and reads[0][0] <= message.id:
            _, applied = reads.popleft()
            assert message.index >= applied, f"stale read index {message.index}, below {applied}"

    def _proposes_for_joiner(self, member: Member, message: messages.ProposeChange) -> None:
        change = decode_member_change(decode(message.kind, message.data).context)
        heard = PeerStatus(member.shm).answered_after(env.monotonic() - ELECTION_SECONDS)
        is_alive = change.member.id in (*heard, member.id)
        assert not (change.kind == "remove" and is_alive), "it replaces a member that it hears"
        is_own = change.member.peer_urls[0].startswith(f"http://127.0.{self._cluster.subnet}.")
        assert is_own, "it acts for a joiner of another cluster"
