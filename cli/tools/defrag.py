"""`troupectl defrag`: defragments the database of a stopped member, like `etcdutl defrag`."""

from __future__ import annotations

import argparse
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NoReturn

from trouped.cli.privileges import become_data_owner
from trouped.net.go_syntax import SECOND, parse_duration
from trouped.storage.db.database import DatabaseError, exists
from trouped.storage.maintenance.vacuum import FAILURES
from trouped.supervisor.config.errors import StartError
from trouped.supervisor.logs.sink import LogSink
from trouped.supervisor.startup.data_directory import (
    check_data_dir,
    lock_data_dir,
    repair_after_failed_sync,
    wait_for_lock,
)
from trouped.supervisor.startup.defrag import defragment
from trouped.transport.local.run_directory import RunDirectoryError

FORMATS: Final = ("fields", "json", "protobuf", "simple", "table")


class Parser(argparse.ArgumentParser):
    """An argument parser that reports errors in etcdutl's format."""

    def error(self, message: str) -> NoReturn:
        """Print a one-line error and exit with code 1."""
        lacking = re.match(r"argument .*?(--[\w-]+): expected one argument", message)
        message = f"flag needs an argument: {lacking[1]}" if lacking else message
        self.exit(1, f"Error: {message}\n")


def _duration(text: str) -> float:
    try:
        return parse_duration(text) / SECOND
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def run(argv: Sequence[str]) -> int:
    """Run the command; return the exit code."""
    parser = Parser(
        prog="troupectl defrag",
        description="Defragment the database of a stopped member.",
        allow_abbrev=False,
    )
    parser.add_argument("--data-dir", metavar="DIR", help="the member's data directory (required)")
    parser.add_argument(
        "--timeout",
        type=_duration,
        default=10.0,
        metavar="DURATION",
        help="time to wait for the data directory's lock (default: 10s; 0: no limit)",
    )
    parser.add_argument("-w", "--write-out", choices=FORMATS, help="no effect")
    arguments, others = parser.parse_known_args(argv)
    for other in others:
        if other.startswith("-"):
            parser.error(f"unknown flag: {other}")
    if arguments.data_dir is None:
        parser.error('required flag(s) "data-dir" not set')
    try:
        _defragment_data_dir(become_data_owner(Path(arguments.data_dir)), arguments.timeout)
    except (RunDirectoryError, StartError, DatabaseError, OSError, *FAILURES) as error:
        parser.error(f"Failed to defragment etcd data[{arguments.data_dir}] ({error})")
    return 0


def _defragment_data_dir(data_dir: Path, timeout: float) -> None:
    check_data_dir(data_dir)
    database = data_dir / "member" / "db"
    if not exists(database):
        raise DatabaseError(f"stat {database}: no such file or directory")

    def check_timeout(seconds: float) -> None:
        if timeout and seconds >= timeout:
            raise TimeoutError("timeout: a running member holds the lock")

    wait_for_lock(lambda: lock_data_dir(data_dir), check_timeout)
    repair_after_failed_sync(database)
    defragment(database, LogSink(level="info", log_format="console", outputs=("stderr",)))
