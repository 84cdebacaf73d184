"""Parses and runs a command line by the rules of etcdctl and etcdutl (Go's cobra and pflag).

1. Flags may appear anywhere, even before the command's name. Everything after `--` is positional.
2. A boolean flag takes a value only after "=", as in `--skip-hash-check=true`.
3. A command that connects to a cluster reads the environment variable ETCDCTL_<FLAG> for each
   global flag that is not given.
"""

from __future__ import annotations

import os
import signal
import sys
import textwrap
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from trouped.cli.etcdctl.errors import FAILED, CommandError
from trouped.cli.etcdctl.global_flags import GLOBAL_FLAGS
from trouped.cli.output import describe, discard_unwritable_output, warn
from trouped.cli.pflag import Option, OptionError, read_options
from trouped.net.go_syntax import quote
from trouped.supervisor.config.errors import HelpRequested

SHORTHANDS: Final = {"w": "write-out", "d": "discovery-srv", "h": "help"}
HELP_COLUMNS: Final = 80


@dataclass(frozen=True, slots=True)
class Arguments:
    """A parsed command line."""

    positional: list[str]
    flags: dict[str, Any]
    """The value of every flag by name, defaults included. Durations are nanoseconds."""
    given: frozenset[str]
    """The flags that the command line or the environment has set."""
    has_dash: bool
    """Whether `--` ended the flags."""


@dataclass(frozen=True, slots=True)
class Command:
    """The definition of one command: its help, flags and handler. `run` raises CommandError."""

    name: str
    usage: str
    summary: str
    run: Callable[[Arguments], None]
    flags: tuple[Option, ...] = ()
    connects: bool = False
    """Whether the command connects to a cluster.

    A command that does not connect still accepts the global flags, but ignores most of them.
    """
    abbreviates: bool = False
    """Whether a flag may be abbreviated to a unique prefix, as in `--data` for `--data-dir`."""


def run_command(program: str, commands: Sequence[Command], argv: Sequence[str]) -> int:
    """Run the command that `argv` names; return the exit code."""
    command = None
    try:
        command, rest = _find_command(program, commands, argv)
        command.run(parse(command, rest, os.environ))
        sys.stdout.flush()  # here, so that a failure is handled below
    except HelpRequested:
        text = _command_help(program, command) if command else _program_help(program, commands)
        sys.stdout.write(text)
    except CommandError as error:
        warn(f"Error: {error}")
        return error.exit_code
    except OptionError as error:
        warn(f"Error: {error}")
        return FAILED
    except KeyboardInterrupt:
        return 128 + signal.SIGINT
    except BrokenPipeError:  # as in `get --prefix | head`
        discard_unwritable_output()
        return 128 + signal.SIGPIPE
    except OSError as error:
        warn(f"Error: {describe(error)}")
        discard_unwritable_output()
        return FAILED
    return 0


def _find_command(
    program: str, commands: Sequence[Command], argv: Sequence[str]
) -> tuple[Command, list[str]]:
    """Return the command that the first positional argument names, and the other arguments."""
    flags = [*GLOBAL_FLAGS, *(flag for command in commands for flag in command.flags)]
    booleans = {f"--{flag.name}" for flag in flags if flag.kind == "bool"}
    position = 0
    while position < len(argv) and (word := argv[position]).startswith("-"):
        if word in ("-h", "--help"):
            raise HelpRequested
        has_value = "=" in word or word in booleans or (word[:2] != "--" and len(word) > 2)
        position += 1 if has_value else 2
    names = ", ".join(command.name for command in commands)
    if position >= len(argv):
        raise CommandError(f'"{program}" needs a command: {names}')
    for command in commands:
        if command.name == argv[position]:
            return command, [*argv[:position], *argv[position + 1 :]]
    raise CommandError(f'unknown command {quote(argv[position])} for "{program}"; it has {names}')


def parse(command: Command, argv: Sequence[str], environ: Mapping[str, str]) -> Arguments:
    """Parse one command's arguments. Raises OptionError and HelpRequested."""
    known = {flag.name: flag for flag in (*GLOBAL_FLAGS, *command.flags)}
    positional: list[str] = []
    settings: list[str] = []  # each as --name or --name=value
    has_dash = False
    words = iter(argv)
    for word in words:
        if word == "--":
            has_dash = True
            positional += words
        elif word == "-" or not word.startswith("-"):
            positional.append(word)
        else:
            name, equals, text = _long_form(word).partition("=")
            if command.abbreviates and name not in known:
                name = _completed(name, command)
            if not equals and name in known and known[name].kind != "bool":
                value = next(words, None)
                equals, text = ("", "") if value is None else ("=", value)
            settings.append(f"--{name}{equals}{text}")
    flags = read_options(list(known.values()), settings)
    given = {setting[2:].partition("=")[0] for setting in settings}
    for flag in GLOBAL_FLAGS if command.connects else ():
        variable = f"ETCDCTL_{flag.name.upper().replace('-', '_')}"
        if flag.name not in given and (text := environ.get(variable, "")):
            try:
                flags[flag.name] = flag.read(text, None)
            except ValueError as error:
                raise OptionError(f"invalid value {quote(text)} for {variable}: {error}") from None
            given.add(flag.name)
    return Arguments(positional, flags, frozenset(given), has_dash)


def _long_form(word: str) -> str:
    """Return a flag in its long form, without dashes. Raises OptionError.

    For example, `-wjson` becomes `write-out=json`.
    """
    if word.startswith("--"):
        if word[2] in "-=":
            raise OptionError(f"bad flag syntax: {word}")
        return word[2:]
    if word[1] not in SHORTHANDS:
        raise OptionError(f"unknown shorthand flag: '{word[1]}' in {word}")
    return SHORTHANDS[word[1]] + (f"={word[2:].removeprefix('=')}" if word[2:] else "")


def _completed(prefix: str, command: Command) -> str:
    """Expand an abbreviated flag name; return `prefix` unchanged if no unique flag matches.

    The command's own flags take precedence over the global flags.
    """
    for flags in (command.flags, GLOBAL_FLAGS):
        matches = [flag.name for flag in flags if flag.name.startswith(prefix)]
        if len(matches) == 1:
            return matches[0]
    return prefix


def _program_help(program: str, commands: Sequence[Command]) -> str:
    lines = [f"usage: {program} COMMAND [flags]", "", "commands:"]
    lines += [f"  {command.name:<9}{command.summary}" for command in commands]
    return "\n".join([*lines, "", f"{program} COMMAND --help lists a command's flags.", ""])


def _command_help(program: str, command: Command) -> str:
    summary = f"{command.summary[0].upper()}{command.summary[1:]}."
    parts = [f"usage: {program} {command.name} [flags] {command.usage}".rstrip(), summary]
    if command.flags:
        parts.append(_flags_help("flags:", command.flags))
    if command.connects:
        title = "global flags (also variables: --dial-timeout is ETCDCTL_DIAL_TIMEOUT):"
        parts.append(_flags_help(title, GLOBAL_FLAGS))
    return "\n\n".join(parts) + "\n"


def _flags_help(title: str, flags: Sequence[Option]) -> str:
    letters = {name: f"-{letter}, " for letter, name in SHORTHANDS.items()}
    indent = " " * 6
    lines = [title]
    for flag in flags:
        kind = "" if flag.kind == "bool" else f" {flag.kind}"
        lines.append(f"  {letters.get(flag.name, '')}--{flag.name}{kind}")
        text = flag.usage + ("" if flag.kind == "bool" else flag.shown_default)
        lines += textwrap.wrap(
            text,
            HELP_COLUMNS,
            initial_indent=indent,
            subsequent_indent=indent,
            break_on_hyphens=False,
        )
    return "\n".join(lines)
