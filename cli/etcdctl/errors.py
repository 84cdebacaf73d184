"""The errors that end a command, with etcdctl's message format and exit codes."""

from __future__ import annotations

from typing import Final

FAILED: Final = 1
BAD_CONNECTION: Final = 2
BAD_FEATURE: Final = 4
INTERRUPTED: Final = 5
BAD_ARGUMENTS: Final = 128


class CommandError(Exception):
    """Ends the command with `Error: <text>` on standard error and an exit code."""

    def __init__(self, text: str, exit_code: int = FAILED) -> None:
        super().__init__(text)
        self.exit_code = exit_code


class UsageError(CommandError):
    """The command's arguments are invalid or conflict with each other."""

    def __init__(self, text: str) -> None:
        super().__init__(text, BAD_ARGUMENTS)
