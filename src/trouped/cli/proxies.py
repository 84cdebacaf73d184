"""The subcommands `trouped gateway` and `trouped grpc-proxy`, with etcd's usage and exit codes.

Unlike a cluster member, each proxy runs as a single process, without actors or a supervisor. A
proxy has no state other than its connections, so a service manager such as systemd can simply
restart it. A proxy's module is imported only when its subcommand runs, so starting a member does
not load it.
"""

import gc
import sys
from collections.abc import Callable, Sequence
from difflib import get_close_matches
from importlib import import_module
from typing import Any, Final, NamedTuple

from trouped.base.start_error import StartError
from trouped.cli.proxy_flags import GATEWAY, GRPC_PROXY, NOT_BUILT
from trouped.supervisor.config.errors import HelpRequested
from trouped.supervisor.config.pflag import (
    Option,
    OptionError,
    describe,
    read_options,
    replaced_options,
)
from trouped.supervisor.config.repeats import repeat_problems


class Command(NamedTuple):
    """A proxy subcommand. Its `module` has a function `start` that returns the exit code."""

    module: str
    about: str
    options: tuple[Option, ...]


COMMANDS: Final = {
    "gateway": Command("trouped.proxy.tcp_command", "start the gateway", GATEWAY),
    "grpc-proxy": Command("trouped.proxy.grpc.server", "start the grpc proxy", GRPC_PROXY),
}


def run(argv: Sequence[str]) -> int:
    """Run the sub-command that `argv` begins with until it is stopped; return the exit code."""
    name, *rest = argv
    command = COMMANDS[name]
    at = next((n for n, argument in enumerate(rest) if not argument.startswith("-")), None)
    if at is None or rest[at] != "start":
        return _without_start(name, command, rest)
    options = command.options
    start: Callable[[dict[str, Any]], int] = import_module(command.module).start
    usage = f"Usage:\n  trouped {name} start [flags]\n\nFlags:\n{describe(options, 'start')}"
    flags = [*rest[:at], *rest[at + 1 :]]
    try:
        values = read_options(options, flags)
    except HelpRequested:
        print(f"{command.about}\n\n{usage}", end="")
        return 0
    except OptionError as error:
        return _refuse(error, usage)
    gc.enable()  # it was turned off while modules were loaded
    try:
        if problems := "; ".join(repeat_problems(replaced_options(options, flags))):
            raise StartError(problems)
        for option in options:
            if option.usage == NOT_BUILT and values[option.name]:
                raise StartError(f"--{option.name} is {NOT_BUILT}")
        return start(values)
    except StartError as error:
        print(error, file=sys.stderr)
        return 1


def _without_start(name: str, command: Command, rest: Sequence[str]) -> int:
    """Print the usage of a subcommand that was run without `start`; return the exit code."""
    usage = (
        f"Usage:\n  trouped {name} [command]\n\n"
        f"Available Commands:\n  start       {command.about}\n\n"
        f"Flags:\n{describe((), name)}\n"
        f'Use "trouped {name} [command] --help" for more information about a command.\n'
    )
    try:
        read_options((), rest)
    except OptionError as error:
        return _refuse(error, usage)
    except HelpRequested:
        pass
    print(f"{name} related command\n\n{usage}", end="")
    if get_close_matches("start", rest):
        print(f"Did you mean `trouped {name} start`?", file=sys.stderr)
    return 0


def _refuse(error: OptionError, usage: str) -> int:
    print(f"Error: {error}\n{usage}\n{error}", file=sys.stderr)
    return 1
