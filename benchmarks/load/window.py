"""The period in which the load generator measures throughput.

It begins after the warm-up, and ends before the generator waits for the last responses.
"""

from __future__ import annotations

import argparse
import json
import resource
import time

from benchmarks.load.grpc_load import Record
from benchmarks.load.latency import LoadResult, percentile, timeline, write_samples


class Window:
    """The measured period of a load generator run, which starts when this object is created.

    With --announce, the start time is printed on standard output.
    """

    def __init__(self, options: argparse.Namespace, warmed_up: int) -> None:
        """Start measuring. `warmed_up` is the number of requests completed in the warm-up."""
        self.started = time.monotonic()
        self._options = options
        self._warmed_up = warmed_up
        self._cpu = _cpu_seconds()
        self._seconds = 0.0
        self._ops = 0
        if options.announce:
            print(json.dumps({"started": self.started}), flush=True)

    def close(self, record: Record) -> None:
        """End the measurement. Later responses count only for latency, not for throughput."""
        self._seconds = time.monotonic() - self.started
        self._cpu = _cpu_seconds() - self._cpu
        self._ops = len(record.latencies)

    def result(self, record: Record) -> LoadResult:
        """Return the run's statistics. Call this after the last response has arrived."""
        options, ops = self._options, self._ops
        if options.samples:
            write_samples(options.samples, record.due, record.latencies)
        ordered = sorted(record.latencies)
        return LoadResult(
            op=options.op,
            ops=ops,
            seconds=round(self._seconds, 4),
            ops_per_second=round(ops / self._seconds, 1),
            p50=_milliseconds(percentile(ordered, 50)),
            p90=_milliseconds(percentile(ordered, 90)),
            p99=_milliseconds(percentile(ordered, 99)),
            max=_milliseconds(percentile(ordered, 100)),
            all_ops=self._warmed_up + len(ordered),
            errors=record.errors,
            client_cpu_seconds=round(self._cpu, 4),
            client_us_per_op=round(self._cpu / max(ops, 1) * 1e6, 2),
            response_bytes=record.response_bytes,
            started=self.started,
            timeline=timeline(record.due, record.latencies, self.started, options.timeline)
            if options.timeline
            else [],
        )


def _cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_SELF)
    return usage.ru_utime + usage.ru_stime


def _milliseconds(seconds: float) -> float:
    return round(seconds * 1000, 4)
