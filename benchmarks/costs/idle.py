"""`make bench-idle`: measures what a member of three costs at rest, with mTLS between the peers.

Both clusters are measured at the same time, so that other work on the machine affects them equally.
"""

from __future__ import annotations

import sys
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from benchmarks import bench
from benchmarks.report import page, results, tables
from benchmarks.servers import procfs
from benchmarks.servers.clusters import Cluster, clusters

SETTLE_SECONDS: Final = 3.0


def _role(pid: int) -> str:
    """Return the actor that a process runs, according to its title, or else "main"."""
    title = Path(f"/proc/{pid}/cmdline").read_text()
    return title.split()[1] if title.startswith("trouped: ") else "main"


def measure(pair: Sequence[Cluster], seconds: float) -> list[dict[str, dict[str, float]]]:
    """Return for each cluster, by process, a member's mean CPU in % and wake-ups per second."""
    before = [
        {
            process.pid: procfs.activity(process.pid)
            for node in cluster.nodes
            for process in procfs.tree(node.pid)
        }
        for cluster in pair
    ]
    began = time.monotonic()
    time.sleep(seconds)
    found = []
    for cluster, earlier in zip(pair, before, strict=True):
        member_seconds = (time.monotonic() - began) * len(cluster.nodes)
        roles: dict[str, dict[str, float]] = defaultdict(lambda: defaultdict(float))
        for pid, (cpu_before, sleeps_before) in earlier.items():
            cpu, sleeps = procfs.activity(pid)
            for role in ("member", _role(pid)):
                roles[role]["cpu_percent"] += 100 * (cpu - cpu_before) / member_seconds
                roles[role]["wake_ups"] += (sleeps - sleeps_before) / member_seconds
        roles["member"]["memory_mb"] = cluster.pss_bytes() / len(cluster.nodes) / 1e6
        found.append(dict(roles))
    return found


def render(result: Mapping[str, Any]) -> str:
    """Return the table of both servers' totals."""
    titles = {
        "cpu_percent": "CPU, % of a core",
        "wake_ups": "wake-ups/s",
        "memory_mb": "memory, MB",
    }
    rows = [
        [label, *(tables.figure(roles["member"][name]) for name in titles)]
        for label, roles in result["servers"].items()
    ]
    return tables.table(["one member", *titles.values()], rows)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the benchmark."""
    given = bench.parser(__doc__).parse_args(arguments)
    servers = bench.servers(given)
    with clusters(servers, 3, given.directory, tls=True) as pair:
        time.sleep(SETTLE_SECONDS)
        found = measure(pair, 5.0 if given.quick else 20.0)
    labels = [server.label for server in servers]
    result = {"facts": results.facts(*servers), "servers": dict(zip(labels, found, strict=True))}
    rows = [
        [role, *map(tables.figure, cost.values())]
        for role, cost in found[0].items()
        if role != "member"
    ]
    print(tables.table(["process", "CPU, % of a core", "wake-ups/s"], rows))
    print(render(result))
    if not (given.quick or given.no_docs):
        page.publish("idle", result, render(result))
    return 0


if __name__ == "__main__":
    sys.exit(main())
