"""Checks an archive: verifies each snapshot's checksum, and replays each chain from its start."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

from trouped.base.records import replaced
from trouped.storage.archive.bucket import Bucket
from trouped.storage.archive.catalog import Chain
from trouped.storage.archive.errors import DamagedError
from trouped.storage.archive.rebuild import Rebuild, Target, scratch_database
from trouped.storage.archive.snapshots import downloaded


def problems_of(
    bucket: Bucket, chain: Chain, scratch: Path, report: Callable[[str], None]
) -> Iterator[str]:
    """Yield a description of each damaged part of a chain. Raises ArchiveError."""
    intact = []
    for snapshot in chain.snapshots:
        report(f"checking {snapshot.name}")
        try:
            with downloaded(bucket, snapshot, scratch):
                intact.append(snapshot)
        except DamagedError as error:
            yield str(error)
    while intact:
        first, *intact = intact
        rebuild = Rebuild(bucket, replaced(chain, snapshots=[first]), Target(), report)
        try:
            with scratch_database(rebuild, scratch):
                return
        except DamagedError as error:
            yield str(error)
        intact = [snapshot for snapshot in intact if snapshot.sequence >= rebuild.sequence]
