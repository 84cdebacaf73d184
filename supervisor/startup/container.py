"""The settings of a member in a container, and checks of its memory, volume and variables."""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from trouped.base.image import AS_ETCD, IN_CONTAINER
from trouped.base.start_error import StartError
from trouped.daemon.log_sink import LogSink
from trouped.policy.memory import needed_bytes
from trouped.storage.fs.presence import matching, path_exists
from trouped.supervisor import image
from trouped.supervisor.config.config import Config
from trouped.supervisor.startup.data_directory import check_data_dir
from trouped.supervisor.volumes import volatility

PAGE_PORT: Final = "TROUPED_PAGE_PORT"
"""The environment variable that names the host's port for the status page."""
ETCD_PLACES: Final = ("/var/lib/etcd", "/bitnami/etcd", "/var/etcd", "/etcd-data")
"""Where users of etcd's and Bitnami's images keep their data."""


def refuse_ambiguous_paths(config: Config) -> None:
    """Raise StartError if a relative or default path may mean another of the image's volumes."""
    is_given = "data-dir" in config.explicit
    default = config.data_dir if is_given else f"{config.name}.etcd"
    for flag, relative, used in (
        ("data-dir", default, Path(config.data_dir)),
        ("wal-dir", config.wal_dir, config.wal_directory),
    ):
        if not relative or Path(relative).is_absolute():
            continue
        places = [image.WORKDIR / relative, on_etcds := image.ETCD_WORKDIR / relative]
        places += image.other_data_dirs(config.name) if flag == "data-dir" and not is_given else []
        seen = {}
        for path in places:
            try:
                if image.has_data(path):
                    seen[path] = "has data"
            except PermissionError:  # a member that has data needs no volume that it may not enter
                if not image.has_data(used):
                    raise
        if not image.has_data(used):
            for place in map(Path, ETCD_PLACES if flag == "data-dir" else ()):
                _refuse_etcds_data(place)
            if image.is_in(image.WORKDIR) and image.is_on_volume(on_etcds):
                seen.setdefault(on_etcds, "is on a volume")
        elif not (image.is_in(image.WORKDIR) or image.is_in(image.ETCD_WORKDIR)):
            continue  # the operator has chosen the working directory
        for path, fact in seen.items():
            if path.resolve() != used.resolve():
                state = "data" if image.has_data(used) else "no data"
                raise StartError(
                    f"--{flag} is ambiguous: {used.absolute()} has {state}, and {path} {fact}",
                    advice=f"set --{flag} to the absolute path of the one that you mean",
                )


def _refuse_etcds_data(place: Path, depth: int = 1) -> None:
    with suppress(PermissionError):  # as for a volume's lost+found
        if path_exists(place / "member/snap/db"):
            check_data_dir(place)
        for child in matching(place, "*") if depth else ():
            _refuse_etcds_data(child, depth - 1)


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
        advice = (
            "add --listen-client-urls=http://0.0.0.0:2379 "
            "--advertise-client-urls=http://localhost:2379"
        )
        if environ.get("ALLOW_NONE_AUTHENTICATION") and not config.config_file:
            advice += f" (ALLOW_NONE_AUTHENTICATION=yes needs the entry point of {AS_ETCD})"
        msg = "listening on loopback only: clients outside this container cannot connect"
        sink.log("warn", msg, advice=advice)


def warn_if_memory_is_short(config: Config, memory_bytes: int, sink: LogSink) -> None:
    """Log a warning if the member has less memory than it needs under load. 0 means unknown."""
    if 0 < memory_bytes < (needed := needed_bytes(config)):
        from trouped.observe import units  # imported late, to keep it out of the startup

        fewer = ", or lower --gateways" if config.gateways > 1 else ""
        sink.log(
            "warn",
            "too little memory: under load, the kernel will kill or throttle this member",
            memory=units.size(memory_bytes),
            advice=f"raise the memory limit to at least {units.size(needed)}{fewer}",
        )


def warn_if_volatile(config: Config, sink: LogSink) -> None:
    """Log a warning if the data directory or the Raft log will not outlive the member."""
    if reason := volatility(config.data_dir, config.wal_dir):
        advice = "mount a persistent volume there, or choose another --data-dir"
        sink.log("warn", "the data will not outlive this member", reason=reason, advice=advice)
