"""Checks a member's data before any actor opens it, and checks a finding of damage again."""

import time
from typing import TYPE_CHECKING, Final

from trouped.daemon.log_sink import LogSink
from trouped.storage.db.checkpoint_record import record_clean_stop, record_start
from trouped.storage.db.checksum_markers import mark_checksums
from trouped.storage.db.database import DamagedDatabaseError, exists, generation
from trouped.storage.fs.checksum_vfs import can_checksum
from trouped.storage.fs.factory import default_files
from trouped.storage.fs.failures import (
    DAMAGE_MANUAL,
    DISK_ERRORS,
    STORAGE_EXIT_CODE,
    UNUSABLE,
    describe_damage,
    is_damage,
    raise_if_io_error,
)
from trouped.storage.fs.files import Files
from trouped.storage.fs.uncached import UncachedFiles
from trouped.storage.integrity.opening import find_doubt
from trouped.storage.wal.errors import WalSpaceError
from trouped.supervisor.config.config import Config
from trouped.supervisor.config.errors import ConfigError
from trouped.supervisor.startup.data_directory import is_initialized

if TYPE_CHECKING:
    from trouped.storage.integrity.settling import Settling

PROGRESS_SECONDS: Final = 10
_FAILURES: Final = (*UNUSABLE, *DISK_ERRORS, WalSpaceError, OSError)


def check_database(config: Config, sink: LogSink) -> None:
    """Verify or repair the database if there is a doubt about it.

    Raises an error for which `is_damage` holds, or ConfigError if the check itself fails.
    """
    directory, doubt = config.member_dir / "db", ""
    try:
        if not can_checksum():
            advice = "this apsw lacks cksumvfs; install PyPI's wheel"
            sink.log("warn", f"page checksums are off: {advice}")
            if exists(directory):
                mark_checksums(directory, default_files(), current=False)
        if doubt := find_doubt(directory):
            sink.log("info", "verifying the database", reason=doubt)
            settling = _settling(config, sink, default_files())
            if _has_one_raft_log(config):
                settling.verify_or_repair(config.wal_directory)
            else:  # the raft node explains what is wrong with the flags
                settling.verify()
        record_start(directory)
    except _FAILURES as error:
        if is_damage(error):
            raise DamagedDatabaseError(f"{doubt}: {describe_damage(error)}") from error
        msg = "cannot go on with this data directory"
        fields = {"error": describe_damage(error), "manual": DAMAGE_MANUAL}
        raise ConfigError(
            str(error), STORAGE_EXIT_CODE, level="fatal", msg=msg, fields=fields
        ) from None


def note_clean_stop(config: Config, sink: LogSink) -> None:
    """Spare the next start a verification, even if the machine restarts before it."""
    directory = config.member_dir / "db"
    try:
        if exists(directory):
            record_clean_stop(directory / generation(directory))
    except _FAILURES as error:  # also if another directory has taken the place of the member's
        raise_if_io_error(error)
        sink.log("warn", "cannot record the clean stop", error=str(error))


def is_whole(config: Config, sink: LogSink) -> bool:
    """Read all data in use from the disk, and return whether it is free of damage."""
    try:
        _settling(config, sink, UncachedFiles()).verify_with_log(config.wal_directory)
    except _FAILURES as error:
        sink.log("warn", "the data has failed its verification", error=describe_damage(error))
        return False
    return True


def _has_one_raft_log(config: Config) -> bool:
    usual = config.member_dir / "wal"
    if not is_initialized(config.wal_directory):
        return False
    return not is_initialized(usual) or usual.samefile(config.wal_directory)


def _settling(config: Config, sink: LogSink, files: Files) -> Settling:
    from trouped.storage.integrity.settling import Settling

    logged_at = time.monotonic()

    def note_progress() -> None:
        nonlocal logged_at
        if time.monotonic() - logged_at >= PROGRESS_SECONDS:
            logged_at = time.monotonic()
            sink.log("info", "still verifying the database")

    def warn(message: str) -> None:
        sink.log("warn", message, manual=DAMAGE_MANUAL)

    return Settling(
        config.member_dir / "db", files, warn, note_progress, keeps_journal=bool(config.backup_url)
    )
