"""Runs the `troupectl` commands that inspect a member on this machine.

`troupectl health` is in a separate module, so that it starts quickly without this module's imports.
"""

from __future__ import annotations

import argparse
import json
import os
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from trouped.base.page_address import page_url
from trouped.base.redaction import map_strings, printable, redact_urls
from trouped.cli.output import describe, discard_unwritable_output
from trouped.cli.privileges import become_data_owner, enter_run_directory
from trouped.faults import injector
from trouped.observe import (
    crash,
    edges,
    events,
    explain,
    peek,
    peers,
    recorder,
    state,
    tap,
    top,
    tree,
)
from trouped.observe.member_view import SHM_FILE, MemberView, ObserveError
from trouped.transport.local.control import ControlTimeoutError
from trouped.transport.peers.zeromq.keygen import generate_keys


def run(arguments: argparse.Namespace) -> int:
    """Run the parsed command; return the exit code. Raises RunDirectoryError."""
    if arguments.command == "keygen":  # needs no member
        return _keygen(arguments)
    try:
        code = _dispatch(arguments)
        sys.stdout.flush()  # here, so that a failure is handled below
    except (ObserveError, ControlTimeoutError) as error:
        print(f"troupectl: {printable(str(error))}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    except BrokenPipeError:
        discard_unwritable_output()
        return 0
    except OSError as error:
        print(f"troupectl: {printable(describe(error))}", file=sys.stderr)
        discard_unwritable_output()
        return 1
    return code


def _dispatch(arguments: argparse.Namespace) -> int:
    if arguments.command == "crash":  # reports outlive their member
        return _crash(_crash_directory(arguments), arguments)
    if getattr(arguments, "endpoints", None) is not None:
        from trouped.cli.cluster_commands import run_remote

        return run_remote(arguments)
    return _COMMANDS[arguments.command](MemberView(enter_run_directory(arguments)), arguments)


def _printed_json(arguments: argparse.Namespace, found: Any) -> bool:
    """Print `found` as JSON if --json was given; return whether anything was printed."""
    if arguments.json:
        print(json.dumps(map_strings(redact_urls, found)))
    return bool(arguments.json)


def _tree(view: MemberView, arguments: argparse.Namespace) -> int:
    found = tree.tree(view)
    if not _printed_json(arguments, found):
        from trouped.cli.render.console import show
        from trouped.cli.render.tree import render

        show(render, found)
    return 0


def _top(view: MemberView, arguments: argparse.Namespace) -> int:
    if not (arguments.once or arguments.json) and sys.stdout.isatty():
        from trouped.cli.render.top import show_live

        show_live(view)
        return 0
    links = peers.PeerRates(view)
    rows = top.once(view)
    if not _printed_json(arguments, rows):
        from trouped.cli.render.console import show
        from trouped.cli.render.top import member_title, render

        show(render, rows, title=member_title(view), links=links.rows())
    return 0


def _edges(view: MemberView, arguments: argparse.Namespace) -> int:
    links = peers.PeerRates(view)
    rows = edges.edges(view)
    if not _printed_json(arguments, rows):
        from trouped.cli.render.console import show
        from trouped.cli.render.edges import render

        show(render, rows, links=links.rows())
    return 0


def _events(view: MemberView, arguments: argparse.Namespace) -> int:
    if arguments.follow:
        return _tail_events(view, arguments)
    answer = tree.ask_supervisor(view, "events")
    if answer is None:
        print("troupectl: the supervisor is not responding", file=sys.stderr)
        return 1
    if not _printed_json(arguments, answer["events"]):
        for event in answer["events"]:
            print(printable(events.line(event)))
    return 0


def _tail_events(view: MemberView, arguments: argparse.Namespace) -> int:
    """Print each actor start, exit or kill as it happens, until the member exits."""
    with events.EventReader(view) as reader:
        while (view.run_dir / SHM_FILE).exists():
            for event in reader.read() or ():
                if not _printed_json(arguments, event):
                    print(printable(events.line(event)))
                sys.stdout.flush()
            time.sleep(events.POLL_SECONDS)
    return 0


def _page(view: MemberView, arguments: argparse.Namespace) -> int:
    key = injector.key(view.run_dir)
    url = view.info.get("page_url")
    if url is None:  # the member runs trouped 0.1 or 0.2
        urls = {purpose: view.info.get(f"{purpose}_urls", ()) for purpose in ("http", "metrics")}
        url = page_url(urls, tls_first=False, metrics_first=True)
    if not url:
        raise ObserveError("the member has no TCP listener that serves HTTP")
    address = url + (f"#key={key}" if key else "")
    if not _printed_json(arguments, {"url": address}):
        print(printable(address))
    return 0


def _actor(view: MemberView, arguments: argparse.Namespace) -> str:
    """Return the actor named on the command line. Raises ObserveError if it does not exist."""
    name: str = arguments.actor
    if name not in view.shm.names:
        known = ", ".join(view.actors())
        raise ObserveError(f"no actor {name!r}; there are {known}")
    return name


def _peek(view: MemberView, arguments: argparse.Namespace) -> int:
    found = peek.peek(view, _actor(view, arguments))
    if not _printed_json(arguments, found):
        from trouped.cli.render.console import show
        from trouped.cli.render.peek import render

        show(render, found)
    return 0


def _recorder(view: MemberView, arguments: argparse.Namespace) -> int:
    name = _actor(view, arguments)
    rows = recorder.recorder(view, name, arguments.last)
    if not _printed_json(arguments, rows):
        from trouped.cli.render.console import show
        from trouped.cli.render.recorder import render

        show(render, rows)
    return 0


def _tap(view: MemberView, arguments: argparse.Namespace) -> int:
    def show(message: dict[str, Any]) -> None:
        print(json.dumps(message) if arguments.json else printable(tap.line(message)), flush=True)

    found = tap.tap(
        view,
        _actor(view, arguments),
        show,
        types=arguments.type,
        peers=arguments.peers,
        values=arguments.values,
        limit=arguments.limit,
        seconds=arguments.seconds,
    )
    if found["dropped"]:
        print(printable(f"troupectl: {found['dropped']} messages were skipped"), file=sys.stderr)
    return 0


def _state(view: MemberView, arguments: argparse.Namespace) -> int:
    found = state.state(view, _actor(view, arguments))
    if not _printed_json(arguments, found):
        from trouped.cli.render.console import show
        from trouped.cli.render.state import render

        show(render, found)
    return 0 if found["answers"] else 1


def _explain(view: MemberView, arguments: argparse.Namespace) -> int:
    query = explain.kept if arguments.kept else explain.explain
    found = query(view, slower_than_ms=arguments.over, limit=arguments.limit)
    if not _printed_json(arguments, found):
        from trouped.cli.render.console import show
        from trouped.cli.render.explain import render

        show(render, found)
    return 0


def _trace(view: MemberView, arguments: argparse.Namespace) -> int:
    from trouped.cli.cluster_commands import trace

    return trace(view, arguments)


def _fault(view: MemberView, arguments: argparse.Namespace) -> int:
    found = injector.inject(
        view,
        arguments.verb,
        arguments.target,
        ms=arguments.ms,
        p99_ms=arguments.p99,
        type=arguments.type,
        ratio=arguments.ratio,
        count=arguments.count,
        method=arguments.method,
        prefix=arguments.prefix,
        error=arguments.error,
        bytes=arguments.bytes,
        at_start=arguments.at_start or None,
        **{"for": arguments.seconds},
    )
    if not _printed_json(arguments, found):
        if arguments.verb == "list":
            lines = list(map(injector.describe_rule, found["faults"]))
        else:
            lines = [injector.describe(arguments.verb, arguments.target, found)]
        print("\n".join(map(printable, lines)) or "no client fault is active")
    silent = [
        name for name, answer in found.items() if isinstance(answer, dict) and "error" in answer
    ]
    if silent:
        print(f"troupectl: could not heal: {printable(', '.join(silent))}", file=sys.stderr)
    return 1 if silent else 0


def _crash_directory(arguments: argparse.Namespace) -> Path:
    """Return the crash report directory. With --data-dir, the member need not be running."""
    named = "" if arguments.run_dir else arguments.data_dir or os.environ.get("ETCD_DATA_DIR", "")
    if not named:
        data_dir = MemberView(enter_run_directory(arguments)).info["data_dir"]
        return crash.crash_directory(Path(data_dir))
    member = become_data_owner(Path(named)) / "member"
    if os.path.exists(named) and not os.access(named, os.X_OK):
        raise ObserveError(f"cannot use {named}: run troupectl as the member's user, or as root")
    if not os.path.isdir(member):
        raise ObserveError(f"{named} is not a member's data directory")
    return crash.crash_directory(member.parent)


def _crash(directory: Path, arguments: argparse.Namespace) -> int:
    found: Any
    if arguments.what == "list":
        found = crash.reports(directory)
    else:
        found = crash.load(directory, arguments.name)
    if not _printed_json(arguments, found):
        from trouped.cli.render.console import show
        from trouped.cli.render.crash import listing, report

        if arguments.what == "list":
            show(listing, found)
        else:
            show(report, found, traceback=found["traceback"].rstrip().splitlines())
    return 0


def _keygen(arguments: argparse.Namespace) -> int:
    try:
        secret, public = generate_keys(arguments.folder, arguments.name)
    except (OSError, ValueError) as error:
        print(f"troupectl: {printable(str(error))}", file=sys.stderr)
        return 1
    found = {"secret": str(secret), "public": str(public)}
    if not _printed_json(arguments, found):
        print(printable(f"secret key {secret}"), printable(f"public key {public}"), sep="\n")
    return 0


_COMMANDS: Final[dict[str, Callable[[MemberView, argparse.Namespace], int]]] = {
    "tree": _tree,
    "top": _top,
    "edges": _edges,
    "events": _events,
    "page": _page,
    "peek": _peek,
    "recorder": _recorder,
    "tap": _tap,
    "state": _state,
    "explain": _explain,
    "trace": _trace,
    "fault": _fault,
}
