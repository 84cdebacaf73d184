"""Startup checks for settings that users bring along from etcd's container images."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from trouped.supervisor.config.config import Config
from trouped.supervisor.config.errors import StartError
from trouped.supervisor.logs.sink import LogSink

IN_CONTAINER: Final = "TROUPED_IN_CONTAINER"
"""The environment variable that trouped's image sets."""
ROOT_PASSWORD_VARIABLES: Final = ("ETCD_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD_FILE")


def refuse_root_password(environ: Mapping[str, str]) -> None:
    """Raise StartError if a variable asks for authentication, as it does in Bitnami's image.

    A member that ignored the variable would serve every client, while its operator believed that
    it required a password.
    """
    for variable in ROOT_PASSWORD_VARIABLES:
        if environ.get(variable):
            raise StartError(
                f"{variable} is set, but trouped does not enable authentication from a variable",
                advice=f"unset {variable}; once the member runs, enable authentication with "
                "`etcdctl user add root` and `etcdctl auth enable`",
            )


def warn_if_unreachable(config: Config, environ: Mapping[str, str], sink: LogSink) -> None:
    """Log the flags to add if a member in a container has the default, loopback client URL."""
    if environ.get(IN_CONTAINER) and "listen-client-urls" not in config.explicit:
        sink.log(
            "warn",
            "listening on loopback only: clients outside this container cannot connect",
            advice="add --listen-client-urls=http://0.0.0.0:2379 "
            "--advertise-client-urls=http://localhost:2379",
        )
