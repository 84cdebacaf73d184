"""What each actor receives, sends, reads and writes.

The runtime derives from this which streams exist, the test kit which stubs it needs, and a
recording which files it starts with. The simulation of whole members fails if an actor uses a
message, slot or file that its contract lacks. The contracts are in one module because an actor
needs its neighbours' contracts, but may not import their code.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from trouped.actors import messages as m

Routes = Mapping[str, tuple[type, ...]]


@dataclass(frozen=True)
class Contract:
    """An actor's dealings with the rest of its member. Actors are named by their kind.

    An actor writes the slots that its state class in `actors/shared/` declares. Any actor may read
    any `ProcessState`. Lists of names are separated by spaces.
    """

    sends: Routes = field(default_factory=dict)
    receives: Routes = field(default_factory=dict)
    reads_slots: Mapping[str, str] = field(default_factory=dict)
    reads_files: str = ""
    """Patterns of names in the directory `member`."""
    writes_files: str = ""
    """The same for the files that it also changes. Any actor may record a quarantine."""
    run_files: str = ""
    """The files in the run directory that it leaves to its next incarnation."""

    @property
    def neighbours(self) -> tuple[str, ...]:
        """The actors with which it exchanges messages."""
        return tuple({**self.sends, **self.receives})


# fmt: off
_DECLARED: Final = {
    "gateway": Contract(
        sends={
            "raft-node": (m.Propose, m.ProposeChange, m.ReadIndex, m.TransferLeader),
            "lessor": (m.LeaseAsk,),
        },
        reads_slots={
            "raft-node": "member_id cluster_id term leader is_leader committed_index sole_voter "
                         "no_space sync_since_ns early_index lease_deadline_ns",
            "applier": "applied_index revision work_ns auth generation pruned_to no_space v2_index "
                       "long_reads_rest_until_ns",
            "gateway": "ready turns connections traffic_bytes kept_bytes list_queued_ns",
            "transport": "standing lowest_version network_ns trust peers",
            "compactor": "defrag_inflight defrag_result",
        },
        reads_files="db dispute invitation*",
        writes_files="*token-ages* injected-alarm*",
    ),
    "raft-node": Contract(
        sends={
            "gateway": (m.ReadStates, m.LeaderIs),
            "applier": (m.Apply, m.InstallSnapshot),
            "lessor": (m.Grant,),
            "compactor": (m.Grant,),
            "snapshotter": (m.SendSnapshot,),
            "transport": (m.PeerMessages, m.PeersChanged),
        },
        reads_slots={
            "applier": "applied_index requests no_space space_requests",
            "gateway": "subscribed wait_ns",
            "transport": "standing trust peers",
        },
        reads_files="db dispute",
        writes_files="wal origin* invitation* rolled-back* last-start*",
    ),
    "applier": Contract(
        sends={
            "gateway": (m.Applied,),
            "raft-node": (m.AppliedTo,),
            "lessor": (m.LeaseFacts,),
            "compactor": (m.CompactionScheduled, m.Pruned, m.Vacuumed),
            "snapshotter": (m.Committed,),
        },
        reads_slots={
            "raft-node": "no_space retains_until_ns",
            "gateway": "subscribed unread_revision response_revision",
        },
        writes_files="db ballast unconfirmed-* replaced-*",
    ),
    "lessor": Contract(
        sends={
            "gateway": (m.LeaseTold,), "raft-node": (m.Propose,), "transport": (m.PeerMessages,),
        },
        reads_slots={
            "raft-node": "member_id leader",
            "applier": "applied_index generation lease_index v2_expiry",
            "transport": "active_peers",
        },
        reads_files="db",
        run_files="leases",
    ),
    "compactor": Contract(
        sends={
            "raft-node": (m.Propose,),
            "applier": (m.Prune, m.Vacuum),
            "transport": (m.PeerMessages,),
        },
        reads_slots={
            "raft-node": "member_id is_leader",
            "applier": "applied_index revision generation pruned_to no_space",
            "gateway": "unread_revision defrag_awaited",
            "archiver": "archived_revision",
        },
        reads_files="db",
    ),
    "snapshotter": Contract(
        sends={
            "raft-node": (m.Durable, m.RetireSegment, m.SnapshotStatus, m.SnapshotReceived),
            "applier": (m.Checkpointed,),
            "transport": (m.PeerMessages,),
        },
        reads_slots={
            "raft-node": "member_id wal_bytes",
            "applier": "applied_index generation room_bytes long_reads_rest_until_ns",
            "transport": "trust peers",
        },
        reads_files="wal dispute",
        writes_files="db scrub replaced-*",
    ),
    "transport": Contract(
        sends={
            "raft-node": (m.PeerReceived, m.PeerLinks, m.PeerPlaces, m.Propose, m.ProposeChange),
            "snapshotter": (m.PeerReceived,),
            "lessor": (m.PeerReceived,),
            "compactor": (m.PeerReceived,),
        },
        reads_slots={
            "raft-node": "member_id cluster_id term leader committed_index sole_voter is_first "
                         "heard sync_ns",
            "applier": "applied_index generation auth samples",
        },
        reads_files="db origin invitation*",
        writes_files="dispute* baseline* unconfirmed-* peer-tls* cluster-token* "
                     "replaced-* rolled-back*",
    ),
    "archiver": Contract(
        reads_slots={
            "raft-node": "member_id cluster_id term leader led_term committed_index early_index",
            "applier": "applied_index revision",
            "gateway": "ready",
            "transport": "trust archivable_index confirmed_index peer_outvoted_index",
        },
        reads_files="db dispute",
        writes_files="*backup-state",
    ),
    "mirror": Contract(
        sends={"raft-node": (m.Propose,)},
        reads_slots={
            "raft-node": "term leader led_term",
            "applier": "generation",
        },
        reads_files="db",
        writes_files="source-snapshot*",
    ),
}
# fmt: on


def _sent_to(receiver: str) -> Routes:
    return {name: one.sends[receiver] for name, one in _DECLARED.items() if receiver in one.sends}


CONTRACTS: Final = {name: replace(one, receives=_sent_to(name)) for name, one in _DECLARED.items()}
"""The contract of each kind of actor. What it receives follows from what the others send."""
