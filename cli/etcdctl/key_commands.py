"""The entry point of `troupectl put`, `get`, `del` and `watch`."""

from __future__ import annotations

from collections.abc import Sequence

from trouped.cli.etcdctl.command_line import run_command
from trouped.cli.etcdctl.keys import DELETE, GET, PUT
from trouped.cli.etcdctl.watch import WATCH


def run(argv: Sequence[str]) -> int:
    """Run one command; return the exit code."""
    return run_command("troupectl", (PUT, GET, DELETE, WATCH), argv)
