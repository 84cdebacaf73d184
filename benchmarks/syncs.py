"""Measures group commit: how many puts share one fdatasync.

The syncs are counted in two ways: from the server's /metrics page, and with strace. strace slows
down every system call, so a run under strace is short and is used only to count syncs, not to
measure speed. strace also sees syncs of files other than the Raft log (checkpoints, snapshots). Its
counts are given per process, so that those syncs can be told apart.
"""

from __future__ import annotations

import re
import shutil
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

from benchmarks import procfs
from benchmarks.children import tied_to_parent
from benchmarks.generator import Options, load
from benchmarks.members import Member

# From each tuple, the first metric that the server exports is used. In etcd a proposal is one put,
# but in trouped it is a batch of puts, so trouped's request counter comes first.
REQUESTS: Final = ("trouped_requests_total", "etcd_server_proposals_committed_total")
SYNCS: Final = ("etcd_disk_wal_fsync_duration_seconds_count", "trouped_wal_fsyncs_total")
_CALL: Final = re.compile(r"^(\d+) +(?:fdatasync|fsync)\(")
_ATTACH_SECONDS: Final = 1.0


def puts_per_sync(before: Mapping[str, float], after: Mapping[str, float]) -> float | None:
    """Return the requests per Raft log sync between two scrapes of /metrics.

    Returns None if the server does not export these counters, or if either did not grow.
    """
    requests = _growth(REQUESTS, before, after)
    syncs = _growth(SYNCS, before, after)
    return requests / syncs if requests and syncs else None


def _growth(
    names: Iterable[str], before: Mapping[str, float], after: Mapping[str, float]
) -> float | None:
    for name in names:
        if name in before and name in after:
            return after[name] - before[name]
    return None


def count_calls(trace: str, names: Mapping[int, str]) -> dict[str, int]:
    """Count the fsync and fdatasync calls in the output of `strace -f -o`, by process name.

    `names` maps each thread id to the name of its process.
    """
    counts: Counter[str] = Counter()
    for line in trace.splitlines():
        found = _CALL.match(line)
        if found:
            counts[names.get(int(found[1]), "other")] += 1
    return dict(counts)


def traced(member: Member, folder: Path, puts: int, in_flight: int) -> dict[str, object] | None:
    """Send `puts` puts while strace counts the member's syncs.

    Returns the number of `puts`, and the `syncs` by process name. Returns None if strace is missing
    or is not permitted to attach.
    """
    if shutil.which("strace") is None:
        return None
    output = folder / "strace"
    names = {
        int(task.name): stat.name
        for stat in procfs.tree(member.pid)
        for task in (procfs.PROC / str(stat.pid) / "task").iterdir()
    }
    pids = [str(stat.pid) for stat in procfs.tree(member.pid)]
    command = ["strace", "-f", "-q", "-e", "trace=fdatasync,fsync", "-o", str(output)]
    for pid in pids:
        command += ["-p", pid]
    tracer = subprocess.Popen(
        tied_to_parent(command), stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    )
    try:
        time.sleep(_ATTACH_SECONDS)
        if tracer.poll() is not None:
            return None
        result = load(member.endpoint, Options(op="put", in_flight=in_flight, count=puts))
    finally:
        if tracer.poll() is None:
            tracer.send_signal(signal.SIGINT)  # detaches; the server goes on
        tracer.wait()
    return {"puts": result.ops, "syncs": count_calls(output.read_text(), names)}
