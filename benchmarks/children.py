"""Makes the kernel kill a benchmark's child processes when the benchmark ends, even by SIGKILL."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Final

_RUN_IF_PARENT_LIVES: Final = '[ "$PPID" = "$0" ] && exec "$@"'
"""Checks that the parent is alive: one that exits before `setpriv` runs triggers no signal."""


def tied_to_parent(command: Sequence[str | Path]) -> list[str]:
    """Return a command line that runs `command`, under the same pid, until this process ends.

    It uses util-linux's `setpriv`, because `preexec_fn` is unsafe in a process with threads.
    Linux sends the signal when the starting thread ends, so that thread must outlive the child.
    """
    guard = ["sh", "-c", _RUN_IF_PARENT_LIVES, str(os.getpid())]
    return ["setpriv", "--pdeathsig", "KILL", *guard, *map(str, command)]
