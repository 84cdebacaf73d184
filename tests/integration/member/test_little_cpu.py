"""With a small CPU share, a member starts slowly but serves, and the watchdog kills no actor.

The startup cost is printed next to etcd's (`pytest -s -m "slow or not slow"` runs all cases).
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median
from typing import Final

import pytest

import trouped
from tests.support.cgroups import new_cgroup
from trouped.pytest_trouped.client import Client
from trouped.pytest_trouped.member import Member, distro_binary, trouped_binary

pytestmark = pytest.mark.e2e
LOOPS: Final = 20
LOOP: Final = """
import sys, time
end = time.monotonic() + float(sys.argv[1])
while time.monotonic() < end: pass
"""
LOADING: Final = "import asyncio, decimal, email.message, http.client, ssl, unittest.mock"
LOADINGS_TARGET: Final = 5.2
"""The target for a start's CPU time, in runs of LOADING. It varies too much to decide a test."""
LOADINGS: Final = 3
"""Enough runs of LOADING in a row to be throttled many times, as a start is."""


@contextmanager
def busy(cpu: int, seconds: float) -> Iterator[None]:
    """Keep one CPU busy with LOOPS busy loops, which exit by themselves."""
    command = [sys.executable, "-S", "-c", LOOP, str(seconds)]
    loops = [subprocess.Popen(command) for _ in range(LOOPS)]
    try:
        for loop in loops:
            os.sched_setaffinity(loop.pid, {cpu})
        yield
    finally:
        for loop in loops:
            loop.kill()
            loop.wait()


def started(
    directory: Path, program: str, share: float, seconds: float
) -> tuple[float, float, str]:
    """Run a member with a CPU share. Return its startup time, startup CPU time and log."""
    with new_cgroup(cores=share, count_cpu=True) as group:
        began = time.monotonic()
        member = Member(directory / "data", binary=group.launcher(directory, program))
        try:
            member.start(seconds)
            took, cpu = time.monotonic() - began, group.cpu_seconds()
            with Client(member.endpoint) as client:
                client.put(b"colour", b"blue", 60.0)
            member.terminate(120.0)
        finally:
            member.stop()
        return took, cpu, member.log


def loading_seconds(directory: Path, share: float) -> float:
    """Return the CPU time of importing some standard modules with a CPU share.

    The share must be the member's, because the same work takes more CPU time when it is throttled.
    """
    with new_cgroup(cores=share, count_cpu=True) as group:
        python = group.launcher(directory, sys.executable)
        for _ in range(LOADINGS):
            subprocess.run([python, "-c", LOADING], check=True)
        return group.cpu_seconds() / LOADINGS


def compiled() -> bool:
    """Precompile trouped's modules, as a first start would. Return False if that fails."""
    directories = [directory.resolve() for directory in Path(trouped.__file__).parent.iterdir()]
    environ = {name: text for name, text in os.environ.items() if not name.startswith("PYTHON")}
    command = [
        sys.executable,
        "-m",
        "compileall",
        "-q",
        *map(str, filter(Path.is_dir, directories)),
    ]
    return subprocess.run(command, env=environ, stdout=subprocess.DEVNULL).returncode == 0


@pytest.mark.long
@pytest.mark.alone
@pytest.mark.parametrize(
    ("share", "loops", "starts"),
    [
        (0.2, False, 9),  # a median, because a single start can take twice the usual CPU time
        pytest.param(0.05, False, 3, marks=pytest.mark.slow),
        pytest.param(0.0, True, 3, marks=pytest.mark.slow),
    ],
    ids=["a fifth", "a twentieth", "beside busy loops"],
)
def test_a_member_starts_and_serves_without_killing_actors(
    tmp_path: Path, share: float, loops: bool, starts: int
) -> None:
    cpu, before = min(os.sched_getaffinity(0)), os.sched_getaffinity(0)
    etcd = distro_binary("etcd")
    with ExitStack() as beside:
        if loops:
            beside.enter_context(busy(cpu, 250.0))
            beside.callback(os.sched_setaffinity, 0, before)
            os.sched_setaffinity(0, {cpu})  # inherited by the processes started below
        is_compiled, runs = compiled(), []
        for number in range(starts):
            took, used, log = started(tmp_path / f"ours-{number}", trouped_binary(), share, 200.0)
            for phrase in ("is stuck", "ended, restarting", "ended, starting a new one"):
                assert phrase not in log
            runs.append((took, used, used / loading_seconds(tmp_path, share)))
        took, used, loadings = map(median, zip(*runs, strict=True))
        summary = f"trouped: ready after {took:.1f} s, {used:.2f} s of CPU, {loadings:.1f} loadings"
        summary += f" (target {LOADINGS_TARGET})" if is_compiled else " (not compiled)"
        if etcd is not None:
            took, used_by_etcd, _ = started(tmp_path / "theirs", etcd, share, 60.0)
            summary += f"; etcd: {took:.1f} s, {used_by_etcd:.2f} s"
    print(f"\nshare {share or 1}, {LOOPS * loops} loops beside it: {summary}")  # noqa: T201
