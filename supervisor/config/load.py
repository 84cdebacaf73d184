"""Builds a member's Config from the command line, the environment or the configuration file.

`parse` reads the command line first. If that names a configuration file, the settings come from the
file. Otherwise the ETCD_* environment variables supply the flags that were not given. `parse` then
validates the settings as etcd does before it opens any other file, and fills in the settings that
are derived from others.
"""

import os
from collections.abc import Mapping, Sequence

from trouped.base.settings import SETTINGS
from trouped.net.go_syntax import SECOND
from trouped.supervisor.config.command_line import (
    FlagValues,
    Unread,
    read_arguments,
    read_environment,
)
from trouped.supervisor.config.config import Config
from trouped.supervisor.config.defaults import complete
from trouped.supervisor.config.errors import ConfigError
from trouped.supervisor.config.flags import FLAGS, default_value, field_value
from trouped.supervisor.config.protection import RECIPIENT_FLAGS, check_protection
from trouped.supervisor.config.validation import validate


def parse(argv: Sequence[str], environ: Mapping[str, str]) -> Config:
    """Build the configuration from the arguments (without the program name) and the environment.

    This is for tools that supply the addresses themselves, so it leaves out `check_protection`.
    Raises ConfigError, HelpRequested or VersionRequested. Prints nothing and changes nothing.
    """
    return _built(_gathered(read_arguments(argv), environ))


def configured(arguments: FlagValues, environ: Mapping[str, str]) -> Config:
    """Build the configuration of a member that is about to start. Raises ConfigError."""
    settings = _gathered(arguments, environ)
    config = _built(settings)
    check_protection(config, settings)
    return config


def _gathered(settings: FlagValues, environ: Mapping[str, str]) -> FlagValues:
    """Return the settings from the file, or else from the arguments and the environment."""
    in_variable = environ.get(FLAGS["config-file"].variable, "")
    path = settings.values["config-file"] or in_variable
    variables = {
        name: text
        for name, text in sorted(environ.items())
        if name.upper().startswith(("ETCD_", "TROUPED_"))
    }
    if path:
        beside = {f"--{name}": texts for name, texts in settings.texts.items()}
        beside |= {name: (text,) for name, text in variables.items()}
        replaced, settings = settings.replaced, _from_file(str(path))
        settings.replaced = replaced
        reason = "flags and variables are ignored beside --config-file"
        settings.unread += [Unread(name, texts, reason) for name, texts in beside.items()]
        if in_variable != path and os.path.isfile(in_variable):
            settings.unread += _as_unread(in_variable)
    else:
        read_environment(settings, environ)
        _prepare_flags(settings)
        used = {FLAGS[name].variable for name in settings.explicit}
        settings.unread += [
            Unread(name, (text,), "no flag has this variable" if text else "it is empty")
            for name, text in variables.items()
            if name not in used
        ]
    return settings


def _as_unread(path: str) -> list[Unread]:
    """Return the settings of a file that ETCD_CONFIG_FILE names, but --config-file replaces."""
    settings, reason = _from_file(path), f"--config-file replaces {path}"
    values = {name: settings.values[name] for name in sorted(settings.explicit)}
    return [
        Unread(name, tuple(map(str, value if isinstance(value, tuple) else (value,))), reason)
        for name, value in values.items()
    ]


def _built(settings: FlagValues) -> Config:
    for name in sorted(settings.explicit):
        if warning := FLAGS[name].deprecation:
            settings.warnings.append((warning, {}))
    config = _raw_config(settings)
    validate(config)
    if settings.explicit.intersection(RECIPIENT_FLAGS):
        from trouped.supervisor.config.recipients import with_recipients  # it is optional

        config = with_recipients(config)
    return complete(config)


def _from_file(path: str) -> FlagValues:
    # Imported late to save start-up time: most members have no configuration file.
    from trouped.supervisor.config.config_file import read_config_file

    settings = read_config_file(path)
    values = settings.values
    discovers = values["discovery-srv"] or values["discovery-endpoints"]
    if discovers and values["initial-cluster"] == FLAGS["initial-cluster"].default:
        values["initial-cluster"] = ""
    for name in ("initial-cluster-state", "self-signed-cert-validity", "log-outputs"):
        values[name] = values[name] or default_value(FLAGS[name])
    values["config-file"] = path
    settings.notes.append(
        (
            "loaded server configuration, other configuration command line flags and "
            "environment variables will be ignored if provided",
            {"path": path},
        )
    )
    return settings


def _prepare_flags(settings: FlagValues) -> None:
    """Adjust flag values that etcd adjusts before validating them.

    The default of --advertise-client-urls is cleared if --listen-client-urls is given, and the
    default of --initial-cluster is cleared if discovery is used. The Raft read and write timeouts
    are raised to at least 5 seconds. Raises ConfigError for --discovery-fallback=proxy.
    """
    values, explicit = settings.values, settings.explicit
    if values["discovery-fallback"] == "proxy":
        raise ConfigError(
            'v2 proxy is deprecated, and --discovery-fallback can\'t be configured as "proxy"'
        )
    if "listen-client-urls" in explicit and "advertise-client-urls" not in explicit:
        values["advertise-client-urls"] = ()
    discovery = ("discovery-srv", "discovery-srv-name", "discovery-endpoints")
    if "initial-cluster" not in explicit and any(values[name] for name in discovery):
        values["initial-cluster"] = ""
    for name in ("raft-read-timeout", "raft-write-timeout"):
        value = values[name]
        assert isinstance(value, int)
        if value < 5 * SECOND:
            values[name] = 5 * SECOND
            settings.notes.append((f"{name} increased to minimum value: 5s", {}))


def _raw_config(settings: FlagValues) -> Config:
    """Return a Config with the values as given and the derived fields still empty."""
    values = settings.values
    return Config(
        **{flag.field: field_value(flag, values[name]) for name, flag in SETTINGS.items()},
        initial_cluster={},
        standby_gateways=0,
        saves_memory=False,
        cores=0,
        auto_compaction_seconds=0.0,
        auto_compaction_revisions=0,
        explicit=tuple(sorted(settings.explicit)),
        warnings=tuple(settings.warnings),
        notes=tuple(settings.notes),
    )
