"""Parses the proxy subcommands' flags and prints their usage by the rules of Go's pflag, like etcd.

1. A flag is `--name=value` or `--name value`; a boolean takes a value only after "=". `-h` is help.
2. If a flag is repeated, the last value wins, except that lists accumulate.
3. Positional arguments and all ETCD_* environment variables are ignored.
"""

from __future__ import annotations

import csv
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from trouped.net.go_syntax import (
    duration_error,
    format_duration,
    parse_bool,
    parse_duration,
    parse_int,
    parse_uint,
    quote,
)
from trouped.supervisor.config.errors import HelpRequested

HELP: Final = "-h, --help"


class OptionError(Exception):
    """An unknown flag or an invalid value. The message is pflag's."""


class Option(NamedTuple):
    """One command-line flag. `kind` is pflag's name for its type; durations are in nanoseconds."""

    name: str
    kind: str
    default: Any
    usage: str

    def read(self, text: str, before: Any) -> Any:
        """Parse a value; a list is appended to `before`. Raises ValueError with Go's message."""
        if self.kind == "duration":
            try:
                return parse_duration(text)
            except ValueError:
                raise ValueError(duration_error(text)) from None
        if self.kind == "strings":
            found = tuple(next(csv.reader([text]), ())) if text else ()
            return found if before is None else (*before, *found)
        if self.kind == "string":
            return text
        parser, function = _PARSERS[self.kind]
        try:
            return parser(text)
        except ValueError as error:
            reason = str(error).replace("parse error", "invalid syntax")
            raise ValueError(f"strconv.{function}: parsing {quote(text)}: {reason}") from None

    @property
    def shown_default(self) -> str:
        """The " (default ...)" suffix for the usage text; empty if the default is empty or zero."""
        if not self.default:
            return ""
        shown = str(self.default)
        if self.kind == "duration":
            shown = format_duration(self.default)
        elif self.kind == "string":
            shown = quote(self.default)
        elif self.kind == "strings":
            shown = f"[{','.join(self.default)}]"
        return f" (default {shown})"


_PARSERS: Final[dict[str, tuple[Callable[[str], object], str]]] = {
    "bool": (parse_bool, "ParseBool"),
    "int": (parse_int, "ParseInt"),
    "uint": (parse_uint, "ParseUint"),
    "uint32": (lambda text: parse_uint(text, 32), "ParseUint"),
}


def read_options(options: Sequence[Option], argv: Sequence[str]) -> dict[str, Any]:
    """Return the value of every option by its name. Raises OptionError and HelpRequested."""
    known = {option.name: option for option in options}
    given: dict[str, Any] = {}
    rest = list(argv)
    while rest:
        argument = rest.pop(0)
        if argument == "--":
            break
        if argument.startswith("--"):
            _read_option(known, given, argument, rest)
        elif argument.startswith("-") and len(argument) > 1:
            if argument[1] == "h":
                raise HelpRequested
            raise OptionError(f"unknown shorthand flag: '{argument[1]}' in {argument}")
    return {option.name: given.get(option.name, option.default) for option in options}


def _read_option(
    known: dict[str, Option], given: dict[str, Any], argument: str, rest: list[str]
) -> None:
    name, equals, text = argument[2:].partition("=")
    if not name or name.startswith("-"):
        raise OptionError(f"bad flag syntax: {argument}")
    option = known.get(name)
    if option is None:
        if name == "help":
            raise HelpRequested
        raise OptionError(f"unknown flag: --{name}")
    if not equals:
        if option.kind == "bool":
            text = "true"
        elif rest:
            text = rest.pop(0)
        else:
            raise OptionError(f"flag needs an argument: --{name}")
    try:
        given[name] = option.read(text, given.get(name))
    except ValueError as error:
        raise OptionError(f'invalid argument {quote(text)} for "--{name}" flag: {error}') from None


def describe(options: Sequence[Option], command: str) -> str:
    """Return the flags section of a usage text, sorted by name and aligned."""
    shown = {
        option.name: (
            f"      --{option.name}{'' if option.kind == 'bool' else ' ' + option.kind}",
            option.usage + option.shown_default,
        )
        for option in options
    }
    shown["help"] = (f"  {HELP}", f"help for {command}")
    width = max(len(head) for head, _ in shown.values())
    return "".join(
        f"{head:<{width}}   {shown[name][1]}\n" for name, (head, _) in sorted(shown.items())
    )
