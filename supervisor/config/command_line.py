"""Parses the command line and the environment as Go's flag package and etcd's pkg/flags do.

1. `-x` and `--x` are equivalent. A value is given as `--x=v` or `--x v`; a boolean flag accepts
   only the first form.
2. If a flag is repeated, the last value wins, unless the flag `accumulates`. protection.py may
   refuse that. Parsing stops at the first non-flag argument.
3. An environment variable is used if its flag is absent. An empty variable counts as unset.
4. Setting both a flag and its variable is a fatal error, because the precedence would be unclear.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from trouped.base.flag import Flag, Kind
from trouped.base.redaction import HIDDEN, redact_flag
from trouped.net.go_syntax import quote
from trouped.supervisor.config.errors import ConfigError, HelpRequested, VersionRequested
from trouped.supervisor.config.flags import FLAGS, Value, default_value, read_value
from trouped.supervisor.config.pflag import DASH, OptionError, scan
from trouped.supervisor.config.usage import help_text, version_text

SUBCOMMANDS: Final = ("gateway", "grpc-proxy")
"""Subcommands that run a proxy (see proxy/) instead of a member. They parse their own flags."""
CONFLICT: Final = (
    "conflicting environment variable is shadowed by corresponding command-line flag "
    "(either unset environment variable or disable flag))"
)


class Unread(NamedTuple):
    """A flag, variable or file key that was given, but whose value the member does not use."""

    name: str
    """As the operator wrote it. The levels of a file's key are joined with dots."""
    texts: tuple[str, ...]
    reason: str


@dataclass(slots=True)
class FlagValues:
    """The flag values read from the command line, the environment or the configuration file.

    It also collects the log messages that arise while reading them, because logging is not set up
    yet.
    """

    values: dict[str, Value] = field(
        default_factory=lambda: {name: default_value(flag) for name, flag in FLAGS.items()}
    )
    explicit: set[str] = field(default_factory=set)
    """Names of the flags that were set explicitly."""
    texts: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """The values of the flags as they were typed, without those that a later one has replaced."""
    unread: list[Unread] = field(default_factory=list)
    replaced: list[str] = field(default_factory=list)
    """The flags whose value a later, different one has replaced."""
    warnings: list[tuple[str, dict[str, object]]] = field(default_factory=list)
    notes: list[tuple[str, dict[str, object]]] = field(default_factory=list)
    """Messages to log at level info, each as (message, fields)."""

    def set(self, flag: Flag, text: str) -> None:
        """Parse `text` and store it as the flag's value. Raises ValueError if it is invalid."""
        if flag.kind is Kind.IGNORED:
            fields: dict[str, object] = {"flag-name": flag.name}
            self.warnings.append(("flag is no longer supported - ignoring", fields))
        else:
            before = self.values[flag.name]
            self.values[flag.name] = value = read_value(flag, text, before)
            if any(self.texts.get(flag.name, ())) and value != before and not flag.accumulates:
                self.replaced.append(flag.name)
        self.explicit.add(flag.name)
        earlier = self.texts.get(flag.name, ()) if flag.accumulates else ()
        self.texts[flag.name] = (*earlier, text)


def read_arguments(argv: Sequence[str]) -> FlagValues:
    """Parse the arguments (without the program name) of a command that starts a member.

    Raises HelpRequested for --help, VersionRequested for --version, and ConfigError if the
    arguments are malformed.
    """
    settings = FlagValues()
    try:
        for name, text in scan(argv, FLAGS.get, shorthands=False):
            if not name:
                raise ConfigError(f'"{text}" is not a valid flag')
            if name != DASH:
                _set_flag(settings, name, text)
    except OptionError as error:
        raise _usage_error(str(error), error.name) from None
    except HelpRequested:
        raise HelpRequested(help_text()) from None
    if settings.values["version"]:
        raise VersionRequested(version_text())
    return settings


def _set_flag(settings: FlagValues, name: str, value: str) -> None:
    flag = FLAGS[name]
    try:
        settings.set(flag, value)
    except ValueError as error:
        kind = "boolean value" if flag.kind is Kind.BOOL else "value"
        subject = f"-{name}" if flag.kind is Kind.BOOL else f"flag -{name}"
        text = f"invalid {kind} {quote(value)} for {subject}: {error}"
        raise _usage_error(text, name) from None


def _usage_error(text: str, name: str) -> ConfigError:
    """Build the error for a malformed or unknown flag `name`.

    The message is etcd's `text`, followed by help for that one flag. etcd prints its full usage
    there instead.
    """
    from trouped.supervisor.config.hints import about_flag

    return ConfigError.plain(f"{text}\n\n{about_flag(name)}", 2)


def read_environment(settings: FlagValues, environ: Mapping[str, str]) -> None:
    """Apply ETCD_* variables to the flags that are not on the command line.

    Raises ConfigError (exit code 1) for an invalid value, or for a variable whose flag is also on
    the command line. Unknown variables produce a warning.
    """
    given = {FLAGS[name].variable for name in settings.explicit}
    used: set[str] = set()
    failure: ConfigError | None = None
    environ = dict(environ)
    version = environ.pop("ETCD_VERSION", "")
    if version:
        settings.warnings.append(
            (
                "cannot set special environment variable",
                {"key": "ETCD_VERSION", "value": version},
            )
        )
    for flag in sorted(FLAGS.values(), key=lambda flag: flag.name):
        text = environ.get(flag.variable, "")
        if not text or flag.variable in given or flag.variable in used:
            continue
        used.add(flag.variable)
        try:
            settings.set(flag, text)
        except ValueError as error:
            failure = ConfigError(f"invalid value {quote(text)} for {flag.variable}: {error}")
            continue
        shown = _loggable(flag.variable, text)
        fields: dict[str, object] = {"variable-name": flag.variable, "variable-value": shown}
        settings.notes.append(("recognized and used environment variable", fields))
    _check_environment(settings, environ, given, used)
    if failure is not None:
        raise failure


def _check_environment(
    settings: FlagValues, environ: Mapping[str, str], given: set[str], used: set[str]
) -> None:
    for variable, text in environ.items():
        if variable in used:
            continue
        if variable in given:
            raise ConfigError(
                f"{CONFLICT}: {variable}",
                level="fatal",
                msg=CONFLICT,
                fields={"environment-variable": variable},
            )
        if variable.startswith("ETCD_"):
            entry = f"{variable}={_loggable(variable, text)}"
            fields: dict[str, object] = {"environment-variable": entry}
            settings.warnings.append(("unrecognized environment variable", fields))


def _loggable(variable: str, text: str) -> str:
    """Return a variable's value for logging. Unlike etcd, trouped hides secrets."""
    if ("PASSWORD" in variable or "SECRET" in variable) and not variable.endswith("_FILE"):
        return HIDDEN
    name = variable.removeprefix("ETCD_").lower().replace("_", "-")
    if "token" in name and name not in FLAGS:  # perhaps a misspelled ETCD_DISCOVERY_TOKEN
        return HIDDEN
    return redact_flag(name, text)
