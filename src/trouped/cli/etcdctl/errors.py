"""The errors that end a command, with etcdctl's message format and exit codes."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from trouped.base.start_error import StartError

FAILED: Final = 1
BAD_CONNECTION: Final = 2
BAD_FEATURE: Final = 4
INTERRUPTED: Final = 5
BAD_ARGUMENTS: Final = 128


class CommandError(Exception):
    """Ends the command with `Error: <text>` and its notes on standard error, and an exit code."""

    def __init__(self, text: str, exit_code: int = FAILED) -> None:
        super().__init__(text)
        self.exit_code = exit_code


class UsageError(CommandError):
    """The command's arguments are invalid or conflict with each other."""

    def __init__(self, text: str) -> None:
        super().__init__(text, BAD_ARGUMENTS)


@contextmanager
def failing_on(*expected: type[Exception]) -> Iterator[None]:
    """Turn these exceptions into a CommandError with the same text. It is also a decorator."""
    try:
        yield
    except expected as error:
        failure = CommandError(str(error))
        if isinstance(error, StartError) and error.advice:
            failure.add_note(f"Advice: {error.advice}.")
        raise failure from error
