"""Determines the CPU cores and memory available to a member, taking cgroup limits into account.

A container sees the cores and memory of the whole host. Its real limits are set in its cgroup and
in that cgroup's ancestors (as far as they are mounted), and the lowest one applies. Both cgroup
versions are read, even when mounted together: v1 has one hierarchy per controller, and v2 has a
single hierarchy.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import Final

SLASH: Final = Path("/")
GATEWAYS_MAX: Final = 8
"""The upper limit for the default number of gateways.

More gateways would not help, because the raft node and the applier, which are one process each,
become the bottleneck.
"""
GATEWAY_MEMORY_BYTES: Final = 128 << 20
"""The memory that must be available per gateway when the default number of gateways is chosen.

It includes a share for the other actors. A container with little memory thus gets fewer gateways.
"""


def usable_cores(root: Path = SLASH) -> int:
    """Return the number of whole CPU cores available to this process tree, at least 1."""
    cores = float(len(os.sched_getaffinity(0)))
    for directory in _cgroups(root, "cpu"):
        quota, period = _cpu_limit(directory)
        if quota > 0 and period > 0:
            cores = min(cores, quota / period)
    return max(1, int(cores))


def usable_memory_bytes(root: Path = SLASH) -> int:
    """Return the memory available to this process tree, or 0 if it is unknown."""
    limits = [
        int(limit)
        for directory in _cgroups(root, "memory")
        for name in ("memory.max", "memory.limit_in_bytes")
        if (limit := _text(directory / name).strip()).isdigit()
    ]
    for line in _text(root / "proc/meminfo").splitlines():
        if line.startswith("MemTotal:"):
            limits.append(int(line.split()[1]) * 1024)
    return min(limits, default=0)


def default_gateways(cores: int, memory_bytes: int) -> int:
    """Return the default number of gateway actors for the available cores and memory.

    A `memory_bytes` of 0 means that the amount of memory is unknown.
    """
    by_memory = memory_bytes // GATEWAY_MEMORY_BYTES if memory_bytes else GATEWAYS_MAX
    return max(1, min(cores - 1, by_memory, GATEWAYS_MAX))


def _cpu_limit(directory: Path) -> tuple[int, int]:
    """Return a cgroup's CPU (quota, period) in microseconds. A quota <= 0 means no limit."""
    values = _text(directory / "cpu.max").split()  # "max 100000" where there is no limit
    if not values:
        values = [_text(directory / f"cpu.cfs_{what}_us").strip() for what in ("quota", "period")]
    try:
        quota, period = map(int, values)
    except ValueError:
        return 0, 0
    return quota, period


def _cgroups(root: Path, controller: str) -> Iterator[Path]:
    """Yield the directories of this process's cgroups for `controller`, and of their ancestors."""
    paths = dict(_paths(root))
    for line in _text(root / "proc/self/mountinfo").splitlines():
        mount, _, kind = line.partition(" - ")
        fields, (fstype, *_, options) = mount.split(), kind.split()
        if fstype == "cgroup2":
            path = paths.get("")
        elif fstype == "cgroup" and controller in options.split(","):
            path = paths.get(controller)
        else:
            continue
        top, directory = (
            PurePosixPath(_unescaped(fields[3])),
            root / _unescaped(fields[4]).lstrip("/"),
        )
        yield directory
        # Without a cgroup namespace the path is the host's, and the mount may expose only a
        # subtree.
        if path is not None and path.is_relative_to(top) and ".." not in path.parts:
            for name in path.relative_to(top).parts:
                directory /= name
                yield directory


def _paths(root: Path) -> Iterator[tuple[str, PurePosixPath]]:
    """Yield (controller, cgroup path) for each cgroup hierarchy that this process is in.

    The controller is "" for cgroup v2.
    """
    for line in _text(root / "proc/self/cgroup").splitlines():
        _, controllers, path = line.split(":", 2)
        for controller in controllers.split(","):
            yield controller, PurePosixPath(path)


def _unescaped(path: str) -> str:
    r"""Decode the octal escapes in a mountinfo path, such as \040 for a space."""
    return re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), path)


def _text(path: Path) -> str:
    """Return the contents of a /proc or cgroup file, or "" if the file is unreadable.

    Callers treat "" as meaning that no limit is set.
    """
    try:
        return path.read_text(errors="surrogateescape")
    except OSError:
        return ""
