"""What is seen to before anything else is imported."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from trouped.pytest_trouped.member import trouped_binary
from trouped.supervisor.root import _reason

OWN_END = "import trouped.supervisor.spawn.pid1, os, sys; os.kill(os.getpid(), int(sys.argv[1]))"
SURVIVOR = """
import trouped.supervisor.spawn.pid1, os, signal
for number in trouped.supervisor.spawn.pid1.IGNORED:
    os.kill(os.getpid(), number)
os.execvp("sh", ["sh", "-c", "kill -USR1 $$; kill -PWR $$; kill -40 $$; exit 7"])
"""
FIRST_FREE = """
import trouped.supervisor.spawn.pid1, os, sys
open(sys.argv[1], "w").write(str(os.open(os.devnull, os.O_RDONLY)))
"""


@pytest.mark.e2e
@pytest.mark.parametrize(("number", "code"), [(signal.SIGTERM, 143), (signal.SIGINT, 130)])
def test_a_process_ends_when_told_from_the_first_moment_on(number: int, code: int) -> None:
    """As PID 1 it would live on otherwise: the kernel drops what has no handler."""
    command = [sys.executable, "-c", OWN_END, str(int(number))]

    ended = subprocess.run(command, check=False, capture_output=True)

    assert (ended.returncode, ended.stderr) == (code, b"")


@pytest.mark.e2e
def test_what_go_ignores_is_ignored_by_it_and_by_what_it_starts() -> None:
    assert subprocess.run([sys.executable, "-c", SURVIVOR], check=False).returncode == 7


@pytest.mark.e2e
def test_signals_that_were_blocked_for_it_reach_it() -> None:
    """Whoever starts programs from a thread may have blocked them all; Go asks for them again."""
    command = [sys.executable, "-c", OWN_END, str(int(signal.SIGTERM))]
    before = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        ended = subprocess.run(command, check=False)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)

    assert ended.returncode == 143


@pytest.mark.e2e
@pytest.mark.parametrize("closed", ["", "<&-", "<&- >&-", ">&- 2>&-", "<&- >&- 2>&-"])
def test_the_first_three_descriptors_are_open(tmp_path: Path, closed: str) -> None:
    script, found = tmp_path / "script.py", tmp_path / "found"
    script.write_text(FIRST_FREE)

    command = f'exec "$0" "$1" "$2" {closed}'
    subprocess.run(["sh", "-c", command, sys.executable, script, found], check=True)

    assert int(found.read_text()) == 3 + 1  # the file that is written to is 3


@pytest.mark.e2e
def test_who_shares_a_file_with_the_log_writes_behind_its_lines(tmp_path: Path) -> None:
    script = (
        f"{{ echo one; {trouped_binary()} --name a --initial-cluster b=http://x:1; echo two; }}"
    )

    subprocess.run(["sh", "-c", f"{script} > log 2>&1"], cwd=tmp_path, check=True)

    first, *log, last = (tmp_path / "log").read_text().splitlines()
    assert (first, last) == ("one", "two")
    assert json.loads(log[-1])["error"].startswith("couldn't find local name")


@pytest.mark.parametrize(
    ("status", "words"),
    [(9, "killed by SIGKILL"), (40, "killed by signal 40"), (64, "killed by signal 64")],
)
def test_any_signal_has_a_name(status: int, words: str) -> None:
    assert _reason(status) == words
