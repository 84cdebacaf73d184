"""Reports the peers that belong to another history, and stops this member if it is the odd one."""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from trouped.actors.peering.rolled_back import stop_as_rolled_back
from trouped.base.log_limit import LogLimit
from trouped.policy.origin.gate import REMEDY
from trouped.storage.fs.failures import LostDataError
from trouped.transport.local.log import Logger
from trouped.transport.peers.manager import PeerMember, Peers

LOG_SECONDS: Final = 30.0


class Refusals:
    """Acts on the verdicts of policy/origin/gate.py."""

    def __init__(self, log: Logger, data_dir: Path) -> None:
        self._data_dir = data_dir
        self._log = log
        self._limit = LogLimit(LOG_SECONDS)

    def tick(self, peers: Peers, members: Sequence[PeerMember], now: float) -> None:
        """Log the refused peers. Raises LostDataError if this member must stop."""
        gate = peers.origins.gate
        if gate.ran_with and peers.origins.own.nonce in gate.ran_with:
            stop_as_rolled_back(self._data_dir)
        if peers.successor_cluster:
            raise LostDataError(
                "this read replica belongs to an earlier cluster: it and the members at its "
                f"voters' addresses have different histories, because {peers.successor_cluster}. "
                "It may have writes that they lack, which `troupectl snapshot salvage` saves. "
                "To join them, move its data directory away; in Kubernetes, delete the pod's "
                "PersistentVolumeClaim and then the pod"
            )
        refused = [link for link in peers.links.values() if link.is_refused]
        if not refused:
            return
        own = peers.origins.own
        for link in refused:
            link.refusal = refusal = gate.refusal(link.member.id, now)
            if refusal is not None and self._limit.allows(now, link.member.id):
                self._log.warning(
                    "refused a peer whose history is not this member's",
                    **{"remote-peer-id": f"{link.member.id:x}"},
                    reason=refusal.reason,
                    origin=str(own),
                    peer_origin=str(refusal.origin),
                    advice=REMEDY,
                )
        voters = {one.id: one.name or f"{one.id:x}" for one in members if not one.is_learner}
        if refusals := gate.must_yield_to(own, voters, now):
            names = ", ".join(sorted(voters[member] for member in refusals))
            reason = next(iter(refusals.values())).reason
            raise LostDataError(
                f"this member and its peers ({names}) have different histories, because {reason}. "
                + REMEDY
            )
