"""Starts the helper programs that do long or CPU-heavy work for an actor, as child processes."""

import errno
import signal
import sys
from subprocess import DEVNULL, PIPE, Popen
from typing import IO, Final, cast
from weakref import WeakKeyDictionary

from trouped.environment import env
from trouped.observe import units
from trouped.storage.fs.failures import IO_ERROR_EXIT_CODE
from trouped.transport.local.cgroup import Cgroup

_MAIN: Final = "trouped.actors.runtime.helper_main"
_CGROUP: Final = Cgroup()
_OOM_KILLS_AT_START: Final[WeakKeyDictionary[Popen[bytes], int]] = WeakKeyDictionary()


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
    if env.start_helper is not None:
        return cast("Popen[bytes]", env.start_helper(module, arguments, stdin))
    command = [sys.executable, "-P", "-m", _MAIN, module, *map(str, arguments)]
    kills = _CGROUP.oom_kills()
    process = Popen(command, stdin=stdin, stdout=stdout, stderr=stderr, start_new_session=True)
    _OOM_KILLS_AT_START[process] = kills
    return process


def failure_reason(process: Popen[bytes], stderr: bytes) -> str:
    """Return why a helper has failed: the last line that it wrote, which ends any traceback.

    Raises OSError if the helper has met a broken disk, which stops the member.
    """
    last_line = stderr.decode(errors="replace").strip().rpartition("\n")[2]
    if process.returncode == IO_ERROR_EXIT_CODE:
        raise OSError(errno.EIO, last_line)
    return (last_line or "its process was killed") + memory_note(process)


def memory_note(process: Popen[bytes]) -> str:
    """Return a note if the OOM killer may have ended a helper, or else "".

    The cgroup counts the victims but does not name them, so the note claims no more than that.
    """
    if process.returncode != -signal.SIGKILL:
        return ""
    usage = _CGROUP.read()
    if usage.oom_kills <= _OOM_KILLS_AT_START.get(process, usage.oom_kills):
        return ""
    limit = usage.oom_limit_bytes
    advice = f"; raise the memory limit of {units.size(limit)}" if limit else ""
    return f" (the kernel killed a process for lack of memory while it ran{advice})"
