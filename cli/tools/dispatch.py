"""Routes the `troupectl` commands that parse their own arguments, here called tools.

Each tool is imported on demand, so that no command is slowed down by the imports of another.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

TOOLS: Final = ("isolate", "scenario", "snapshot", "backup", "follow", "defrag", "leave")
KEY_COMMANDS: Final = ("put", "get", "del", "watch")
SPACE_COMMANDS: Final = ("usage", "hot")
SPACE_TOOL: Final = "space"
KEY_TOOL: Final = "etcdctl"
BOOLEAN_FLAGS: Final = (
    "--debug",
    "--hex",
    "--insecure-discovery",
    "--insecure-skip-tls-verify",
    "--insecure-transport",
)
"""etcdctl's global flags that take no separate value."""


def _command_position(argv: Sequence[str]) -> int:
    position = 0
    while position < len(argv) and (word := argv[position]).startswith("-"):
        is_alone = "=" in word or word in (*BOOLEAN_FLAGS, "-h", "--help")
        position += 1 if is_alone or (word[:2] != "--" and len(word) > 2) else 2
    return position


def command_first(argv: Sequence[str]) -> list[str]:
    """Move `top` or `trace` before the flags, which users of etcdctl often write first."""
    position = _command_position(argv)
    if position >= len(argv) or argv[position] not in ("top", "trace"):
        return list(argv)
    return [argv[position], *argv[:position], *argv[position + 1 :]]


def other_program(argv: Sequence[str]) -> tuple[str, list[str]] | None:
    """Return the name of the tool that handles `argv`, and the arguments to pass to that tool.

    A tool is a command with its own argument parser, such as `snapshot` or `put`. Returns None for
    all other commands. As with etcdctl and etcdutl, flags may precede the command's name.
    """
    position = _command_position(argv)
    name = argv[position] if position < len(argv) else ""
    if name in KEY_COMMANDS:
        return KEY_TOOL, list(argv)
    if name in SPACE_COMMANDS:
        return SPACE_TOOL, list(argv)
    if name in TOOLS:
        return name, [*argv[:position], *argv[position + 1 :]]
    return None


def run_tool(tool: str, argv: Sequence[str]) -> int:
    """Import and run a `troupectl` command that parses its own arguments; return its exit code.

    `tool` and `argv` are the name and the arguments that `other_program` returned.
    """
    if tool == "isolate":
        from trouped.cli.tools import isolate

        return isolate.run(argv)
    if tool == "defrag":
        from trouped.cli.tools import defrag

        return defrag.run(argv)
    from trouped.supervisor.spawn.process_title import hide_secret_arguments

    hide_secret_arguments()  # the remaining tools accept passwords and tokens
    if tool == "scenario":
        from trouped.cli.tools import scenario

        return scenario.run(argv)
    if tool == "leave":
        from trouped.cli.tools import leave

        return leave.run(argv)
    if tool == SPACE_TOOL:
        from trouped.cli.tools import space

        return space.run(argv)
    if tool == "follow":
        from trouped.cli.tools import follow

        return follow.run(argv)
    if tool == "backup":
        from trouped.cli.tools import backup

        return backup.run(argv)
    if tool == "snapshot":
        from trouped.cli.tools import snapshot

        return snapshot.run(argv)
    from trouped.cli.etcdctl import key_commands

    return key_commands.run(argv)
