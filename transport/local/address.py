"""The ZeroMQ address of an actor's mailbox.

The address includes the receiver's incarnation, so a message sent to a dead process can never reach
its successor. The kernel limits a Unix socket path to 107 bytes, which is why the run directory
must be short.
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
