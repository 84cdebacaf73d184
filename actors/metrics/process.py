"""What is told of a process (process_*, os_fd_*), of a member that is several.

Alerts are made for one process, and each means a limit that is near or a use that is high. So CPU
time and memory are those of all processes together, also of those that have ended: restarts take
nothing from a counter. Descriptors are those of the process that has fewest left, beside its own
limit, for a sum never tells that one of them has none. The start is root's, which is the member's.
"""

from __future__ import annotations

import os
import resource
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from trouped.base.records import frozen
from trouped.observe.member_view import process_stat
from trouped.transport.shm.table import Cell, SharedTable

_TICKS_PER_SECOND: Final = os.sysconf("SC_CLK_TCK")
_UNLIMITED: Final = float(1 << 64)


@frozen
class Descriptors:
    """Open descriptors of one process, and how many it may have."""

    used: int
    limit: int

    @property
    def share(self) -> float:
        """How much of the limit is used; a negative one is none."""
        return self.used / max(1, self.limit) if self.limit >= 0 else 0.0


def descriptors(pid: int) -> Descriptors:
    """Return those of a process. Raises OSError if it is gone. Needs none to look by."""
    limit, _ = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    folder = f"/proc/{pid}/fd"
    used = os.stat(folder).st_size or len(os.listdir(folder))  # Linux before 6.2 gives no size
    return Descriptors(min(used, limit) if limit >= 0 else used, limit)


def scarcest(pids: Iterable[int]) -> Descriptors | None:
    """Return the descriptors of the process that has the smallest share left; None if unknown."""
    found = []
    for pid in pids:
        with suppress(OSError):
            found.append(descriptors(pid))
    return max(found, key=lambda each: each.share, default=None)


def process_families(shm: SharedTable, memory_bytes: int | None) -> Iterator[Metric]:
    """Yield the families; `memory_bytes` None: not known."""
    root = shm.get("root", Cell.PID)
    pids = {root, *_children(root), *(shm.get(name, Cell.PID) for name in shm.names)} - {0}
    stats = {pid: stat for pid in pids if (stat := process_stat(pid))}
    ticks = sum(int(stat[11]) + int(stat[12]) for stat in stats.values())
    if root in stats:
        own = stats[root]
        ticks += int(own[13]) + int(own[14])  # of children that have ended
        text = "When the member was started, in Unix time."
        started = _boot_seconds() + int(own[19]) / _TICKS_PER_SECOND
        yield GaugeMetricFamily("process_start_time_seconds", text, value=started)
    text = "CPU time of all processes, past ones too."
    yield CounterMetricFamily("process_cpu_seconds", text, value=ticks / _TICKS_PER_SECOND)
    text = "Address space of all processes together."
    size = sum(int(stat[20]) for stat in stats.values())
    yield GaugeMetricFamily("process_virtual_memory_bytes", text, value=size)
    text = "The most address space that one process may have."
    most, _ = resource.getrlimit(resource.RLIMIT_AS)
    value = most if most >= 0 else _UNLIMITED
    yield GaugeMetricFamily("process_virtual_memory_max_bytes", text, value=value)
    if memory_bytes is not None:
        text = "The proportional shares of memory of all processes."
        yield GaugeMetricFamily("process_resident_memory_bytes", text, value=memory_bytes)
    least = scarcest(pids)  # also where none is left to read of the others by
    if least is not None:
        limit = least.limit if least.limit >= 0 else _UNLIMITED
        for names, text, value in (
            (("process_open_fds", "os_fd_used"), "Open descriptors", least.used),
            (("process_max_fds", "os_fd_limit"), "Descriptors allowed", limit),
        ):
            for name in names:
                yield GaugeMetricFamily(name, f"{text}: of who has fewest left.", value=value)
    yield from _network_families()


def _network_families() -> Iterator[Metric]:
    """Yield what the whole network namespace has received and sent, as for any process in it."""
    found = _network()
    for name, field, text in (
        ("process_network_receive_bytes", "InOctets", "Bytes received by its network namespace."),
        ("process_network_transmit_bytes", "OutOctets", "Bytes sent by its network namespace."),
    ):
        if field in found:
            yield CounterMetricFamily(name, text, value=int(found[field]))


def _network() -> dict[str, str]:
    """Return the counters of IP: two lines each, names and values."""
    lines = [line.split() for line in _text("/proc/self/net/netstat").splitlines()]
    pairs = zip(lines[::2], lines[1::2], strict=False)
    return next((dict(zip(*pair, strict=True)) for pair in pairs if pair[0][0] == "IpExt:"), {})


def _children(pid: int) -> list[int]:
    """Return a process's children, the zygote too; none where the kernel does not tell."""
    return [int(child) for child in _text(f"/proc/{pid}/task/{pid}/children").split()]


@cache
def _boot_seconds() -> int:
    """Return when the machine was started, in Unix time."""
    words = _text("/proc/stat").partition("\nbtime ")[2].split(maxsplit=1)
    return int(words[0]) if words else 0


def _text(path: str) -> str:
    try:
        return Path(path).read_text()
    except OSError:
        return ""
