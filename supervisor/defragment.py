"""Defragmentation of a member that is down: `troupectl defrag`, as `etcdutl defrag`.

And before one starts, if --bootstrap-defrag-threshold-megabytes says that it is worth it.
"""

from __future__ import annotations

import argparse
import re
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, NoReturn

from trouped.api.go_syntax import SECOND, format_duration, parse_duration
from trouped.control.privileges import become_data_owner
from trouped.storage.database import DatabaseError, exists
from trouped.storage.vacuum import FAILURES, sizes, vacuum_all
from trouped.supervisor.config.errors import StartError
from trouped.supervisor.data_directory import (
    check_data_dir,
    lock_data_dir,
    mend_database,
    when_free,
)
from trouped.supervisor.in_units import in_units
from trouped.supervisor.logs import LogSink
from trouped.transport.run_directory import RunDirectoryError

FORMATS: Final = ("fields", "json", "protobuf", "simple", "table")


def defragment_at_start(database: Path, threshold_megabytes: int, sink: LogSink) -> None:
    """Defragment a database if that frees so much. Raises StartError."""
    if not exists(database):
        return
    size, in_use = sizes(database)
    threshold = threshold_megabytes << 20
    if size - in_use < threshold:
        fields = {
            **_told("current-db-size", size),
            **_told("current-db-size-in-use", in_use),
            "bootstrap-defrag-threshold-bytes": threshold,
            "bootstrap-defrag-threshold": in_units(threshold),
        }
        sink.log("info", "Skipping defragmentation", **fields)
        return
    try:
        defragment(database, sink)
    except (DatabaseError, *FAILURES) as error:
        raise StartError.as_etcd(f"failed to defragment: {error}") from error


def defragment(database: Path, sink: LogSink) -> None:
    """Defragment a database that nobody has open. Raises what vacuum_all does."""
    began = time.monotonic()
    path = str(database)
    size, in_use = sizes(database)
    before = _told("current-db-size", size) | _told("current-db-size-in-use", in_use)
    sink.log("info", "defragmenting", path=path, **before)
    vacuum_all(database)
    size_now, in_use_now = sizes(database)
    after = {
        "current-db-size-bytes-diff": size_now - size,
        **_told("current-db-size", size_now),
        "current-db-size-in-use-bytes-diff": in_use_now - in_use,
        **_told("current-db-size-in-use", in_use_now),
        "took": format_duration(round((time.monotonic() - began) * SECOND)),
    }
    sink.log("info", "finished defragmenting directory", path=path, **after)


def _told(name: str, size: int) -> dict[str, Any]:
    return {f"{name}-bytes": size, name: in_units(size)}


# ---- the command ----


class Parser(argparse.ArgumentParser):
    """Prints what is wrong as etcdutl does."""

    def error(self, message: str) -> NoReturn:
        """End with one line."""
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
        description="Make the database of a member that is down as short as it can be.",
        allow_abbrev=False,
    )
    parser.add_argument("--data-dir", metavar="FOLDER", help="required: the member's")
    parser.add_argument(
        "--timeout",
        type=_duration,
        default=10.0,
        metavar="DURATION",
        help="wait so long for whoever uses it (10s; 0: for ever)",
    )
    parser.add_argument("-w", "--write-out", choices=FORMATS, help="changes nothing")
    arguments, others = parser.parse_known_args(argv)
    for other in others:
        if other.startswith("-"):
            parser.error(f"unknown flag: {other}")
    if arguments.data_dir is None:
        parser.error('required flag(s) "data-dir" not set')
    try:
        _defragment_folder(become_data_owner(Path(arguments.data_dir)), arguments.timeout)
    except (RunDirectoryError, StartError, DatabaseError, TimeoutError, *FAILURES) as error:
        parser.error(f"Failed to defragment etcd data[{arguments.data_dir}] ({error})")
    return 0


def _defragment_folder(folder: Path, timeout: float) -> None:
    check_data_dir(folder)
    database = folder / "member" / "db"
    if not exists(database):
        raise DatabaseError(f"stat {database}: no such file or directory")

    def waits(seconds: float) -> None:
        if timeout and seconds >= timeout:
            raise TimeoutError("timeout: a member uses it")

    when_free(lambda: lock_data_dir(folder), waits)
    mend_database(database)
    defragment(database, LogSink(level="info", log_format="console", outputs=("stderr",)))


def main() -> None:
    """Run the command line."""
    sys.exit(run(sys.argv[1:]))


if __name__ == "__main__":
    main()
