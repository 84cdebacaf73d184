"""The settings of a member in a container, and checks of its memory, volume and variables."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from trouped.base.image import IN_CONTAINER
from trouped.base.start_error import StartError
from trouped.daemon.log_sink import LogSink
from trouped.policy.memory import needed_bytes
from trouped.supervisor.config.config import Config
from trouped.supervisor.volumes import volatility

PAGE_PORT: Final = "TROUPED_PAGE_PORT"
"""The environment variable that names the host's port for the status page."""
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
                advice=f"unset {variable}; set --initial-root-password-file instead, or run "
                "`etcdctl user add root` and `etcdctl auth enable` once the member runs",
            )


def published_page_port(environ: Mapping[str, str]) -> int:
    """Return the host's port for the status page, or 0 if none is given. Raises StartError."""
    text = environ.get(PAGE_PORT) or "0"
    if not (text.isascii() and text.isdigit() and len(text) <= 5 and int(text) <= 65535):
        raise StartError(
            f"{PAGE_PORT} is {text!r:.40}, which is not a port number",
            advice="set it to the port that the host publishes for the client port, or unset it",
        )
    return int(text)


def warn_if_unreachable(config: Config, environ: Mapping[str, str], sink: LogSink) -> None:
    """Log the flags to add if a member in a container has the default, loopback client URL."""
    if environ.get(IN_CONTAINER) and "listen-client-urls" not in config.explicit:
        sink.log(
            "warn",
            "listening on loopback only: clients outside this container cannot connect",
            advice="add --listen-client-urls=http://0.0.0.0:2379 "
            "--advertise-client-urls=http://localhost:2379",
        )


def warn_if_memory_is_short(config: Config, memory_bytes: int, sink: LogSink) -> None:
    """Log a warning if the member has less memory than it needs under load. 0 means unknown."""
    if 0 < memory_bytes < (needed := needed_bytes(config)):
        from trouped.observe import units  # imported late, to keep it out of the startup

        fewer = ", or lower --gateways" if config.gateways > 1 else ""
        sink.log(
            "warn",
            "too little memory: under load, the kernel will kill this member's processes",
            memory=units.size(memory_bytes),
            advice=f"raise the memory limit to at least {units.size(needed)}{fewer}",
        )


def warn_if_volatile(config: Config, sink: LogSink) -> None:
    """Log a warning if the data directory or the Raft log will not outlive the member."""
    if reason := volatility(config.data_dir, config.wal_dir):
        advice = "mount a persistent volume there, or choose another --data-dir"
        sink.log("warn", "the data will not outlive this member", reason=reason, advice=advice)
