"""Builds a member's Config from the command line, the environment or the configuration file.

`parse` reads the command line first. If that names a configuration file, the settings come from the
file. Otherwise the ETCD_* environment variables supply the flags that were not given. `parse` then
validates the settings as etcd does before it opens any other file, and fills in the settings that
are derived from others.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from trouped.base.settings import SETTINGS
from trouped.net.go_syntax import SECOND
from trouped.supervisor.config.command_line import FlagValues, read_arguments, read_environment
from trouped.supervisor.config.config import Config
from trouped.supervisor.config.config_file import read_config_file
from trouped.supervisor.config.defaults import complete
from trouped.supervisor.config.errors import ConfigError
from trouped.supervisor.config.flags import FLAGS, default_value, field_value
from trouped.supervisor.config.validation import validate

_RECIPIENT_FLAGS: Final = ("backup-recipient", "backup-recipients-file")


def parse(argv: Sequence[str], environ: Mapping[str, str]) -> Config:
    """Build the configuration from the arguments (without the program name) and the environment.

    Raises ConfigError, HelpRequested or VersionRequested. Prints nothing and changes nothing.
    """
    return configured(read_arguments(argv), environ)


def configured(settings: FlagValues, environ: Mapping[str, str]) -> Config:
    """Build the configuration from parsed arguments and the environment. Raises ConfigError."""
    path = settings.values["config-file"] or environ.get(FLAGS["config-file"].variable, "")
    mentioned = [*settings.explicit, *(name for name in environ if name.startswith("ETCD_"))]
    if path:
        ignored, settings = settings, _from_file(str(path))
        _check_password_not_ignored(ignored, environ, settings)
    else:
        read_environment(settings, environ)
        _prepare_flags(settings)
    for name in sorted(settings.explicit):
        if warning := FLAGS[name].deprecation:
            settings.warnings.append((warning, {}))
    config = _raw_config(settings)
    validate(config)
    if settings.explicit.intersection(_RECIPIENT_FLAGS):
        from trouped.supervisor.config.recipients import with_recipients  # it is optional

        config = with_recipients(config)
    elif config.backup_url:
        _check_recipients_not_ignored([*mentioned, *settings.file_keys])
    return complete(config)


def _check_recipients_not_ignored(names: Sequence[str]) -> None:
    """Raise ConfigError if a setting that has no effect was meant to encrypt the backup."""
    for name in sorted(names):
        if "backup" in name.lower() and "recipient" in name.lower():
            raise ConfigError(
                f"{name} is empty, misspelled, or ignored beside --config-file, so the backup "
                "would not be encrypted: set backup-recipient or backup-recipients-file, or "
                f"remove {name}"
            )


def _check_password_not_ignored(
    flags: FlagValues, environ: Mapping[str, str], file: FlagValues
) -> None:
    """Raise ConfigError if ignoring the flags and variables would leave the cluster open."""
    name = "initial-root-password-file"
    if (flags.values[name] or environ.get(FLAGS[name].variable)) and not file.values[name]:
        raise ConfigError(f"--{name} is ignored beside --config-file: set it in that file")


def _from_file(path: str) -> FlagValues:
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
