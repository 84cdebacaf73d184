"""`troupectl usage` and `troupectl hot`: what fills a member, and which keys and clients are busy.

Without a flag that says how to connect, both commands inspect the member on this machine, as its
operating system user. With one, they use the debug routes of `--endpoints`.
"""

from __future__ import annotations

import json
import os
from argparse import Namespace
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import urlencode

from trouped.cli.etcdctl.command_line import Arguments, Command, run_command
from trouped.cli.etcdctl.errors import CommandError, UsageError
from trouped.cli.output import warn
from trouped.cli.pflag import Option
from trouped.cli.privileges import enter_run_directory
from trouped.cli.render.console import show
from trouped.cli.render.space import progress_bar, render_hot, render_usage
from trouped.observe import hot_counts
from trouped.observe.hot import hot as hot_of_member
from trouped.observe.member_view import MemberView, ObserveError
from trouped.storage.usage.prefixes import Query, Report
from trouped.transport.local.run_directory import RunDirectoryError

if TYPE_CHECKING:
    from trouped.storage.usage.database import Progress

CONNECTION_FLAGS: Final = frozenset(
    ("endpoints", "discovery-srv", "user", "auth-jwt-token", "cacert", "cert")
)
COMMON_FLAGS: Final = (
    Option("json", "bool", False, "print JSON"),
    Option("data-dir", "string", "", "select a member on this machine by its data directory"),
    Option("run-dir", "string", "", "select a member on this machine by its --run-dir"),
)
USAGE_FLAGS: Final = (
    Option("prefix", "string", "", "measure only the keys that start with this"),
    Option("separator", "string", "/", "the byte that ends a prefix"),
    Option("depth", "int", Query().depth, "levels of prefixes to show"),
    Option("limit", "int", Query().limit, "show this many of the largest prefixes and keys"),
)
HOT_FLAGS: Final = (Option("limit", "int", 10, "rows of each table"),)


def run(argv: Sequence[str]) -> int:
    """Run the command that `argv` names; return the exit code."""
    commands = (
        Command(
            "usage",
            "[BACKUP]",
            "show the space that keys take by prefix, in a running member or a backup file",
            _usage,
            (*USAGE_FLAGS, *COMMON_FLAGS),
            connects=True,
        ),
        Command(
            "hot",
            "",
            "show the last minute's most requested keys and busiest clients, over all --endpoints",
            _hot,
            (*HOT_FLAGS, *COMMON_FLAGS),
            connects=True,
        ),
    )
    return run_command("troupectl", commands, argv)


def _wants_json(arguments: Arguments) -> bool:
    if arguments.flags["write-out"] not in ("simple", "table", "json"):
        raise UsageError("unsupported output format; choose from simple, table, json")
    return bool(arguments.flags["json"] or arguments.flags["write-out"] == "json")


def _local_member(arguments: Arguments) -> MemberView | None:
    """Return the selected member on this machine, or None if the command is to connect."""
    data_dir, run_dir = arguments.flags["data-dir"], arguments.flags["run-dir"]
    if arguments.given & CONNECTION_FLAGS and not (data_dir or run_dir):
        return None
    if "endpoints" in arguments.given and "ETCDCTL_ENDPOINTS" not in os.environ:
        raise UsageError("give either --endpoints, or --data-dir or --run-dir")
    try:
        return MemberView(enter_run_directory(Namespace(data_dir=data_dir, run_dir=run_dir)))
    except (RunDirectoryError, ObserveError) as error:
        first, *members = str(error).split("\n")
        for line in (f"Warning: {first}", *members):
            warn(line)
        raise CommandError("select a local member with --data-dir, or use --endpoints") from None


# --- usage ----------------------------------------------------------------------------------------


def _usage(arguments: Arguments) -> None:
    flags, wants_json = arguments.flags, _wants_json(arguments)
    if len(arguments.positional) > 1:
        raise UsageError("usage takes at most one argument, a backup file")
    prefix, separator = os.fsencode(flags["prefix"]), os.fsencode(flags["separator"])
    query = Query(prefix, separator, flags["depth"], flags["limit"])
    try:
        query.check()
    except ValueError as error:
        raise UsageError(str(error)) from None
    view = None if arguments.positional else _local_member(arguments)
    with progress_bar("measuring") as progress:
        if view is None and not arguments.positional:
            report = _remote_usage(arguments, query, progress)
        else:
            report = _usage_of_files(arguments, view, query, progress)
    if wants_json:
        print(json.dumps(report))
    else:
        show(render_usage, report)


def _usage_of_files(
    arguments: Arguments, view: MemberView | None, query: Query, progress: Progress
) -> Report:
    """Measure the database of a local member, or else the backup that the arguments name."""
    from trouped.storage.bolt.pages import BoltError
    from trouped.storage.db.database import DatabaseError
    from trouped.storage.usage.backup import backup_usage
    from trouped.storage.usage.database import database_usage

    try:
        if view is not None:
            return database_usage(Path(view.info["data_dir"], "member", "db"), query, progress)
        path = Path(arguments.positional[0])
        if not path.is_file():
            raise CommandError(f"{path} is not a backup file; to select keys, use --prefix")
        return backup_usage(path, query, progress)
    except (BoltError, DatabaseError) as error:
        raise CommandError(str(error)) from None


def _remote_usage(arguments: Arguments, query: Query, progress: Progress) -> Report:
    """Ask the first endpoint that can be reached. All members hold the same keys."""
    from trouped.cli.debug_client import BODY_BYTES_MAX, DebugClient, UnreachableError
    from trouped.cli.etcdctl.config import client_config

    client, failures = DebugClient(client_config(arguments), arguments.flags), []
    fields = {name: getattr(query, name) for name in ("prefix", "separator", "depth", "limit")}
    for endpoint in client.endpoints:
        try:
            with client.opened(endpoint, f"usage?{urlencode(fields)}") as response:
                while line := response.readline(BODY_BYTES_MAX):
                    event = json.loads(line[5:]) if line.startswith(b"data:") else {}
                    if "usage" in event:
                        return dict(event["usage"])
                    if "error" in event:
                        raise CommandError(f"{endpoint.text}: {event['error']}")
                    if "progress" in event:
                        progress(event["progress"])
            raise CommandError(f"{endpoint.text}: the measurement was interrupted")
        except UnreachableError as error:
            failures.append(str(error))
    raise CommandError("; ".join(failures))


# --- hot ------------------------------------------------------------------------------------------


def _hot(arguments: Arguments) -> None:
    limit, wants_json = arguments.flags["limit"], _wants_json(arguments)
    if arguments.positional:
        raise UsageError("hot takes no arguments")
    if not 1 <= limit <= hot_counts.ROWS_MAX:
        raise UsageError(f"the limit must be between 1 and {hot_counts.ROWS_MAX}, not {limit}")
    view = _local_member(arguments)
    try:
        reports = {view.info["name"]: hot_of_member(view)} if view else _remote_hot(arguments)
    except ObserveError as error:
        raise CommandError(str(error)) from None
    report = hot_counts.merged(list(reports.values()), limit)
    report["missing"] = [
        f"{gateway} of {member}"
        for member, found in reports.items()
        for gateway in found["missing"]
    ]
    if wants_json:
        print(json.dumps(report))
    else:
        show(render_hot, report)


def _remote_hot(arguments: Arguments) -> dict[str, hot_counts.Report]:
    """Ask every endpoint, because each member counts only the requests of its own clients."""
    from trouped.cli.debug_client import DebugClient, UnreachableError
    from trouped.cli.etcdctl.config import client_config

    client = DebugClient(client_config(arguments), arguments.flags)
    reports, failures = {}, []
    for endpoint in {(one.host, one.port): one for one in client.endpoints}.values():
        try:
            reports[endpoint.text] = client.get(endpoint, "hot.json")
        except UnreachableError as error:
            failures.append(str(error))
    if not reports:
        raise CommandError("; ".join(failures))
    for failure in failures:
        warn(f"Warning: not counted: {failure}")
    return reports
