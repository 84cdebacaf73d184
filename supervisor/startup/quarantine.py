"""What the supervisor does about wrong data (storage/fs/quarantine.py) outside its actor loop."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping

from trouped.base.start_error import StartError
from trouped.daemon.log_sink import LogSink
from trouped.storage.fs.checksum_vfs import can_checksum
from trouped.storage.fs.factory import default_files
from trouped.storage.fs.failures import DISK_ERRORS, UNUSABLE, is_damage
from trouped.storage.fs.quarantine import Cause, Quarantine, recorded_quarantine
from trouped.storage.integrity.opening import prepare_database
from trouped.supervisor.config.config import Config
from trouped.supervisor.startup.set_aside import REPLACING


def is_quarantined(config: Config) -> bool:
    """Return whether the member may not start on its data. Raises StartError.

    Turning the state hash check off also withdraws its finding, in case that was a false alarm.
    """
    try:
        found = recorded_quarantine(config.member_dir)
        if found and found.cause is Cause.DIVERGED and not config.state_hash_check:
            found.path.unlink()
            found = None
        return found is not None or (config.member_dir / REPLACING).exists()
    except OSError as error:
        raise StartError(f'cannot use data dir "{config.data_dir}": {error}') from None


def check_database(config: Config, sink: LogSink) -> None:
    """Check the database before any actor opens it, and raise if it is damaged.

    Any other error is left to the actors, which wait for space or exit with the reason.
    """
    if not can_checksum():
        sink.log("warn", "page checksums are off: this apsw lacks cksumvfs; install PyPI's wheel")
    try:
        prepare_database(config.member_dir / "db", default_files())
    except (*UNUSABLE, *DISK_ERRORS, OSError) as error:
        if is_damage(error):
            raise
        sink.log("warn", "cannot check the database", error=str(error))


def secure_record(config: Config, sink: LogSink, found: Quarantine | None = None) -> bool:
    """Log a finding and make it durable; return whether that was done.

    Without `found`, this concerns the finding that an actor has recorded, if there is one.
    """
    try:
        found = found or recorded_quarantine(config.member_dir)
        if found is None:
            return False
        sink.log("error", found.summary, error=found.reason, advice=found.advice)
        found.write()
        found.sync()
    except OSError as error:
        sink.log("error", "cannot record that the data is wrong", error=str(error))
        return False
    return True


def start_again(sink: LogSink, lock_fd: int, environ: Mapping[str, str]) -> None:
    """Run the member's command again in this process, so that the member replaces itself."""
    sink.log("info", "starting again to replace this member")
    sink.flush()
    os.set_inheritable(lock_fd, False)
    os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], environ)
