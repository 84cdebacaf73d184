"""Progress bars on a real terminal, and their absence elsewhere."""

import os
import re
import subprocess
import sys

import pytest

from tests.support.member.backup import TROUPECTL
from tests.support.terminal import on_terminal
from trouped.pytest_trouped.member import Member

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
ERASE_LINE = b"\x1b[2K"
SLOW_WORK = """
import time
from trouped.cli.render.progress import ESTIMATE_SECONDS, progress_bar
with progress_bar() as bar:
    bar.update("saving", 0, 4 << 20)
    time.sleep(ESTIMATE_SECONDS)
    bar.update("saving", 1 << 20, 4 << 20)
"""


def test_snapshot_save_and_restore_draw_a_bar(tmp_path):
    path = tmp_path / "backup.db"
    with Member(tmp_path / "member") as member:
        code, output, screen = on_terminal(
            TROUPECTL, "snapshot", "save", path, f"--endpoints={member.endpoint}"
        )
    assert (code, output.splitlines()[0]) == (0, f"Snapshot saved at {path}".encode())
    assert re.search(rb"saving .* (\S+ KiB) of \1", screen)
    assert screen.endswith(ERASE_LINE)

    code, output, screen = on_terminal(
        TROUPECTL, "snapshot", "restore", path, f"--data-dir={tmp_path}/new"
    )
    assert (code, output) == (0, b"")
    assert re.search(rb"loading .* (\S+ KiB) of \1", screen)
    assert b"\trestored snapshot\t" in screen.rpartition(ERASE_LINE)[2]


def test_narrow_terminal_shows_the_time_left():
    screen = on_terminal(sys.executable, "-c", SLOW_WORK, COLUMNS="50")[2]
    assert re.search(rb"saving .* 1.0 MiB of 4.0 MiB, about \d+ s left", screen)


def test_dumb_terminal_gets_no_bar():
    code, _, screen = on_terminal(sys.executable, "-c", SLOW_WORK, TERM="dumb")
    assert (code, screen.strip()) == (0, b"")


def test_pipe_gets_no_bar_even_if_colour_is_forced():
    command, environ = [sys.executable, "-c", SLOW_WORK], os.environ | {"FORCE_COLOR": "1"}
    assert subprocess.check_output(command, stderr=subprocess.STDOUT, env=environ) == b""
