"""What a member may use of its machine: the least of what there is and what its cgroups allow.

A container sees the cores and the memory of the whole host. Its limits are in its cgroup and in
those above it, as far as they are mounted; each counts for all below. Both versions are read, also
side by side: version 1 has a hierarchy for each controller, version 2 one for all.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import Final

SLASH: Final = Path("/")
GATEWAYS_MAX: Final = 8
"""So many by default: more find raft node and applier, one process each, busy already."""
GATEWAY_MEMORY_BYTES: Final = 128 << 20
"""Memory for each gateway, with its share of the others: a small container gets fewer."""


def usable_cores(root: Path = SLASH) -> int:
    """Return how many whole cores this process and its children may keep busy, at least 1."""
    cores = float(len(os.sched_getaffinity(0)))
    for folder in _cgroups(root, "cpu"):
        quota, period = _cpu_limit(folder)
        if quota > 0 and period > 0:
            cores = min(cores, quota / period)
    return max(1, int(cores))


def usable_memory_bytes(root: Path = SLASH) -> int:
    """Return how much memory this process and its children may take; 0 if nobody says."""
    limits = [
        int(word)
        for folder in _cgroups(root, "memory")
        for name in ("memory.max", "memory.limit_in_bytes")
        if (word := _text(folder / name).strip()).isdigit()
    ]
    for line in _text(root / "proc/meminfo").splitlines():
        if line.startswith("MemTotal:"):
            limits.append(int(line.split()[1]) * 1024)
    return min(limits, default=0)


def default_gateways(cores: int, memory_bytes: int) -> int:
    """Return how many gateways suit a member that may use so much; `memory_bytes` 0: not known."""
    room = memory_bytes // GATEWAY_MEMORY_BYTES if memory_bytes else GATEWAYS_MAX
    return max(1, min(cores - 1, room, GATEWAYS_MAX))


def _cpu_limit(folder: Path) -> tuple[int, int]:
    """Return (quota, period) in microseconds of each; a quota <= 0 is none."""
    words = _text(folder / "cpu.max").split()  # "max 100000" where there is no limit
    if not words:
        words = [_text(folder / f"cpu.cfs_{what}_us").strip() for what in ("quota", "period")]
    try:
        quota, period = map(int, words)
    except ValueError:
        return 0, 0
    return quota, period


def _cgroups(root: Path, controller: str) -> Iterator[Path]:
    """Yield the folders of this process's cgroups with a controller, and of all above them."""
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
        top, folder = PurePosixPath(_unescaped(fields[3])), root / _unescaped(fields[4]).lstrip("/")
        yield folder
        # Without a cgroup namespace the path is the host's, and the mount may show a part of it.
        if path is not None and path.is_relative_to(top) and ".." not in path.parts:
            for name in path.relative_to(top).parts:
                folder /= name
                yield folder


def _paths(root: Path) -> Iterator[tuple[str, PurePosixPath]]:
    """Yield (controller, path) of this process in each hierarchy; "" is version 2's."""
    for line in _text(root / "proc/self/cgroup").splitlines():
        _, controllers, path = line.split(":", 2)
        for controller in controllers.split(","):
            yield controller, PurePosixPath(path)


def _unescaped(path: str) -> str:
    r"""Return a path of mountinfo, where a space is \040."""
    return re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), path)


def _text(path: Path) -> str:
    """Return what a file says, nothing if it can't be read: then it limits nobody."""
    try:
        return path.read_text(errors="surrogateescape")
    except OSError:
        return ""
