"""`make bench-maintenance`: measures put latency during a backup and a defragmentation.

trouped and etcd are each measured with a million keys, using the same `etcdctl`. Puts are sent on a
schedule, at a quarter of the server's measured maximum rate, and each is timed from its scheduled
time. Latency is measured before and during each maintenance task.

First a snapshot is saved, and restored into a separate directory. The snapshot is saved to memory
(/dev/shm), because a real backup would not be written to the member's own disk. Then four fifths of
the keys are deleted, their history is compacted, and the database is defragmented. The benchmark
rewrites its section of docs/benchmarks.md.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

from benchmarks import bench, report, results
from benchmarks.children import tied_to_parent
from benchmarks.compaction import IN_FLIGHT, KEYS, MARGIN_SECONDS, saturation
from benchmarks.generator import GeneratorError, Options, running
from benchmarks.latency import percentile, read_samples
from benchmarks.members import Member, members
from benchmarks.payloads import frame, key
from benchmarks.unary import call, compact, put
from benchmarks.workloads import VALUE_BYTES
from trouped.etcdpb import rpc_pb2
from trouped.pytest_trouped.member import distro_binary

STORED: Final = 1_000_000
LEFT: Final = 5  # one key in this many is kept
WINDOW_SECONDS: Final = 10.0
WORK_SECONDS: Final = 600.0  # longer than any of the work takes
DELETED_AT_ONCE: Final = 10_000
SETTLE_SECONDS: Final = 3.0
LOOK_SECONDS: Final = 0.25
ELSEWHERE: Final = Path("/dev/shm")
DELETE_PATH: Final = "/etcdserverpb.KV/DeleteRange"
IN_USE: Final = "etcd_mvcc_db_total_size_in_use_in_bytes"
SIZE: Final = "etcd_mvcc_db_total_size_in_bytes"


class Memory:
    """Records a member's peak memory use during a `with` block."""

    def __init__(self, member: Member) -> None:
        self.most = 0
        self._member = member
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._look)

    def __enter__(self) -> Memory:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._thread.join()

    def _look(self) -> None:
        while not self._ended.wait(LOOK_SECONDS):
            self.most = max(self.most, self._member.pss_bytes())


def run(*command: str | Path) -> float:
    """Run a program and return the seconds it took. Raises GeneratorError if it fails."""
    began = time.monotonic()
    done = subprocess.run(
        tied_to_parent(command),
        capture_output=True,
        text=True,
        env={**os.environ, "ETCDCTL_API": "3"},
    )
    if done.returncode:
        raise GeneratorError(f"{command[0]}: {done.stderr}")
    return time.monotonic() - began


def beside_puts(
    member: Member, rate: float, window: float, work: Callable[[], float]
) -> dict[str, float]:
    """Call `work` while puts are sent at a steady `rate`.

    Returns the duration of `work`, the put latencies before and during it, and the growth in the
    member's memory.
    """
    samples = member.folder / "samples"
    options = Options(
        op="put",
        in_flight=IN_FLIGHT,
        rate=rate,
        seconds=window + WORK_SECONDS,
        warmup=1.0,
        keys=KEYS,
        samples=samples,
    )
    before = member.pss_bytes()
    with running(member.endpoint, options) as load:
        time.sleep(max(load.started + window - time.monotonic(), 0))
        with Memory(member) as memory:
            begun = time.monotonic()
            took = work()
            ended = time.monotonic()
        load.end()
    if took > WORK_SECONDS:
        raise GeneratorError(f"it took {took:.0f} s, puts went on for {WORK_SECONDS:g}")
    if load.result is None or load.result.errors:
        raise GeneratorError(f"puts failed: {load.result and load.result.errors}")
    found = read_samples(samples)
    split = begun - MARGIN_SECONDS
    quiet = sorted(took for due, took in found if load.started <= due < split)
    busy = sorted(took for due, took in found if split <= due < ended)
    return {
        "seconds": round(took, 3),
        "before_p99_ms": round(1e3 * percentile(quiet, 99), 2),
        "before_max_ms": round(1e3 * percentile(quiet, 100), 2),
        "during_p99_ms": round(1e3 * percentile(busy, 99), 2),
        "during_max_ms": round(1e3 * percentile(busy, 100), 2),
        "more_memory_bytes": max(0, memory.most - before),
    }


def delete_most(member: Member, keys: int) -> None:
    """Delete all but the last fifth of the keys, and compact their history."""
    left = keys // LEFT
    for first in range(0, keys - left, DELETED_AT_ONCE):
        end = min(first + DELETED_AT_ONCE, keys - left)
        request = rpc_pb2.DeleteRangeRequest(key=key(first), range_end=key(end))
        call(member.endpoint, DELETE_PATH, frame(request.SerializeToString()), timeout=60.0)
    compact(member.endpoint, put(member.endpoint))


def settle(member: Member) -> None:
    """Wait until the server has finished deleting compacted history.

    The deletion counts as finished when the database's size in use stops changing.
    """
    before, in_use = 0.0, member.metrics()[IN_USE]
    while in_use != before:
        time.sleep(SETTLE_SECONDS)
        before, in_use = in_use, member.metrics()[IN_USE]


def measure(member: Member, keys: int, window: float) -> dict[str, Any]:
    """Measure backup, restore and defragmentation on one server.

    Raises GeneratorError if a put or a command-line tool failed.
    """
    etcdctl = distro_binary("etcdctl")
    if etcdctl is None:
        raise GeneratorError("etcdctl is missing: pip install -e '.[dev]'")
    bench.fill(member, keys)
    rate = saturation(member, min(window, 3.0)) / 4
    time.sleep(SETTLE_SECONDS)
    client = etcdctl, f"--endpoints={member.endpoint}"
    restore = etcdctl if member.server.label.startswith("etcd") else trouped_ctl(member)
    into = f"--data-dir={member.folder / 'restored'}"
    with tempfile.TemporaryDirectory(dir=ELSEWHERE) as elsewhere:
        backup = Path(elsewhere, "backup.db")
        saved = beside_puts(member, rate, window, lambda: run(*client, "snapshot", "save", backup))
        backup_bytes = backup.stat().st_size
        restored = run(restore, "snapshot", "restore", backup, into)
    delete_most(member, keys)
    settle(member)
    full = member.metrics()[SIZE]
    shrunk = beside_puts(
        member,
        rate,
        window,
        lambda: run(*client, "--command-timeout=10m", "defrag"),
    )
    return {
        "label": member.server.label,
        "rate": round(rate),
        "snapshot": saved,
        "backup_bytes": backup_bytes,
        "restore_seconds": round(restored, 3),
        "defragment": shrunk,
        "database_bytes": [full, member.metrics()[SIZE]],
    }


def trouped_ctl(member: Member) -> Path:
    """Return the path of the troupectl that is installed next to the member's trouped."""
    return member.server.program.with_name("troupectl")


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the benchmark."""
    options = bench.parser(__doc__)
    options.add_argument("--keys", type=int, help=f"default {STORED:,}; 20,000 with --quick")
    given: argparse.Namespace = options.parse_args(arguments)
    keys = given.keys or (20_000 if given.quick else STORED)
    window = 2.0 if given.quick else WINDOW_SECONDS
    both = bench.servers(given)
    result: dict[str, Any] = {
        "facts": results.facts(*both),
        "keys": keys,
        "left": LEFT,
        "value_bytes": VALUE_BYTES,
        "window_seconds": window,
        "servers": [],
    }
    for server in both:  # one after the other: the second would share the disk's cache
        with members([server], given.directory) as (member,):
            result["servers"].append(measure(member, keys, window))
    print(report.maintenance_section(result))
    if not (given.quick or given.no_docs):
        results.save("maintenance", result)
    return 0


if __name__ == "__main__":
    sys.exit(main())
