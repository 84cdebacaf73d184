"""Records that a member's state is a copy of a peer's, until the other members have confirmed it.

The applier creates a marker before it installs a snapshot, and the transport removes it. The name
holds the snapshot's index, so that confirming one snapshot cannot remove the marker of the next.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from trouped.storage.fs.factory import default_files
from trouped.storage.fs.files import write_durably

PREFIX: Final = "unconfirmed-"


def mark_copied(data_dir: Path, index: int) -> None:
    """Durably record that the snapshot at `index` is being installed. Raises OSError."""
    write_durably(data_dir / "member" / f"{PREFIX}{index}", b"", default_files())


def copied_at(data_dir: Path) -> int:
    """Return the index of the latest unconfirmed snapshot, or 0."""
    return max(_markers(data_dir), default=0)


def confirm(data_dir: Path, index: int) -> None:
    """Remove the markers up to `index`. One that returns after a power loss is confirmed again."""
    for marked, path in _markers(data_dir).items():
        if marked <= index:
            path.unlink()


def _markers(data_dir: Path) -> dict[int, Path]:
    paths = {path.name.removeprefix(PREFIX): path for path in data_dir.glob(f"member/{PREFIX}*")}
    return {int(index): path for index, path in paths.items() if index.isdecimal()}
