"""Starts the helper programs that do long or CPU-heavy work for an actor, as child processes."""

from __future__ import annotations

import sys
from subprocess import DEVNULL, PIPE, Popen
from typing import IO


def start_helper(
    module: str,
    *arguments: object,
    stdin: int | IO[bytes] = DEVNULL,
    stdout: int | IO[bytes] = PIPE,
    stderr: int | None = None,
) -> Popen[bytes]:
    """Run a module of trouped as a child process. Raises OSError.

    The child gets its own session, because Linux may divide CPU time by session (autogroup), and
    niceness then counts only within one. In the actors' session the child would use up their share,
    which doubles the latency of puts.
    """
    command = [sys.executable, "-P", "-m", module, *map(str, arguments)]
    return Popen(command, stdin=stdin, stdout=stdout, stderr=stderr, start_new_session=True)


def failure_reason(stderr: bytes) -> str:
    """Return why a helper has failed: the last line that it wrote, which ends any traceback."""
    return stderr.decode(errors="replace").strip().rpartition("\n")[2] or "its process was killed"
