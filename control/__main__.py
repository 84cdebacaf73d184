"""The console command `troupectl`. It exits with 1 if the member is unhealthy or not found."""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Sequence
from io import TextIOWrapper

from trouped.control.arguments import parser as parser
from trouped.control.arguments import run_directory
from trouped.control.isolate import hand_over, other_program
from trouped.transport.run_directory import RunDirectoryError


def main() -> None:
    """Run the command line."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, TextIOWrapper):  # a terminal that knows no arrows gets question marks
            stream.reconfigure(errors="replace")
    sys.exit(run(sys.argv[1:]))


def run(argv: Sequence[str]) -> int:
    """Run one command; return the exit code."""
    if (program := other_program(argv)) is not None:
        hand_over(*program)
    if not argv:
        parser().print_help(sys.stderr)
        return 2
    arguments = parser().parse_args(argv)
    try:
        if arguments.command == "health":
            return _health(arguments)
        from trouped.control import commands

        return commands.run(arguments)
    except RunDirectoryError as error:
        print(f"troupectl: {error}", file=sys.stderr)
        return 1


def _health(arguments: argparse.Namespace) -> int:
    """Loads next to nothing: containers ask every few seconds."""
    from trouped.control import health

    name, urls, (cert, key) = health.member(run_directory(arguments))
    found = health.health(
        urls,
        timeout=arguments.timeout,
        serializable=arguments.serializable,
        cert=arguments.cert or cert,
        key=arguments.key if arguments.cert else key,
    )
    words = "is healthy" if found["healthy"] else f"is unhealthy: {found['reason']}"
    print(json.dumps(found) if arguments.json else f"{found['url'] or name} {words}")
    return 0 if found["healthy"] else 1


if __name__ == "__main__":
    main()
