"""A thread detects that it has to share a CPU."""

from __future__ import annotations

import os
import resource
import subprocess
import sys
import time
from pathlib import Path

import pytest

from trouped.actors.gateway.admin import cpu_pressure
from trouped.actors.gateway.admin.cpu_pressure import POLL_SECONDS, CpuWait

HUNGRY = "while True: pass"


def spent(seconds: float) -> float:
    """Spin for some time while polling the run-queue wait; return the measured share."""
    cpu = CpuWait()
    until = time.monotonic() + seconds
    while (now := time.monotonic()) < until:
        cpu.poll(now)
    return cpu.share


@pytest.mark.e2e
@pytest.mark.alone
@pytest.mark.skipif(not Path("/proc/self/schedstat").exists(), reason="no schedstat here")
def test_two_busy_threads_on_one_cpu_wait_half_of_the_time() -> None:
    before = os.sched_getaffinity(0)
    one = {min(before)}
    os.sched_setaffinity(0, one)
    other = subprocess.Popen([sys.executable, "-c", HUNGRY])
    try:
        share = spent(10 * POLL_SECONDS)
    finally:
        other.kill()
        other.wait()
        os.sched_setaffinity(0, before)

    assert 0.25 < share < 0.95


def test_share_is_zero_without_schedstat(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cpu_pressure, "_PATH", Path("/proc/none/schedstat"))

    assert spent(3 * POLL_SECONDS) == 0.0


def test_an_occasional_wait_is_not_cpu_pressure() -> None:
    cpu = CpuWait()

    assert [cpu.is_busy for cpu.share in (0.0, 0.05, 0.25)] == [False, False, True]


def test_share_is_unchanged_when_out_of_descriptors() -> None:
    cpu = CpuWait()
    cpu.share = 0.2
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (1, hard))
    try:
        cpu.poll(10.0)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))

    assert cpu.share == 0.2
