"""The names of the scenarios. This module imports none, since a worker first sets thresholds."""

from typing import NamedTuple


class Listing(NamedTuple):
    location: str
    """The module and the class."""
    seeds: int
    """Its weight among the fresh seeds of `make search`."""
    events: tuple[str, ...] = ()
    """Events that fresh seeds must reach, so that they cannot pass without testing anything."""
    allows_tiny: bool = True
    """Whether odd seeds have tiny thresholds, with which slow disks fall ever further behind."""


CI_SEEDS = range(3)
GENERAL_EVENTS = (
    *(
        "learner added",
        "backup restored",
        "snapshot received",
        "snapshot recorded",
        "database fell back",
    ),
    *("replica added", "replica added to one voter", "answered by a replica"),
    *("stopped by DivergedError", "stopped by WalCorruptError", "stopped by MemberRemovedError"),
    "refused with etcdserver: request timed out",
)
STORM_EVENTS = (
    *("Raft log torn", "database torn", "name lost", "frame lost", "stopped by WalSyncError"),
    *("log ahead of the database at start", "log resumed behind its beginning"),
    *(f"struck before a {step}" for step in ("send", "write", "sync")),
    *(f"struck in a turn of {name}" for name in ("raft-node", "applier", "gateway-0")),
)
RARE_STEPS = (
    *(f"struck before a {step}" for step in ("create", "rename", "deletion")),
    "struck in a turn of snapshotter",
)
MOVED = "LOG another member would serve clients better, transferring leadership"
LASTING_FAULTS = (
    *("catch_up_without_a_spare", "stop_beside_a_laggard", "longer_route", "thin_leader"),
    *("thin_everywhere", "leader_without_entries", "lost_quorum", "stop_behind_a_follower"),
    *("flood_without_progress", "flood_of_reads", "lessor_restart", "hung_leader"),
)
SCENARIOS = {
    "general": Listing("general:General", 64, GENERAL_EVENTS),
    "storm": Listing("consensus:Storm", 60, STORM_EVENTS),
    "debugging": Listing("debugging:Debugging", 4, ("stepped an actor",)),
    "elections": Listing("consensus:Elections", 4),
    "deposed-leader": Listing("consensus:DeposedLeader", 2),
    "early-commits": Listing("early_commits:EarlyCommits", 12, ("early commit",)),
    "follower-ahead": Listing(
        "early_commits:FollowerAhead", 2, ("early commit",), allows_tiny=False
    ),
    "learner-first": Listing("early_commits:LearnerFirst", 3, ("early commit",)),
    "lost-read-index": Listing("early_commits:LostReadIndex", 2, allows_tiny=False),
    "sole-voter-and-replica": Listing("replicas:SoleVoterAndReplica", 4, allows_tiny=False),
    "sole-voter-storm": Listing("replicas:SoleVoterStorm", 8),
    "useless-replicas": Listing("replicas:UselessReplicas", 3, allows_tiny=False),
    "small-replica": Listing("replicas:SmallReplica", 2, allows_tiny=False),
    "bulk-load": Listing("bulk_load:BulkLoad", 2, allows_tiny=False),
    "stale-tail": Listing("consensus:StaleTail", 4, ("append shortened",)),
    "lost-acknowledgements": Listing("consensus:LostAcknowledgements", 2),
    "echoes": Listing("consensus:Echoes", 2, ("late message delivered",)),
    "catch-up": Listing(
        "consensus:CatchUp", 12, ("entries read back", "retained segments found at start")
    ),
    "rare-steps": Listing("consensus:RareSteps", 6, RARE_STEPS),
    "learner-ahead": Listing("consensus:LearnerAhead", 2),
    "shrinking": Listing("consensus:Shrinking", 8),
    "leader-stalls": Listing("stalls:LeaderStalls", 6, allows_tiny=False),
    "slow-disks": Listing("stalls:SlowDisks", 6, allows_tiny=False),
    "stalled-actors": Listing("stalls:StalledActors", 3),
    "stall-during-removal": Listing("stalls:StallDuringRemoval", 3),
    "write-after-removal": Listing("stalls:WriteAfterRemoval", 2),
    "hung-follower": Listing("stalls:HungFollower", 3),
    "steady-leader": Listing("steady_leader:SteadyLeader", 6, allows_tiny=False),
    "failover": Listing("steady_leader:Failover", 6, allows_tiny=False),
    "chosen-leader": Listing("placement:ChosenLeader", 3, allows_tiny=False),
    "placement-off": Listing("placement:PlacementOff", 3),
    "thin-link": Listing("placement:ThinLink", 3, allows_tiny=False),
    "uneven-sites": Listing("placement:UnevenSites", 10, (MOVED,), allows_tiny=False),
    "even-sites": Listing("placement:EvenSites", 4, allows_tiny=False),
    "wrong-data": Listing(
        "wrong_data:WrongData", 12, ("read from a wrong copy", "member replaced itself")
    ),
    "wrong-backup": Listing("wrong_data:WrongBackup", 2),
    "encrypted-backup": Listing("wrong_data:EncryptedBackup", 4, ("backup restored",)),
    "wrong-snapshot": Listing(
        "wrong_data:WrongSnapshot", 6, ("right copy replaced by a wrong one",)
    ),
    "dispute": Listing("wrong_data:Dispute", 2),
    "stalemate": Listing("wrong_data:Stalemate", 2, ("dispute settled by the operator",)),
    "lost-user": Listing("wrong_data:LostUser", 3),
    "lone-founder": Listing("joins:LoneFounder", 3),
    "admission": Listing("joins:Admission", 3),
    "forced-elsewhere": Listing("mistakes:ForcedElsewhere", 3),
    "restored-alone": Listing("histories:RestoredAlone", 3),
    "forced-copy": Listing("histories:ForcedCopy", 3),
    "old-lessor": Listing("timers:OldLessor", 3),
    "long-leases": Listing("timers:LongLeases", 12, ("lease checkpointed",)),
    "restless-leader": Listing("timers:RestlessLeader", 2),
    "revoked-at-a-follower": Listing("timers:RevokedAtAFollower", 2),
    "fleet": Listing("fleet:Fleet", 4, allows_tiny=False),
    "joins": Listing("joins:Joins", 8, ("LOG promoted this member to a voter",)),
    "founding": Listing("joins:Founding", 6),
    "protected-founding": Listing("joins:ProtectedFounding", 6),
    "lost-majority": Listing("joins:LostMajority", 2),
    "wrong-addresses": Listing("mistakes:WrongAddresses", 4, ("stopped by StartError",)),
    "old-volumes": Listing("mistakes:OldVolumes", 8, ("stopped by LostDataError",)),
    "forced-recovery": Listing(
        "mistakes:ForcedRecovery",
        6,
        ("LOG forcing a new cluster of this member alone", "LOG --force-new-cluster has no effect"),
    ),
    "strangers": Listing("histories:Strangers", 6, ("stranger stopped", "empty member yielded")),
    "restored-apart": Listing("histories:RestoredApart", 4),
    "restored-with-snapshots": Listing(
        "histories:RestoredWithSnapshots", 4, ("snapshot recorded",)
    ),
    "late-compaction": Listing("timers:LateCompaction", 2),
    "stuck-transport": Listing("timers:StuckTransport", 2),
    "foreign-alarms": Listing("timers:ForeignAlarms", 2),
    "unused-token": Listing("timers:UnusedToken", 2),
    **{
        name.replace("_", "-"): Listing(f"availability:{name}", 3, allows_tiny=False)
        for name in LASTING_FAULTS
    },
}
