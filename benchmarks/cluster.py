"""`make bench-cluster`: compares the throughput and latency of trouped and etcd clusters.

Each cluster has three members. All six members run on this machine, and the load alternates between
the two clusters. Client connections are spread over all members of a cluster, unless --target
leader is given.

A workload may have a target, called its floor: the minimum acceptable ratio of trouped's throughput
to etcd's. With --tls, clients and peers use TLS, and each floor is 0.9 times the ratio that was
last measured without TLS.

The benchmark rewrites its section of docs/benchmarks.md, even if a floor is missed. With --only,
--quick or --no-docs it writes no file.
"""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from benchmarks import bench, report, results
from benchmarks.children import tied_to_parent
from benchmarks.cluster_members import Cluster, clusters
from benchmarks.workloads import KEYS, Workload

PAIRS: Final = 7
SIZE: Final = 3
PERF_TIMEOUT: Final = 180.0
WORKLOADS: Final = (
    Workload("put", 1, 0.5),
    Workload("put", 10, 0.8),
    Workload("put", 100, 1.0),
    Workload("put", 1000, 1.2),
    Workload("range", 1, 0.5),
    Workload("range", 100, 1.0),
    Workload("serializable", 100, None),
)
TLS_FLOOR: Final = 0.9
"""The fraction of the plaintext trouped/etcd throughput ratio that must remain with TLS."""
_PROGRESS: Final = re.compile(r".*\r|^\s*\d+ / \d+.*%.*$", re.MULTILINE)


def check_perf(cluster: Cluster) -> list[str]:
    """Run `etcdctl check perf --load=m`, which takes a minute; return its PASS and FAIL lines.

    If etcdctl is not installed, return a single line that says so.
    """
    program = Path(sys.executable).parent / "etcdctl"
    endpoints = ",".join(node.endpoint for node in cluster.nodes)
    if not program.exists():
        return ["no etcdctl beside this Python"]
    done = subprocess.run(
        tied_to_parent([program, f"--endpoints={endpoints}", "check", "perf", "--load=m"]),
        capture_output=True,
        text=True,
        timeout=PERF_TIMEOUT,
        check=False,
    )
    lines = _PROGRESS.sub("", done.stdout + done.stderr).splitlines()
    return [line.strip() for line in lines if line.strip()]


def tls_workloads() -> list[Workload]:
    """Return the workloads for a TLS run, each with its minimum trouped/etcd throughput ratio.

    The minimum is TLS_FLOOR (0.9) times the ratio in the last saved results without TLS.
    """
    plain = results.load_sections().get("cluster", {"workloads": []})
    ratios = {each["name"]: report.ratio(each).median for each in plain["workloads"]}
    floors = {name: round(TLS_FLOOR * ratio, 2) for name, ratio in ratios.items()}
    return [replace(each, floor=floors.get(each.name)) for each in WORKLOADS]


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the benchmark, and return the exit code.

    The code is 1 if a workload misses its minimum throughput ratio to etcd, or `etcdctl check perf`
    fails.
    """
    known = {workload.name: workload for workload in WORKLOADS}
    options = bench.pairs_parser(__doc__, known, PAIRS)
    options.add_argument("--target", choices=("all", "leader"), default="all")
    options.add_argument("--keys", type=int, default=KEYS)
    options.add_argument("--tls", action="store_true", help="members and clients speak TLS")
    given = options.parse_args(arguments)
    if given.tls:
        known = {workload.name: workload for workload in tls_workloads()}
    both = bench.servers(given)
    result = bench.paired(given, both, PAIRS, given.keys) | {
        "target": "the leader" if given.target == "leader" else "all three members, round-robin",
        "tls": given.tls,
        "check_perf": {},
    }
    pairs, seconds = result["pairs"], result["seconds"]
    with clusters(both, SIZE, given.target, given.directory, tls=given.tls) as pair:
        result["fill_per_second"] = [bench.fill(cluster, given.keys) for cluster in pair]
        chosen = [known[name] for name in given.only or known]
        result["workloads"] = [bench.compare(pair, each, pairs, seconds) for each in chosen]
        if not (given.only or given.quick or given.tls):
            result["check_perf"] = {each.server.label: check_perf(each) for each in pair}
    print(report.cluster_section(result))
    if not (given.only or given.quick or given.no_docs):
        section = "cluster-tls" if given.tls else "cluster"
        results.save(section, result)
        report.write(section)
    passed = all("FAIL" not in line for line in result["check_perf"].get(both[0].label, []))
    return 0 if report.floors_met(result) and passed else 1


if __name__ == "__main__":
    sys.exit(main())
