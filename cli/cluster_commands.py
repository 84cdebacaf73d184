"""Runs the `troupectl` commands that cover a whole cluster: `top --endpoints` and `trace`."""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Callable
from typing import Any, Final

from trouped.base.redaction import map_strings, redact_urls
from trouped.cli.debug_client import DebugClient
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
    return _REMOTE[arguments.command](DebugClient(arguments), arguments)


def trace(view: MemberView, arguments: argparse.Namespace) -> int:
    """Run `troupectl trace` through a member on this machine, whose owner needs no credentials."""
    members = Members(view, MemberQueries(view), Privilege.ROOT)
    found = traces.traces(members, slower_than_ms=arguments.over, limit=arguments.limit)
    return _print_traces(found)


def _remote_trace(client: DebugClient, arguments: argparse.Namespace) -> int:
    return _print_traces(client.get(f"traces.json?over={arguments.over:f}&limit={arguments.limit}"))


def _print_traces(found: list[dict[str, Any]]) -> int:
    if not found:
        raise ObserveError("no such request has been captured; send some, or lower --over")
    print(json.dumps(map_strings(redact_urls, to_perfetto(found))))
    return 0


def _remote_top(client: DebugClient, arguments: argparse.Namespace) -> int:
    overview = client.get("cluster.json")
    if arguments.json:
        print(json.dumps(overview))
        return 0
    from trouped.cli.render import cluster
    from trouped.cli.render.console import show

    if arguments.once or not sys.stdout.isatty():
        show(cluster.render, overview)
    else:
        cluster.follow(overview, lambda: client.get("cluster.json"))
    return 0


_REMOTE: Final[dict[str, Callable[[DebugClient, argparse.Namespace], int]]] = {
    "top": _remote_top,
    "trace": _remote_trace,
}
