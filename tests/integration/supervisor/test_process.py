"""What a process gets to live with: descriptors, and a root that is gone or has yet to adopt it."""

from __future__ import annotations

import resource
import subprocess
import sys

import pytest

from trouped.supervisor.config.errors import StartError
from trouped.supervisor.spawn.child import ORPHAN_EXIT_CODE, raise_descriptor_limit

pytestmark = pytest.mark.e2e

DEAD = "import sys; from trouped.supervisor.spawn.child import die_with; die_with(int(sys.argv[1]))"
ADOPTED = """
import os, time
from trouped.supervisor.spawn.child import become_subreaper, die_with
become_subreaper()
root = os.getpid()
begun, begins = os.pipe()
between = os.fork()
if between:
    os.waitpid(between, 0)
    child, status = os.waitpid(-1, 0)
    os._exit(os.waitstatus_to_exitcode(status))
if os.fork():
    os.read(begun, 1)
    time.sleep(0.3)  # it waits for a processor
    os._exit(0)
began = time.monotonic()
os.write(begins, b".")
die_with(root, os.getppid())
os._exit(5 if os.getppid() == root and time.monotonic() - began > 0.1 else 6)
"""


def test_a_child_whose_root_died_before_it_was_adopted_leaves() -> None:
    gone = subprocess.Popen([sys.executable, "-c", ""])
    gone.wait()

    child = subprocess.run([sys.executable, "-c", DEAD, str(gone.pid)], check=False)

    assert child.returncode == ORPHAN_EXIT_CODE


def test_a_root_that_is_only_a_zombie_adopts_nobody() -> None:
    with subprocess.Popen([sys.executable, "-c", ""], stdout=subprocess.PIPE) as gone:
        assert gone.stdout is not None
        gone.stdout.read()  # it has ended, and nobody has waited for it
        child = subprocess.run([sys.executable, "-c", DEAD, str(gone.pid)], check=False)

    assert child.returncode == ORPHAN_EXIT_CODE


def test_a_child_waits_until_who_made_it_has_gone_however_long_that_takes() -> None:
    assert subprocess.run([sys.executable, "-c", ADOPTED], check=False).returncode == 5


def test_a_limit_of_descriptors_that_cannot_be_raised_is_taken_as_it_is(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """As where a container may have more than fs.nr_open, which was lowered after its start."""

    def refuse(which: int, limits: tuple[int, int]) -> None:
        raise ValueError("not allowed to raise maximum limit")

    monkeypatch.setattr(resource, "setrlimit", refuse)
    monkeypatch.setattr(resource, "getrlimit", lambda _: (1024, 1 << 20))
    raise_descriptor_limit()

    monkeypatch.setattr(resource, "getrlimit", lambda _: (100, 1 << 20))
    with pytest.raises(StartError, match="please set higher: 100 "):
        raise_descriptor_limit()
