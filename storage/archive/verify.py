"""Checks an archive: loads each snapshot, and replays the segments from there to the next one."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from trouped.storage.archive.bucket import Bucket
from trouped.storage.archive.catalog import Chain
from trouped.storage.archive.errors import DamagedError
from trouped.storage.archive.rebuild import Meter, Rebuild, Target, scratch_database
from trouped.storage.archive.snapshots import has_expired


def problems_of(
    bucket: Bucket,
    chain: Chain,
    scratch: Path,
    report: Callable[[str], None],
    meter: Meter | None = None,
    overall: Meter | None = None,
) -> list[str]:
    """Return a description of each damaged part of a chain, oldest first. Raises ArchiveError.

    `meter` gets the progress within one snapshot's part, and `overall` that of the chain.
    """
    problems: list[str] = []
    last = chain.last_sequence
    for done, snapshot in enumerate(reversed(chain.snapshots)):
        if overall:
            overall(f"chain {chain.number}", done, len(chain.snapshots), "snapshots")
        part = replace(chain, snapshots=[snapshot], last_sequence=last)
        rebuild = Rebuild(bucket, part, Target(), report, meter)
        try:
            with scratch_database(rebuild, scratch):
                pass
        except DamagedError as error:
            if has_expired(bucket, snapshot):
                report(f"{snapshot.name} has expired meanwhile")
                break
            problem = str(error) if rebuild.sequence else rebuild.snapshot_damage or str(error)
            if problem not in problems:
                problems.insert(0, problem)
        if rebuild.sequence:  # the parts overlap, so that the link between them is checked
            last = min(last, snapshot.sequence + 1)
    return problems
