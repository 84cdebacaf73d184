"""The entry point of `troupectl`, the tool for keys, backups and inspecting a local member.

A command that needs a local member exits with 1 if it finds none. `troupectl health` also exits
with 1 if the member is unhealthy.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from io import TextIOWrapper

from trouped.cli.arguments import parser as parser
from trouped.cli.tools.dispatch import command_first, other_program, run_tool
from trouped.transport.local.run_directory import RunDirectoryError


def main() -> None:
    """Run the command line."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, TextIOWrapper):  # print "?" for symbols that the terminal lacks
            stream.reconfigure(errors="replace")
    sys.exit(run(sys.argv[1:]))


def run(argv: Sequence[str]) -> int:
    """Run one command; return the exit code."""
    if (tool := other_program(argv)) is not None:
        return run_tool(*tool)
    if not argv:
        parser().print_help(sys.stderr)
        return 2
    arguments = parser().parse_args(command_first(argv))
    try:
        if arguments.command == "health":
            from trouped.cli import health

            return health.run(arguments)
        from trouped.cli import commands

        return commands.run(arguments)
    except RunDirectoryError as error:
        print(f"troupectl: {error}", file=sys.stderr)
        return 1


if __name__ == "__main__":
    main()
