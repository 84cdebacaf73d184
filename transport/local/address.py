"""Where an actor's mailbox listens.

The address carries the receiver's incarnation: what was sent to a dead process can never reach its
successor. Kernel limit for a unix socket path: 107 bytes; the run directory is kept short for it.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

PATH_BYTES_MAX: Final = 100


def mailbox_address(run_dir: Path, name: str, incarnation: int) -> str:
    """Return the ZeroMQ address of one incarnation of an actor."""
    path = f"{run_dir}/{name}.{incarnation}"
    assert len(os.fsencode(path)) < PATH_BYTES_MAX, f"run directory too long: {run_dir}"
    return f"ipc://{path}"
