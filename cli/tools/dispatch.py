"""The commands of `troupectl` that are programs of their own, and the handover to them.

They need the layers above this one, so they replace this process instead of being imported.
"""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Sequence
from typing import Final, NoReturn

PROGRAMS: Final = {
    "isolate": "trouped.cli.tools.isolate",
    "snapshot": "trouped.cli.tools.snapshot",
    "defrag": "trouped.cli.tools.defrag",
}
KEY_COMMANDS: Final = ("put", "get", "del", "watch")
KEY_PROGRAM: Final = "trouped.cli.etcdctl"
BOOLEAN_FLAGS: Final = (
    "--debug",
    "--hex",
    "--insecure-discovery",
    "--insecure-skip-tls-verify",
    "--insecure-transport",
)
"""etcdctl's global flags that take no separate value."""


def other_program(argv: Sequence[str]) -> tuple[str, list[str]] | None:
    """Return the module and the arguments of the program that runs a command line, if any does.

    As with etcdctl and etcdutl, flags may stand before the command's name.
    """
    position = 0
    while position < len(argv) and (word := argv[position]).startswith("-"):
        is_alone = "=" in word or word in (*BOOLEAN_FLAGS, "-h", "--help")
        position += 1 if is_alone or (word[:2] != "--" and len(word) > 2) else 2
    name = argv[position] if position < len(argv) else ""
    if name in KEY_COMMANDS:
        return KEY_PROGRAM, list(argv)
    if name in PROGRAMS:
        return PROGRAMS[name], [*argv[:position], *argv[position + 1 :]]
    return None


def add_arguments(command: argparse.ArgumentParser) -> None:
    """Declare what `troupectl isolate` takes."""
    command.add_argument("actor", help="such as applier, raft-node, lessor, gateway-0")
    command.add_argument("--data-dir", default="", help="start on a copy of this (default: empty)")
    command.add_argument("--script", metavar="FILE", help="lines to carry out; - is standard input")
    command.add_argument("--replay", metavar="FILE", help="what tap --values --json has printed")
    command.add_argument("--seconds", type=float, default=0.0, help="end after so long")
    command.add_argument("--keep", metavar="FOLDER", help="leave data and log there")
    command.add_argument("--json", action="store_true", help="changes nothing: it is all JSON")
    command.add_argument("flags", nargs="*", metavar="-- FLAG", help="flags of trouped")


def hand_over(program: str, argv: Sequence[str]) -> NoReturn:
    """Replace this process by a Python module that is run with these arguments."""
    sys.stdout.flush()
    os.execv(sys.executable, [sys.executable, "-P", "-m", program, *argv])
