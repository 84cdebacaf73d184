"""Writes enough to make a lagging member need a snapshot, and counts installed snapshots."""

from __future__ import annotations

from typing import Final

from benchmarks.load.generator import Options, load
from trouped.pytest_trouped.cluster import ClusterMember

VALUE_BYTES: Final = 1024
FILL_IN_FLIGHT: Final = 200


def fill(member: ClusterMember, count: int) -> None:
    """Put `count` distinct keys."""
    options = Options(
        op="put", in_flight=FILL_IN_FLIGHT, count=count, keys=count, value_bytes=VALUE_BYTES
    )
    load(member.endpoint, options)


def installed(member: ClusterMember) -> int:
    """Return how many snapshots of the leader a member has installed, by its log."""
    return member.log.count('"msg":"applied snapshot"')
