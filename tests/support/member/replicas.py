"""Adds read replicas to a test cluster, and reads which of them a member has recorded."""

from __future__ import annotations

from contextlib import closing

from trouped.pytest_trouped.cluster import Cluster, ClusterMember
from trouped.storage.read.reader import Reader

FLAG = "--read-replica"


def add_replica(cluster: Cluster, name: str, through: ClusterMember) -> ClusterMember:
    """Add a learner that has the flag, without starting it."""
    replica = cluster.add(name, through, learner=True)
    replica.flags.append(FLAG)
    return replica


def recorded_replicas(member: ClusterMember) -> list[str]:
    """Return the names of the replicas in a member's database."""
    with closing(Reader(member.data_dir / "member" / "db")) as reader, reader.view() as view:
        return [one.name for one in view.members() if one.is_replica]
