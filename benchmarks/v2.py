"""`make bench-v2`: compares the throughput and latency of the v2 HTTP API in trouped and etcd.

The benchmark rewrites its section of docs/benchmarks.md, even if trouped misses a target. With
--only, --quick or --no-docs it prints the result table and writes no file.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from benchmarks import bench, report, results
from benchmarks.members import members
from benchmarks.payloads import V2_FILL, V2_GET, V2_PUT
from benchmarks.workloads import KEYS, Workload

PAIRS: Final = 9
FLAGS: Final = ("--enable-v2=true",)
WORKLOADS: Final = (
    Workload(V2_PUT, 1, None),
    Workload(V2_PUT, 100, 1.0),
    Workload(V2_PUT, 1000, None),
    Workload(V2_GET, 1, None),
    Workload(V2_GET, 100, 1.0),
    Workload(V2_GET, 1000, None),
)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the benchmark. Return 1 if a workload misses its minimum throughput ratio to etcd."""
    known = {workload.name: workload for workload in WORKLOADS}
    options = bench.pairs_parser(__doc__, known, PAIRS)
    given = options.parse_args(arguments)
    both = [replace(server, extra=FLAGS) for server in bench.servers(given)]
    result = bench.paired(given, both, PAIRS, KEYS)
    pairs, seconds = result["pairs"], result["seconds"]
    with members(both, given.directory) as pair:
        result["fill_per_second"] = [bench.fill(member, KEYS, V2_FILL) for member in pair]
        chosen = [known[name] for name in given.only or known]
        result["workloads"] = [bench.compare(pair, each, pairs, seconds) for each in chosen]
    print(report.v2_section(result))
    if not (given.only or given.quick or given.no_docs):
        results.save("v2", result)
        report.write("v2")
    return 0 if report.floors_met(result) else 1


if __name__ == "__main__":
    sys.exit(main())
