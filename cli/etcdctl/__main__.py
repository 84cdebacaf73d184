"""The program behind `troupectl put`, `get`, `del` and `watch`."""

from __future__ import annotations

import sys
from collections.abc import Sequence

from trouped.cli.etcdctl.command_line import run_command
from trouped.cli.etcdctl.keys import DELETE, GET, PUT
from trouped.cli.etcdctl.watch import WATCH
from trouped.supervisor.spawn.process_title import hide_secret_arguments


def run(argv: Sequence[str]) -> int:
    """Run one command; return the exit code."""
    return run_command("troupectl", (PUT, GET, DELETE, WATCH), argv)


if __name__ == "__main__":
    hide_secret_arguments()
    sys.exit(run(sys.argv[1:]))
