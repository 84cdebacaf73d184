"""Runs the `troupectl` commands that cover a whole cluster: `top --endpoints` and `trace`."""

from __future__ import annotations

import argparse
import json
import os
import sys
from collections.abc import Callable
from typing import Any, Final

from trouped.base.redaction import map_strings, redact_urls
from trouped.cli.arguments import CONNECTION_FLAGS
from trouped.cli.debug_client import DebugClient
from trouped.cli.etcdctl.command_line import Command, parse
from trouped.cli.etcdctl.config import client_config
from trouped.cli.etcdctl.errors import CommandError
from trouped.cli.pflag import OptionError
from trouped.observe.cluster import traces
from trouped.observe.cluster.members import Members
from trouped.observe.cluster.perfetto import to_perfetto
from trouped.observe.cluster.queries import MemberQueries, Privilege
from trouped.observe.member_view import MemberView, ObserveError
from trouped.supervisor.spawn.process_title import hide_secret_arguments


def run_remote(arguments: argparse.Namespace) -> int:
    """Run a command through the members that --endpoints names. Raises ObserveError."""
    hide_secret_arguments()
    if arguments.data_dir or arguments.run_dir:
        raise ObserveError("give either --endpoints, or --data-dir or --run-dir")
    try:
        return _REMOTE[arguments.command](_client(arguments), arguments)
    except (CommandError, OptionError) as error:
        raise ObserveError(str(error)) from None


def _client(arguments: argparse.Namespace) -> DebugClient:
    """Take the connection settings from the flags, or from etcdctl's variables."""
    given = {name: getattr(arguments, name.replace("-", "_")) for name in CONNECTION_FLAGS}
    flags = [f"--{name}={value}" for name, value in given.items() if value is not None]
    command = Command(arguments.command, "", "", lambda _: None, connects=True)
    parsed = parse(command, flags, os.environ)
    return DebugClient(client_config(parsed), parsed.flags)


def trace(view: MemberView, arguments: argparse.Namespace) -> int:
    """Run `troupectl trace` through a member on this machine, whose owner needs no credentials."""
    members = Members(view, MemberQueries(view), Privilege.ROOT)
    found = traces.traces(members, slower_than_ms=arguments.over, limit=arguments.limit)
    return _print_traces(found)


def _remote_trace(client: DebugClient, arguments: argparse.Namespace) -> int:
    route = f"traces.json?over={arguments.over:f}&limit={arguments.limit}"
    return _print_traces(client.get_from_any(route))


def _print_traces(found: list[dict[str, Any]]) -> int:
    if not found:
        raise ObserveError("no such request has been captured; send some, or lower --over")
    print(json.dumps(map_strings(redact_urls, to_perfetto(found))))
    return 0


def _remote_top(client: DebugClient, arguments: argparse.Namespace) -> int:
    overview = client.get_from_any("cluster.json")
    if arguments.json:
        print(json.dumps(overview))
        return 0
    from trouped.cli.render import cluster
    from trouped.cli.render.console import show

    if arguments.once or not sys.stdout.isatty():
        show(cluster.render, overview)
    else:
        cluster.show_live(overview, lambda: client.get_from_any("cluster.json"))
    return 0


_REMOTE: Final[dict[str, Callable[[DebugClient, argparse.Namespace], int]]] = {
    "top": _remote_top,
    "trace": _remote_trace,
}
