"""Keeps an undecided difference between members' data across restarts.

A member that forgot it could send snapshots of wrong data, until no right copy is left.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Final

from trouped.storage.fs.factory import default_files
from trouped.storage.fs.files import write_durably

NAME: Final = "member/dispute"


def save(data_dir: Path, opponents: Mapping[int, int]) -> None:
    """Record the index at which each peer began to differ. Raises OSError."""
    if opponents:
        text = "".join(f"{peer:x} {index}\n" for peer, index in opponents.items())
        write_durably(data_dir / NAME, text.encode(), default_files())
    else:  # a file that returns after a power loss is decided again
        (data_dir / NAME).unlink(missing_ok=True)


def load(data_dir: Path) -> dict[int, int]:
    """Return what was last saved. Raises ValueError if the file is damaged."""
    path = data_dir / NAME
    try:
        rows = [line.split() for line in path.read_text().splitlines()]
        return {int(peer, 16): int(index) for peer, index in rows}
    except FileNotFoundError:
        return {}
    except ValueError as error:
        raise ValueError(f"{path} is damaged; delete it if this member's data is right") from error
