"""With a small share of a processor a member starts and serves, only later; and kills nobody.

What a start takes is printed beside etcd's (`pytest -s -m "slow or not slow"` for all of it).
"""

from __future__ import annotations

import os
import resource
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

import pytest

import trouped
from trouped.pytest_trouped.client import Client
from trouped.pytest_trouped.member import Member, distro_binary, trouped_binary

pytestmark = pytest.mark.e2e
CGROUPS: Final = Path("/sys/fs/cgroup")
PERIOD_US: Final = 100_000
LOOPS: Final = 20
LOOP: Final = """
import sys, time
end = time.monotonic() + float(sys.argv[1])
while time.monotonic() < end: pass
"""
LOADING: Final = "import asyncio, decimal, email.message, http.client, ssl, unittest.mock"
LOADINGS_MAX: Final = 6.0
"""As much processor time as it takes to load those; it was 3 when this was written."""
SCRIPT: Final = """\
#!/bin/sh
for group in {groups}; do echo $$ > $group/cgroup.procs; done
exec {program} "$@"
"""


class Group:
    """A control group with a quota of processor time; version 1 has it and its clock apart."""

    def __init__(self, share: float) -> None:
        """Raises OSError where none can be made.

        A group has a weight of its own: who competes with others may only be in the clock's.
        """
        name = f"trouped-test-{os.getpid()}-{time.monotonic_ns()}"
        first = (CGROUPS / "cpu").is_dir()
        if not (share or first):
            raise OSError("version 2 has no clock without a weight")
        folders = [CGROUPS / "cpuacct"] if first else [CGROUPS]
        if share and first:
            folders.insert(0, CGROUPS / "cpu")
        self.folders = [folder / name for folder in dict.fromkeys(f.resolve() for f in folders)]
        self._clock = self.folders[-1] / ("cpuacct.usage" if first else "cpu.stat")
        for folder in self.folders:
            folder.mkdir()
        try:
            if share and first:
                (self.folders[0] / "cpu.cfs_quota_us").write_text(str(round(share * PERIOD_US)))
            elif share:
                (self.folders[0] / "cpu.max").write_text(f"{round(share * PERIOD_US)} {PERIOD_US}")
            self.seconds()
        except OSError:
            self.remove()
            raise

    def seconds(self) -> float:
        """Return the processor time that the group has used."""
        words = self._clock.read_text().split()
        return int(words[0]) / 1e9 if len(words) == 1 else int(words[1]) / 1e6

    def remove(self) -> None:
        """Remove it as soon as nobody is in it."""
        for folder in self.folders:
            while (folder / "cgroup.procs").read_text():
                time.sleep(0.05)
            folder.rmdir()


@contextmanager
def busy(cpu: int, seconds: float) -> Iterator[None]:
    """Keep one processor busy with LOOPS loops that end by themselves."""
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


def started(folder: Path, program: str, share: float, seconds: float) -> tuple[float, float, str]:
    """Start a member with a share of a processor, use and stop it; return time, CPU and log."""
    try:
        group = Group(share)
    except OSError:
        pytest.skip("no control group can be made here")
    try:
        script = folder / Path(program).name
        script.parent.mkdir(parents=True)
        script.write_text(SCRIPT.format(groups=" ".join(map(str, group.folders)), program=program))
        script.chmod(0o700)
        began = time.monotonic()
        member = Member(folder / "data", binary=str(script))
        try:
            member.start(seconds)
            took, cpu = time.monotonic() - began, group.seconds()
            with Client(member.endpoint) as client:
                client.put(b"colour", b"blue", 60.0)
            member.terminate(120.0)
        finally:
            member.stop()
        return took, cpu, member.log
    finally:
        group.remove()


def loading_seconds() -> float:
    """Return what this machine takes now, of a processor, to load some of Python's modules."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run([sys.executable, "-c", LOADING], check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def compiled() -> bool:
    """Compile what a member loads, as its first start would; False if that can't be kept."""
    folders = [folder.resolve() for folder in Path(trouped.__file__).parent.iterdir()]
    environ = {name: text for name, text in os.environ.items() if not name.startswith("PYTHON")}
    command = [sys.executable, "-m", "compileall", "-q", *map(str, filter(Path.is_dir, folders))]
    return subprocess.run(command, env=environ, stdout=subprocess.DEVNULL).returncode == 0


@pytest.mark.long
@pytest.mark.parametrize(
    ("share", "loops"),
    [
        (0.2, False),
        pytest.param(0.05, False, marks=pytest.mark.slow),
        pytest.param(0.0, True, marks=pytest.mark.slow),
    ],
    ids=["a fifth", "a twentieth", "beside busy loops"],
)
def test_a_member_starts_and_serves_and_kills_nobody(
    tmp_path: Path, share: float, loops: bool
) -> None:
    cpu, before = min(os.sched_getaffinity(0)), os.sched_getaffinity(0)
    etcd = distro_binary("etcd")
    with ExitStack() as beside:
        if loops:
            beside.enter_context(busy(cpu, 250.0))
            beside.callback(os.sched_setaffinity, 0, before)
            os.sched_setaffinity(0, {cpu})  # for what is started; this process is one of them
        is_compiled, unit = compiled(), loading_seconds()
        took, used, log = started(tmp_path / "ours", trouped_binary(), share, 200.0)
        unit = max(unit, loading_seconds())
        told = f"trouped: ready after {took:.1f} s, {used:.2f} s of CPU"
        if etcd is not None:
            took, used, _ = started(tmp_path / "theirs", etcd, share, 60.0)
            told += f"; etcd: {took:.1f} s, {used:.2f} s"
    print(f"\nshare {share or 1}, {LOOPS * loops} loops beside it: {told}")  # noqa: T201

    assert used < LOADINGS_MAX * unit or not is_compiled, told
    for word in ("is stuck", "ended, restarting", "ended, starting a new one"):
        assert word not in log
