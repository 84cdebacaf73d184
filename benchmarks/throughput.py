"""`make bench`: compares trouped's throughput with etcd's on the loads of real clients.

A cluster of each stays up while the load alternates between them. The clients use all members.
Without SCENE arguments, the benchmark runs the scenes of the tables in
docs/reference/benchmarks.md, and fills them. The exit code is 1 if a target is missed.
"""

from __future__ import annotations

import argparse
import os
import sys
import time
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

from benchmarks import bench
from benchmarks.clients.unary import call
from benchmarks.load import go_load, scenes
from benchmarks.report import page, results, tables
from benchmarks.servers.clusters import Cluster, clusters
from benchmarks.servers.members import Server
from trouped.etcdpb import rpc_pb2

SETTLE_SECONDS: Final = 0.15
"""The wait after a run, so that the CPU time includes work that a server does after answering."""


class KeySets:
    """Writes each key set to a pair of clusters when the first scene needs it."""

    def __init__(self, pair: Sequence[Cluster]) -> None:
        """Start with empty clusters."""
        self._pair = pair
        self._filled: dict[str, dict[str, object]] = {}

    def prepare(self, scene: scenes.Scene) -> None:
        """Write the scene's keys, in place of a set of the same name and another size."""
        if self._filled.get(scene.set) == scene.data():
            return
        prefix = b"/registry/pods/" if scene.set == "pods" else b"/%s/" % scene.set.encode()
        delete = rpc_pb2.DeleteRangeRequest(key=prefix, range_end=prefix[:-1] + b"0")
        for cluster in self._pair:
            call(cluster.nodes[0].endpoint, "KV/DeleteRange", delete, 60.0)
            go_load.run("fill", scene.data() | go_load.target(cluster))
        self._filled[scene.set] = scene.data()
        time.sleep(1.0)  # the servers' checkpoints of the fill must not slow the first run
        os.sync()


def measure(
    pair: Sequence[Cluster], scene: scenes.Scene, seconds: float, which: int
) -> dict[str, Any]:
    """Run a scene on one cluster; return its throughput, latency and CPU per operation."""
    cluster = pair[which]
    cpu = cluster.cpu_seconds()
    run = go_load.run("scene", scene.flags() | go_load.target(cluster) | {"seconds": seconds})
    time.sleep(SETTLE_SECONDS)
    return run | {"cpu_ms": (cluster.cpu_seconds() - cpu) / run["count"] * 1000}


def compare(
    servers: Sequence[Server],
    size: int,
    names: Sequence[str],
    pairs: int,
    seconds: float,
    directory: Path | None = None,
    *,
    tls: bool = False,
) -> list[dict[str, Any]]:
    """Measure the named scenes on a cluster of `size` members of each server."""
    measured = []
    with clusters(servers, size, directory, tls=tls) as pair:
        key_sets = KeySets(pair)
        for name in names:
            scene = scenes.parse(name)
            key_sets.prepare(scene)
            runs = bench.alternate(pairs, partial(measure, pair, scene, seconds))
            print(f"{name}: {tables.spread_text(tables.ratio(runs))}", file=sys.stderr, flush=True)
            measured.append({"name": name, "target": scenes.target(size, name), "runs": runs})
    return measured


def missed(measured: Mapping[str, Any]) -> bool:
    """Return whether a scene's median ratio is below its target."""
    return bool(tables.ratio(measured["runs"]).median < (measured["target"] or 0))


def render(result: Mapping[str, Any]) -> str:
    """Return the table of one cluster size."""
    rows = []
    for each in result["scenes"]:
        scene, runs = scenes.parse(each["name"]), each["runs"]
        target = f"{each['target']:g}" if each["target"] else ""
        rows.append(
            [
                f"`{each['name']}`: {scene.describe()}",
                str(scene.workers),
                tables.spread_text(tables.ratio(runs)),
                f"{target}, **missed**" if missed(each) else target,
                *(tables.medians(runs, name) for name in ("ops_per_second", "p99_ms", "cpu_ms")),
            ]
        )
    head = ["scene", "in flight", "ratio", "target", "op/s", "p99, ms", "CPU per op, ms"]
    return tables.table(head, rows)


def plan(given: argparse.Namespace) -> list[tuple[str | None, int, Sequence[str]]]:
    """Return the table to fill, if any, the number of members and the scenes of each comparison."""
    if given.scenes:
        sizes = [given.members] if given.members else [3, 1]
        return [(None, size, given.scenes) for size in sizes]
    chosen = [
        (name, table.members, list(table.targets))
        for name, table in scenes.TABLES.items()
        if given.table in (None, name) and given.members in (None, table.members)
    ]
    if chosen:
        return chosen
    # No table has this number of members.
    return [(None, given.members, list(scenes.TABLES[given.table or "three-members"].targets))]


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the benchmark, and return the exit code."""
    options = bench.parser(f"{__doc__}\n{scenes.__doc__}\nNames: {', '.join(scenes.SCENES)}.")
    options.add_argument("scenes", nargs="*", metavar="SCENE", help="run these; write no file")
    options.add_argument("--members", type=int, choices=(1, 3, 5), help="(3, then 1)")
    options.add_argument("--table", choices=scenes.TABLES, help="run only this table's scenes")
    options.add_argument("--pairs", type=bench.positive(int), help="pairs of runs of a scene (5)")
    options.add_argument("--seconds", type=bench.positive(float), help="length of a run (1.5)")
    options.add_argument("--tls", action="store_true", help="use mTLS; write no file")
    given = options.parse_intermixed_args(arguments)
    try:
        for name in given.scenes:
            scenes.parse(name)
    except ValueError as error:
        options.error(str(error))
    servers = bench.servers(given)
    pairs = given.pairs or (1 if given.quick else 5)
    seconds = given.seconds or (1.0 if given.quick else 1.5)
    passed = True
    for table, size, names in plan(given):
        result = {"facts": results.facts(*servers), "pairs": pairs, "seconds": seconds}
        result["scenes"] = compare(
            servers, size, names, pairs, seconds, given.directory, tls=given.tls
        )
        print(f"Members: {size}\n\n{render(result)}", flush=True)
        if table and not (given.tls or given.quick or given.no_docs):
            page.publish(table, result, render(result))
        passed &= not any(map(missed, result["scenes"]))
    return 0 if passed or given.quick else 1


if __name__ == "__main__":
    sys.exit(main())
