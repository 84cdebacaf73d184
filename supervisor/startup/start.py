"""The startup sequence of a member, from parsed arguments to a running supervisor."""

import os
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from trouped.actors.runtime.free_memory import configure_heap
from trouped.api.auth.root_password import read_root_password
from trouped.base.image import IN_CONTAINER
from trouped.base.start_error import StartError
from trouped.base.wait_log import WaitLog
from trouped.daemon.limits import raise_descriptor_limit
from trouped.daemon.log_sink import LogSink, fatal
from trouped.environment import env
from trouped.net.go_syntax import SECOND, format_duration
from trouped.net.listen import BoundSocket, bind_urls
from trouped.storage.db.database import exists
from trouped.storage.fs.claims import claim
from trouped.storage.fs.failures import DAMAGE_MANUAL, STORAGE_EXIT_CODE, is_io_error
from trouped.storage.fs.inodes import START_INODES, lacks_inodes
from trouped.storage.fs.presence import is_directory, matching, path_exists
from trouped.storage.fs.quarantine import Cause, quarantine_for
from trouped.supervisor.config.command_line import FlagValues
from trouped.supervisor.config.config import Config
from trouped.supervisor.config.errors import ConfigError
from trouped.supervisor.config.load import configured
from trouped.supervisor.config.resolver import retrying_resolver
from trouped.supervisor.config.validation import check_bootstrap
from trouped.supervisor.image import refuse_unused_volume, root_image_advice
from trouped.supervisor.startup.container import (
    published_page_port,
    refuse_ambiguous_paths,
    warn_if_memory_is_short,
    warn_if_unreachable,
    warn_if_volatile,
)
from trouped.supervisor.startup.data_check import check_database, note_clean_stop
from trouped.supervisor.startup.data_directory import (
    check_data_dir,
    check_wal_not_left_behind,
    data_dir_warnings,
    is_initialized,
    lock_data_dir,
    lock_wal_dir,
    repair_after_failed_sync,
    wait_for_lock,
)
from trouped.supervisor.startup.member import serve
from trouped.supervisor.startup.quarantine import (
    HAS_LIFTED,
    is_quarantined,
    lift_if_whole,
    secure_record,
    start_again,
)
from trouped.supervisor.startup.remembered_flags import remember_flags
from trouped.supervisor.startup.run_directory import remove_run_directory, run_directory
from trouped.transport.local.cgroup import usable_memory_bytes

if TYPE_CHECKING:
    from trouped.supervisor.logs.audit_writer import AuditWriter

CLIENT_PURPOSES = ("client", "http", "metrics")
DISPOSABLE: Final = (
    *("db/checkpointed", "scrub", "ballast", "cluster-token"),
    *("backup-state", ".backup-state", "token-ages", ".token-ages.*", "*.new"),
)
"""Patterns of the files in `member/` that hold only hints, and that the member writes again."""
TRACING: Final = ("opentelemetry.sdk.trace", "opentelemetry.exporter.otlp.proto.grpc")
"""Modules that the extra `tracing` provides."""


def run(settings: FlagValues) -> int:
    """Run a member with the given settings until it stops, and return the exit code."""
    configure_heap()
    try:
        config = configured(settings, os.environ)
    except ConfigError as error:
        return refused(error)
    try:
        sink = LogSink(
            level=config.log_level,
            log_format=config.log_format,
            outputs=config.log_outputs,
            rotation=config.log_rotation_config_json if config.enable_log_rotation else "",
        )
    except StartError as error:
        return refused(ConfigError(str(error)))
    try:
        return _start_or_name_the_file(config, sink)
    except ConfigError as error:
        _log_error(sink, error)
        return error.exit_code
    except StartError as error:
        _log_error(sink, ConfigError(str(error), level="fatal", msg=error.msg), error.advice)
        return 1


def _start_or_name_the_file(config: Config, sink: LogSink) -> int:
    try:
        return start(config, sink)
    except OSError as error:
        if is_io_error(error):
            fields = {"data_dir": config.data_dir, "error": str(error), "manual": DAMAGE_MANUAL}
            msg = "cannot go on with this data directory"
            raise ConfigError(
                str(error), STORAGE_EXIT_CODE, level="fatal", msg=msg, fields=fields
            ) from error
        if error.filename is None:
            raise
        raise start_error(error) from error


def refused(error: ConfigError) -> int:
    """Report a configuration error, and return its exit code."""
    if error.level:
        _log_error(LogSink(level="info", log_format="json", outputs=("stderr",)), error)
    else:
        fatal(str(error))
    return error.exit_code


def _log_error(sink: LogSink, error: ConfigError, remedy: str = "") -> None:
    from trouped.supervisor.config.hints import advice

    hint = {"advice": remedy} if remedy else advice(str(error))
    sink.log(
        error.level,
        error.msg,
        **(error.fields if "advice" in error.fields else error.fields | hint),
    )


def start(config: Config, sink: LogSink) -> int:
    """Acquire ports and locks, then run the supervisor. Raises StartError or ConfigError."""
    for level, lines in (("info", config.notes), ("warn", config.warnings)):
        for msg, fields in lines:
            sink.log(level, msg, **fields)
    published_page_port(os.environ)  # refuses a bad value before anything is created
    warn_if_unreachable(config, os.environ, sink)
    warn_if_memory_is_short(config, usable_memory_bytes(), sink)
    if os.environ.get(IN_CONTAINER):
        sink.log("info", "relative paths begin at the working directory", path=str(Path.cwd()))
        refuse_ambiguous_paths(config)
        refuse_unused_volume(Path(config.data_dir))
    config = _checked(config, sink)
    audit = _open_audit_log(config)
    raise_descriptor_limit()
    # Bind the ports first, so that an accidental second start fails instead of waiting for the
    # lock.
    bound = _bind(config, *CLIENT_PURPOSES, "peer")
    lock_fd = _lock(config, sink)
    claim(config.member_dir)
    check_access(config.member_dir, config.wal_directory, sink)
    warn_if_volatile(config, sink)
    has_lifted = lift_if_whole(config, sink)
    if is_replaced := is_quarantined(config):
        config = _replace(config, sink, bound)
    environ, found = dict(os.environ), None
    try:
        config, initialized = _prepare(config, sink, bound, has_joined=is_replaced)
    except Exception as error:
        if not (found := quarantine_for(error, config.member_dir)):
            raise
        code, was_asked_to_stop = STORAGE_EXIT_CODE, False
    else:
        if initialized or not exists(config.member_dir / "db"):  # else the raft node may refuse
            claim(config.wal_directory)
        claim(config.member_dir / "db")
        run_dir = run_directory(config, os.environ)
        try:
            code, was_asked_to_stop = serve(
                config, sink, lock_fd, bound, run_dir, initialized=initialized, audit=audit
            )
        finally:
            remove_run_directory(run_dir)
        if was_asked_to_stop and code != STORAGE_EXIT_CODE:
            note_clean_stop(config, sink)
    if code != STORAGE_EXIT_CODE or not secure_record(config, sink, found):
        return code
    # An actor reports damage after a single bad read, so a verification has to confirm it.
    is_unconfirmed = not (found or has_lifted) and path_exists(config.member_dir / Cause.DAMAGED)
    if (config.manage_members or is_unconfirmed) and not was_asked_to_stop:
        start_again(sink, lock_fd, environ | ({HAS_LIFTED: "1"} if has_lifted else {}))
    return code


def _bind(config: Config, *purposes: str) -> dict[str, list[BoundSocket]]:
    urls = {
        "client": config.listen_client_urls,
        "http": config.listen_client_http_urls,
        "metrics": config.listen_metrics_urls,
        "peer": config.listen_peer_urls,
    }
    return {
        purpose: bind_urls(urls[purpose], reuse_port=config.socket_reuse_port)
        for purpose in purposes
        if urls[purpose]
    }


def _replace(config: Config, sink: LogSink, bound: dict[str, list[BoundSocket]]) -> Config:
    """Replace a quarantined member. Clients are refused meanwhile, so that they try another."""
    from trouped.supervisor.bootstrap.replacement import replace_member

    for purpose in CLIENT_PURPOSES:
        for entry in bound.get(purpose, ()):
            entry.socket.close()
    replace_member(_with_certificates(config, sink, initialized=True), bound.get("peer", ()), sink)
    bound.update(_bind(config, *CLIENT_PURPOSES))
    return replace(config, initial_cluster_state="existing")


def _prepare(
    config: Config, sink: LogSink, bound: dict[str, list[BoundSocket]], *, has_joined: bool
) -> tuple[Config, bool]:
    """Prepare the locked data directory; return the final `config`, and whether it has data."""
    check_inodes(config.member_dir / "db", config.wal_directory)
    if repair_after_failed_sync(config.member_dir / "db"):
        sink.log("warn", "a sync had failed: the SQLite WAL has been rewritten")
    check_database(config, sink)
    # Check for data again, because the process that held the lock before may have created it.
    initialized = is_initialized(config.wal_directory)
    config = _with_certificates(config, sink, initialized=initialized)
    for msg, found in data_dir_warnings(config.data_dir):
        sink.log("warn", msg, **found)
    if config.follow:
        from trouped.supervisor.startup.migration import check_migration

        check_migration(config)
    is_forced = False
    if initialized:
        is_forced = _prepare_data(config, sink, bound.get("peer", ()))
    elif not has_joined:
        config = _find_cluster(config, sink, bound.get("peer", ()))
        # Only a founder is sure to need it. A gateway that needs it accepts no client without it.
        if config.initial_root_password_file and config.is_new_cluster:
            read_root_password(config.initial_root_password_file)
    remember_flags(config, sink, initialized=initialized)
    return replace(config, force_new_cluster=is_forced), initialized


def _open_audit_log(config: Config) -> AuditWriter | None:
    if not config.audit_log:
        return None
    from trouped.supervisor.logs.audit_writer import AuditWriter

    rotation = config.log_rotation_config_json if config.enable_log_rotation else ""
    return AuditWriter(config.audit_log, rotation)


def _checked(config: Config, sink: LogSink) -> Config:
    """Run the startup checks that need no ports or locks, and return `config`.

    If the member has no data yet and uses --discovery-srv, this function also looks up the initial
    cluster in DNS, and sets it in the returned `config`.
    """
    check_data_dir(config.data_dir)
    if not is_initialized(config.wal_directory):
        check_wal_not_left_behind(config.wal_directory, config.member_dir / "wal")
        if config.discovery_srv:
            from trouped.supervisor.bootstrap.srv_cluster import cluster_from_dns

            config = cluster_from_dns(config, sink.log, retrying_resolver(sink.log))
        check_bootstrap(config, retrying_resolver(sink.log))
    elif config.discovery_endpoints:
        msg = "discovery token is ignored since cluster already initialized; valid logs are found"
        sink.log("warn", msg, wal_dir=str(config.wal_directory))
    check_extras(config)
    if config.peer_curve_secret_file:
        from trouped.supervisor.config.peer_keys import check_peer_keys

        check_peer_keys(config)
    return config


def _find_cluster(config: Config, sink: LogSink, peer: Sequence[BoundSocket]) -> Config:
    """For a member without data, find its cluster and ask the peers whether it may start.

    A member that is creating a single-member cluster has no peers, and asks nothing. Returns
    `config`, with the initial cluster filled in if a discovery service is used, and with the
    cluster state that --manage-members has found.
    """
    if config.discovery_endpoints:
        from trouped.supervisor.bootstrap.discovery import join

        config = join(config, sink)
    if config.manage_members:
        from trouped.supervisor.bootstrap.managed import found_or_join

        return found_or_join(config, peer, sink)
    if len(config.initial_cluster) > 1 or not config.is_new_cluster:
        from trouped.supervisor.bootstrap.join import bootstrap

        if (cluster_id := bootstrap(config, peer, sink)) is not None:
            from trouped.supervisor.bootstrap.managed import found_or_join

            return found_or_join(config, peer, sink, returns_to=cluster_id)
    return config


def _prepare_data(config: Config, sink: LogSink, peer: Sequence[BoundSocket]) -> bool:
    """Run the optional startup steps on a member's existing data, each only if it was requested.

    The steps are --force-new-cluster, defragmentation and the initial corruption check. Returns
    whether a new cluster was forced.
    """
    is_forced = False
    if config.force_new_cluster:
        from trouped.supervisor.bootstrap.force import force_if_needed

        is_forced = force_if_needed(config, peer, sink)
    if config.bootstrap_defrag_threshold_megabytes:
        from trouped.supervisor.startup.defrag import defragment_at_start

        defragment_at_start(config, sink)
    if config.feature_gates["InitialCorruptCheck"]:
        from trouped.supervisor.bootstrap.corruption_check import check_with_peers

        check_with_peers(config, peer, sink)
    return is_forced


def _with_certificates(config: Config, sink: LogSink, *, initialized: bool) -> Config:
    """Check or generate the client and peer TLS files, if TLS is used, and return `config`."""
    if config.speaks_tls:
        from trouped.supervisor.startup.client_tls import with_certificates

        config = with_certificates(config, sink)
    if config.speaks_peer_tls:
        from trouped.supervisor.startup.peer_tls import with_peer_certificates

        config = with_peer_certificates(config, sink, initialized=initialized)
    return config


def _lock(config: Config, sink: LogSink) -> int:
    """Lock the data directory and --wal-dir, logging if another process holds a lock."""
    log = WaitLog(sink.log, "db file is flocked by another process, or taking too long")

    def waits(path: Path, seconds: float) -> None:
        took = format_duration(round(seconds) * SECOND)
        log.note(env.monotonic(), "waiting for the lock", path=str(path), took=took)

    database, wal = config.member_dir / "db", config.wal_directory
    lock_fd = wait_for_lock(lambda: lock_data_dir(config.data_dir), partial(waits, database))
    if config.wal_dir:
        wait_for_lock(lambda: lock_wal_dir(config.wal_dir), partial(waits, wal))
    return lock_fd


def check_inodes(database: Path, raft_log: Path) -> None:
    """Raise StartError if a new or restored member cannot create its files in these directories.

    A member that has run before has its files, and starts on any volume to serve reads.
    """
    if any(matching(database, "*-shm")):
        return
    for directory in (database.absolute(), raft_log.absolute()):
        existing = next(filter(is_directory, (directory, *directory.parents)))
        if lacks_inodes(existing, START_INODES):
            raise StartError(f"the volume of {directory} is out of inodes; delete other files")


def check_access(member_dir: Path, wal_dir: Path, sink: LogSink) -> None:
    """Delete the hints that are unusable. Raises StartError for unusable data, and OSError."""
    hints = [member_dir / pattern for pattern in DISPOSABLE]
    for path in (path for hint in hints for path in matching(hint.parent, hint.name)):
        if not _is_usable(path):
            path.unlink()
            sink.log("warn", "deleted a hint file that this user cannot use", path=str(path))
    database = member_dir / "db"
    for path in (database, wal_dir, *matching(database, "db.*"), *matching(wal_dir, "*.wal")):
        if not _is_usable(path) and (is_directory(path) or path.stat().st_size):
            raise start_error(PermissionError(0, "Permission denied", str(path)))


def _is_usable(path: Path) -> bool:
    return not path_exists(path) or os.access(path, os.R_OK | os.W_OK, effective_ids=True)


def start_error(error: OSError) -> StartError:
    """Describe the failure to use a file, with its remedy if that is known."""
    text, advice = f"{error.filename}: {(error.strerror or '').lower()}", ""
    if isinstance(error, PermissionError):
        user = f"{os.geteuid()}:{os.getegid()}"
        advice = (
            f"the member runs as user {user}, which must own this: `chown -R {user}` it; in "
            f"Kubernetes, set `fsGroup: {os.getegid()}` in the pod's securityContext"
            f"{root_image_advice()}"
        )
    return StartError(text, "cannot use a file that the member needs", advice=advice)


def check_extras(config: Config) -> None:
    """Raise StartError if tracing is enabled but the OpenTelemetry packages are not installed.

    Only --enable-distributed-tracing needs any: the OpenTelemetry packages of the extra `tracing`.
    """
    if config.enable_distributed_tracing and not _has_tracing():
        raise StartError(
            "--enable-distributed-tracing needs more packages: "
            "run pip install '.[tracing]' in trouped's source directory"
        )


def _has_tracing() -> bool:
    from importlib.util import find_spec

    try:
        return all(find_spec(name) is not None for name in TRACING)
    except ModuleNotFoundError:  # a parent package is missing
        return False
