"""Parses flags by the rules of Go's pflag, which etcdctl, etcdutl and etcd's proxies use.

1. Flags and positional arguments may be mixed. Everything after `--` is positional.
2. A flag is `--name=value` or `--name value`; a boolean takes a value only after "=". `-h` is help.
3. If a flag is repeated, the last value wins, except that lists accumulate.

etcd itself uses Go's flag package, which has no shorthands: `-name` means `--name`.

argparse cannot do this: it has no `--name=false`, refuses values that begin with a dash, and has
other error texts.
"""

import csv
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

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

if TYPE_CHECKING:
    from trouped.base.flag import Flag

DASH: Final = "--"


class OptionError(Exception):
    """An unknown flag or an invalid value. The message is Go's."""

    def __init__(self, text: str, name: str = "") -> None:
        super().__init__(text)
        self.name = name


class Option(NamedTuple):
    """One command-line flag. `kind` is pflag's name for its type; durations are in nanoseconds."""

    name: str
    kind: str
    default: Any
    usage: str
    alias: str = ""
    """Another name, or a shorthand with its dash, such as `-w`."""
    parse: Callable[[str], Any] | None = None
    """The parser for a `kind` that pflag does not have. It raises ValueError."""

    def read(self, text: str, before: Any) -> Any:
        """Parse a value; a list is appended to `before`. Raises ValueError with Go's message."""
        if self.parse is not None:
            return self.parse(text)
        if self.kind == "duration":
            try:
                return parse_duration(text)
            except ValueError:
                raise ValueError(duration_error(text)) from None
        if self.kind == "strings":
            try:
                found = tuple(next(csv.reader([text]), ()))
            except csv.Error:
                raise ValueError("expected a list on one line, separated by commas") from None
            return found if before is None else (*before, *found)
        if self.kind == "stringArray":
            return (*(before or ()), text)
        if self.kind == "string":
            return text
        parser, function = _PARSERS[self.kind]
        try:
            return parser(text)
        except ValueError as error:
            reason = str(error).replace("parse error", "invalid syntax")
            raise ValueError(f"strconv.{function}: parsing {quote(text)}: {reason}") from None

    @property
    def takes_no_argument(self) -> bool:
        """Whether a value must follow "="."""
        return self.kind == "bool"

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


def scan(
    argv: Sequence[str], find: Callable[[str], Option | Flag | None], *, shorthands: bool = True
) -> Iterator[tuple[str, str]]:
    """Yield `(name, value)` for a flag, `("", word)` for an argument, and `(DASH, "")` for `--`.

    `find` looks a flag up only when it is reached, so the result may depend on earlier arguments.
    Raises OptionError and HelpRequested.
    """
    words = iter(argv)
    for word in words:
        if word == DASH:
            yield DASH, ""
            yield from (("", rest) for rest in words)
        elif word == "-" or not word.startswith("-"):
            yield "", word
        else:
            name, text = _split(word, shorthands)
            if (option := find(name)) is None:
                raise _unknown(name, word, shorthands)
            if text is None:
                text = "true" if option.takes_no_argument else next(words, None)
            if text is None:
                dashes = DASH if shorthands else "-"
                raise OptionError(f"flag needs an argument: {dashes}{option.name}", name)
            yield name, text


def _split(word: str, shorthands: bool) -> tuple[str, str | None]:
    """Return a flag's name and attached value. A shorthand's name keeps its dash: `-w`."""
    if shorthands and not word.startswith(DASH):
        return word[:2], word[2:].removeprefix("=") if word[2:] else None
    rest = word[1:].removeprefix("-")
    if rest[0] in "-=":
        raise OptionError(f"bad flag syntax: {word}")
    name, equals, text = rest.partition("=")
    return name, text if equals else None


def _unknown(name: str, word: str, shorthands: bool) -> Exception:
    if name in ("-h" if shorthands else "h", "help"):
        return HelpRequested()
    if not shorthands:
        return OptionError(f"flag provided but not defined: -{name}", name)
    if name.startswith("-"):
        return OptionError(f"unknown shorthand flag: '{name[1]}' in {word}")
    return OptionError(f"unknown flag: --{name}")


def read_values(settings: Iterable[tuple[Option, str]]) -> dict[str, Any]:
    """Return the values of the flags that are set, by name. Raises OptionError."""
    values: dict[str, Any] = {}
    for option, text in settings:
        try:
            values[option.name] = option.read(text, values.get(option.name))
        except ValueError as error:
            flag = f'"--{option.name}" flag'
            raise OptionError(f"invalid argument {quote(text)} for {flag}: {error}") from None
    return values


def read_options(options: Sequence[Option], argv: Sequence[str]) -> dict[str, Any]:
    """Return every option's value, and ignore other arguments. Raises as `scan` does."""
    known = {option.name: option for option in options}
    settings = ((known[name], text) for name, text in scan(argv, known.get) if name in known)
    return {option.name: option.default for option in options} | read_values(settings)


def replaced_options(options: Sequence[Option], argv: Sequence[str]) -> Iterator[str]:
    """Yield the options that `read_options` has found with different values, except for lists."""
    known = {option.name: option for option in options if option.kind != "strings"}
    first: dict[str, Any] = {}
    for name, text in scan(argv, {option.name: option for option in options}.get):
        if name in known:
            value = known[name].read(text, None)
            if first.setdefault(name, value) != value:
                yield name


def describe(options: Sequence[Option], command: str) -> str:
    """Return the flags section of a usage text, sorted by name and aligned."""
    shown = {
        option.name: (
            f"      --{option.name}{'' if option.kind == 'bool' else ' ' + option.kind}",
            option.usage + option.shown_default,
        )
        for option in options
    }
    shown["help"] = ("  -h, --help", f"help for {command}")
    width = max(len(head) for head, _ in shown.values())
    return "".join(
        f"{head:<{width}}   {shown[name][1]}\n" for name, (head, _) in sorted(shown.items())
    )
