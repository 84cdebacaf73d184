"""`make bench`: compares the throughput and latency of trouped with those of etcd.

One trouped server and one etcd server stay up for the whole benchmark, and the load alternates
between them. The benchmark rewrites its section of docs/benchmarks.md, even if trouped misses a
target, and saves every measurement as JSON in build/. With --only, --tls or --no-docs it prints the
result table and writes no file.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Collection, Sequence
from dataclasses import replace
from pathlib import Path
from statistics import median
from typing import Any, Final, Protocol

from benchmarks import report, results
from benchmarks.connects import connects
from benchmarks.generator import Options, load
from benchmarks.members import Member, Server, members
from benchmarks.pairs import turns
from benchmarks.syncs import puts_per_sync, traced
from benchmarks.workloads import KEYS, VALUE_BYTES, WORKLOADS, Workload

PAIRS: Final = 9
FILL_IN_FLIGHT: Final = 200
SETTLE_SECONDS: Final = 0.3
IDLE_SECONDS: Final = 3.0
TRACED_PUTS: Final = 5_000
TRACED_IN_FLIGHT: Final = (100, 1000)


class Loaded(Protocol):
    """The target of a benchmark workload: a single member, or a whole cluster."""

    @property
    def endpoint(self) -> str:
        """The client API's host:port, or several separated by commas."""

    @property
    def tls_endpoint(self) -> str:
        """The host:port of the client API over TLS, or several separated by commas."""

    @property
    def certificate(self) -> Path | None:
        """The server's certificate, if the load is to use TLS."""

    def cpu_seconds(self) -> float:
        """Return the CPU time that all of the server's processes have used since they started."""

    def pss_bytes(self) -> int:
        """Return the memory (proportional set size) of all of the server's processes."""

    def metrics(self) -> dict[str, float]:
        """Return the metric values of one member's /metrics page, by name."""


def parser(description: str | None = __doc__) -> argparse.ArgumentParser:
    """Return an argument parser with the options that all benchmarks share."""
    options = argparse.ArgumentParser(description=description)
    add = options.add_argument
    add("--subject", default="trouped", help="program under test")
    add("--reference", default="etcd", help="program to compare with; the same one shows the noise")
    add("--directory", type=Path, help="parent of the data directories (one file system)")
    add("--quick", action="store_true", help="a short smoke run, not a measurement")
    add("--no-docs", action="store_true", help="print the table, write no file")
    return options


def pairs_parser(
    description: str | None, workloads: Collection[str], pairs: int
) -> argparse.ArgumentParser:
    """Return the argument parser for a benchmark that alternates a workload between two servers."""
    options = parser(description)
    add = options.add_argument
    add("--pairs", type=int, help=f"pairs of runs for each workload ({pairs})")
    add("--seconds", type=float, help="length of a run (5)")
    add("--only", nargs="+", choices=workloads, help="run only these; write no file")
    return options


def paired(
    given: argparse.Namespace, both: Sequence[Server], pairs: int, keys: int
) -> dict[str, Any]:
    """Return the initial result record of a benchmark that alternates between two servers.

    It holds the machine's description, the servers' labels and the parameters of the runs.
    """
    return {
        "facts": results.facts(*both),
        "labels": [server.label for server in both],
        "pairs": given.pairs or (3 if given.quick else pairs),
        "seconds": given.seconds or (1.0 if given.quick else 5.0),
        "keys": keys,
        "value_bytes": VALUE_BYTES,
    }


def servers(options: argparse.Namespace) -> list[Server]:
    """Return the server under test and the reference server that it is compared with.

    The command-line options name both programs. If they name the same program, the reference server
    gets a different label, so that the two can be told apart in the results.
    """
    subject, reference = Server.named(options.subject), Server.named(options.reference)
    if subject.label == reference.label:
        reference = replace(reference, label=f"{reference.label} again")
    return [subject, reference]


def measure(member: Loaded, workload: Workload, seconds: float, seed: int) -> dict[str, Any]:
    """Run a workload once; return its throughput, latency, CPU time, memory and puts per fsync.

    Raises GeneratorError if a request failed.
    """
    time.sleep(SETTLE_SECONDS)
    metrics = member.metrics()
    cpu = member.cpu_seconds()
    result = load(
        member.tls_endpoint if member.certificate else member.endpoint,
        Options(
            op=workload.op,
            in_flight=workload.in_flight,
            connections=workload.connections,
            seconds=seconds,
            keys=KEYS,
            seed=seed,
            cacert=member.certificate,
        ),
    )
    cpu = member.cpu_seconds() - cpu
    return {
        "ops_per_second": result.ops_per_second,
        "p50": result.p50,
        "p90": result.p90,
        "p99": result.p99,
        "max": result.max,
        "server_us_per_op": round(cpu / result.all_ops * 1e6, 2),
        "client_us_per_op": result.client_us_per_op,
        "pss_bytes": member.pss_bytes(),
        "puts_per_sync": puts_per_sync(metrics, member.metrics()),
    }


def idle_cpu_percent(pair: Sequence[Loaded], seconds: float) -> list[float]:
    """Return each member's CPU use while idle, as a percentage of one core."""
    begun = [member.cpu_seconds() for member in pair]
    time.sleep(seconds)
    spent = [member.cpu_seconds() - cpu for member, cpu in zip(pair, begun, strict=True)]
    return [round(100 * cpu / seconds, 1) for cpu in spent]


def fill(member: Loaded, keys: int, op: str = "fill") -> float:
    """Put `keys` keys, each once, and return the puts per second.

    Raises GeneratorError if a put failed.
    """
    options = Options(op=op, in_flight=FILL_IN_FLIGHT, count=keys, keys=keys)
    return load(member.endpoint, options).ops_per_second


def compare(
    pair: Sequence[Loaded], workload: Workload, pairs: int, seconds: float
) -> dict[str, Any]:
    """Run a workload alternately on both servers, and return the measurements.

    In the result, `runs` holds one list per server, with that server's measurements in order.
    """
    runs: list[list[dict[str, Any]]] = [[], []]
    for number, order in enumerate(turns(pairs)):
        for which in order:
            runs[which].append(measure(pair[which], workload, seconds, seed=number + 1))
        _say(
            f"{workload.name} {number + 1}/{pairs}: "
            + ", ".join(f"{runs[which][-1]['ops_per_second']:,.0f}/s" for which in (0, 1))
        )
    return {
        "name": workload.name,
        "op": workload.op,
        "in_flight": workload.in_flight,
        "connections": workload.connections,
        "floor": workload.floor,
        "runs": runs,
    }


def count_syncs(pair: Sequence[Member]) -> list[dict[str, Any]]:
    """Use strace to count both servers' fsyncs during short bursts of puts.

    Returns one record for each number of concurrent puts in TRACED_IN_FLIGHT (100 and 1,000).
    """
    return [
        {
            "in_flight": in_flight,
            "counts": [traced(each, each.folder, TRACED_PUTS, in_flight) for each in pair],
        }
        for in_flight in TRACED_IN_FLIGHT
    ]


def print_connects(pair: Sequence[Member], pairs: int, seconds: float) -> str:
    """Measure each server's new TLS connections per second, and return a line to print."""
    runs: list[list[float]] = [[], []]
    for order in turns(pairs):
        for which in order:
            member = pair[which]
            runs[which].append(connects(member.tls_endpoint, member.certificate, seconds))
    found = [
        f"{each.server.label} {median(run):,.0f}" for each, run in zip(pair, runs, strict=True)
    ]
    ratio = median(ours / theirs for ours, theirs in zip(*runs, strict=True))
    return f"New connections a second by TLS: {', '.join(found)}, ratio {ratio:.2f}\n"


def _say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the benchmark. Return 1 if a workload misses its minimum throughput ratio to etcd."""
    known = {workload.name: workload for workload in WORKLOADS}
    options = pairs_parser(__doc__, known, PAIRS)
    options.add_argument("--tls", action="store_true", help="use TLS for both; write no file")
    given = options.parse_args(arguments)
    both = servers(given)
    result = paired(given, both, PAIRS, KEYS)
    pairs, seconds = result["pairs"], result["seconds"]
    with members(both, given.directory, tls=given.tls) as pair:
        result["idle_cpu_percent"] = idle_cpu_percent(pair, IDLE_SECONDS)
        result["idle_pss_bytes"] = [member.pss_bytes() for member in pair]
        result["fill_per_second"] = [fill(member, KEYS) for member in pair]
        chosen = [known[name] for name in given.only or known]
        result["workloads"] = [compare(pair, each, pairs, seconds) for each in chosen]
        if given.tls:
            print(print_connects(pair, pairs, seconds))
        result["syncs"] = count_syncs(pair) if not (given.only or given.tls) else []
    print(report.bench_section(result))
    if not (given.only or given.no_docs or given.tls):
        results.save("bench", result)
        report.write("bench")
    return 0 if report.floors_met(result) else 1


if __name__ == "__main__":
    sys.exit(main())
