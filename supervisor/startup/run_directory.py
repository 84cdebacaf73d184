"""Creates the member's run directory, which holds its sockets and shared memory.

The directory is private and unique, has a short path, and is removed when the member exits.
`transport.local.run_directory` describes its contents and how other processes find it.
"""

import fcntl
import json
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from trouped.base.image import AS_ETCD, IN_CONTAINER
from trouped.base.start_error import StartError
from trouped.storage.fs.failures import raise_if_io_error
from trouped.storage.fs.inodes import START_INODES, lacks_inodes
from trouped.supervisor.config.config import Config
from trouped.transport.local.address import PATH_BYTES_MAX
from trouped.transport.local.run_directory import (
    POINTER,
    ROOT_FILE,
    SYSTEM_BASE,
    RunDirectoryError,
    bases,
    check_private,
    clean,
    find_run_directory,
    remove,
)

__all__ = ["find_run_directory", "remove_run_directory", "run_directory"]

FILE_BYTES_MAX: Final = 32
"""The bytes of a socket path that are reserved for what follows the run directory's path.

That part consists of "/", the longest actor name and an incarnation number.
"""

_held: dict[Path, int] = {}
"""Maps each run directory that this process created to the descriptor of its lock.

The lock shows other processes that the directory's supervisor is alive.
"""


def run_directory(config: Config, environ: Mapping[str, str]) -> Path:
    """Create and lock the run directory, and record its path in the data directory.

    `<data-dir>/member` must already exist. The lock is held until this process exits or calls
    `remove_run_directory`. Directories left by dead members are removed. Raises StartError with the
    reason why each candidate location failed.
    """
    reasons: list[str] = []
    # ETCD_RUN_DIR is already in `config`, or was ignored because of a configuration file.
    environ = {key: text for key, text in environ.items() if key != "ETCD_RUN_DIR"}
    for base in bases(environ, config.run_dir):
        try:
            directory = _make(base, config)
        except OSError as error:
            reasons.append(f"{error.filename or base}: {error.strerror}")
            continue
        except RunDirectoryError as error:
            reasons.append(str(error))
            continue
        _write_pointer(directory, config)
        return directory
    raise _no_run_directory(reasons, config.run_dir, environ)


@contextmanager
def temporary_socket_directory(run_dir: str, environ: Mapping[str, str]) -> Iterator[Path]:
    """Yield a private temporary directory for sockets, and remove it afterwards.

    A starting member uses it to contact its peers before it has a run directory. It is created in
    the same base directory as run directories are. Raises StartError.
    """
    reasons = []
    for base in bases(environ, run_dir):
        directory = base / f"start-{os.urandom(3).hex()}"
        try:
            base.mkdir(mode=0o700, parents=bool(run_dir), exist_ok=True)
            check_private(base)
            directory.mkdir(mode=0o700)
        except (OSError, RunDirectoryError) as error:
            reasons.append(str(error))
            continue
        try:
            yield directory
        finally:
            remove(directory)
        return
    raise _no_run_directory(reasons, run_dir, environ)


def _no_run_directory(reasons: list[str], run_dir: str, environ: Mapping[str, str]) -> StartError:
    advice = "set --run-dir to a short path that only the member's user can write to"
    if environ.get(IN_CONTAINER) and not run_dir:
        advice = (
            f"with a read-only root file system, mount a tmpfs at {SYSTEM_BASE}; "
            f"or use {AS_ETCD}, which falls back to /dev/shm"
        )
    text = f"cannot make a run directory (--run-dir): {'; '.join(reasons)}"
    return StartError(text, advice=advice)


def _make(base: Path, config: Config) -> Path:
    label = re.sub(r"[^A-Za-z0-9_-]", "", config.name)[:12] or "member"
    directory = base / f"{label}-{os.urandom(3).hex()}"
    length = len(os.fsencode(directory))
    if length + FILE_BYTES_MAX >= PATH_BYTES_MAX:
        limit = PATH_BYTES_MAX - FILE_BYTES_MAX - 1
        raise RunDirectoryError(
            f"{directory} is too long for socket paths: {length} > {limit} bytes"
        )
    base.mkdir(mode=0o700, parents=bool(config.run_dir), exist_ok=True)
    check_private(base)
    clean(base)
    if lacks_inodes(base, START_INODES):
        raise RunDirectoryError(f"the volume of {base} is out of inodes")
    directory.mkdir(mode=0o700)
    directory.chmod(0o700)  # regardless of the umask
    data_dir = str(Path(config.data_dir).absolute())
    root = {"pid": os.getpid(), "name": config.name, "data_dir": data_dir}
    descriptor = os.open(
        directory / ".root", os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600
    )
    fcntl.flock(descriptor, fcntl.LOCK_EX)
    os.write(descriptor, json.dumps(root).encode())
    # Other processes recognise a member by this file name, so rename only after locking.
    os.rename(directory / ".root", directory / ROOT_FILE)
    _held[directory] = descriptor
    return directory


def _write_pointer(directory: Path, config: Config) -> None:
    pointer = Path(config.data_dir) / POINTER
    partial = pointer.with_suffix(".new")
    try:
        partial.write_text(f"{directory}\n")
        partial.replace(pointer)
    except OSError as error:  # it is only a hint: the run directory records its data directory
        raise_if_io_error(error)
        with suppress(OSError):
            partial.unlink()


def remove_run_directory(directory: Path) -> None:
    """Remove a run directory and release its lock. Call it in the process that created it."""
    remove(directory)
    descriptor = _held.pop(directory, None)
    if descriptor is not None:
        os.close(descriptor)
