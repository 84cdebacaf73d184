"""The `troupectl` commands that inspect a member, or inject faults into it.

A member on this machine is read through its run directory, and one at --endpoints through its debug
routes, which return the same data. Modules for the network and for drawing are imported on demand.
"""

from __future__ import annotations

import json
import os
import sys
import time
from collections.abc import Callable
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote

from trouped.base.detail import Detail
from trouped.base.page_address import PATH, page_url
from trouped.base.redaction import map_strings, printable, redact_urls
from trouped.cli.command import Arguments
from trouped.cli.etcdctl.errors import CommandError, UsageError, failing_on
from trouped.cli.local_member import local_flags, local_member, member_at_endpoints
from trouped.cli.output import warn
from trouped.cli.privileges import become_data_owner
from trouped.faults import injector
from trouped.faults.options import IGNORED
from trouped.observe import crash, edges, events, explain, peek, peers, recorder, state, tap, top
from trouped.observe.member_view import SHM_FILE, MemberView, ObserveError
from trouped.observe.tree import ask_supervisor, tree
from trouped.transport.peers.zeromq.keygen import generate_keys

if TYPE_CHECKING:
    from trouped.cli.debug_client import DebugClient

ENDED_FAULTS_SHOWN: Final = 10


def _client(arguments: Arguments) -> DebugClient:
    from trouped.cli.debug_client import DebugClient
    from trouped.cli.etcdctl.config import client_config

    return DebugClient(client_config(arguments), arguments.flags)


def _remote_client(arguments: Arguments) -> DebugClient | None:
    """Return a client for the endpoints, or None if the command concerns the local member.

    The run directory is preferred even if ETCDCTL_ENDPOINTS names that member, because it needs
    neither a login nor a working gateway.
    """
    if not arguments.is_remote or local_flags(arguments):
        return None
    client = _client(arguments)  # first, because opening a local member drops root's privileges
    return None if member_at_endpoints(arguments) else client


def _fetch(arguments: Arguments, route: str, read: Callable[[MemberView], Any]) -> Any:
    """Return the JSON at a debug route of --endpoints, or what `read` finds in a local member."""
    if client := _remote_client(arguments):
        return client.get_from_any(route)
    with local_member(arguments) as view:
        return read(view)


def _fetch_of_actor(arguments: Arguments, read: Callable[[MemberView, str], Any]) -> Any:
    """The same for the actor that the arguments name. The route has the command's name."""
    if (client := _remote_client(arguments)) is None:
        with local_member(arguments) as view:
            return read(view, _actor(arguments, list(view.actors())))
    actor = _actor(arguments, _remote_actors(client))
    return client.get_from_any(f"{arguments.command.name}/{actor}.json")


def _remote_actors(client: DebugClient) -> list[str]:
    return [child["name"] for child in client.get_from_any("tree.json")["children"]]


def _actor(arguments: Arguments, actors: list[str]) -> str:
    (name,) = arguments.positional
    if name not in ("root", *actors):
        raise CommandError(f"no actor {name!r}; there are {', '.join(actors)}")
    return name


def _print_json(found: Any) -> None:
    print(json.dumps(map_strings(redact_urls, found)))


def _print(arguments: Arguments, found: Any, *lines: str) -> None:
    """Print `found` as JSON if that was asked for, and otherwise these lines."""
    if arguments.wants_json:
        _print_json(found)
    else:
        sys.stdout.writelines(f"{printable(line)}\n" for line in lines)


def _draw(arguments: Arguments, found: Any, module: str, draw: str = "render", **more: Any) -> None:
    """Print `found` as JSON if that was asked for, and otherwise with a function of cli/render."""
    if arguments.wants_json:
        _print_json(found)
    else:
        from trouped.cli.render.console import show

        show(getattr(import_module(f"trouped.cli.render.{module}"), draw), found, **more)


def show_tree(arguments: Arguments) -> None:
    """Run `troupectl tree`."""
    _draw(arguments, _fetch(arguments, "tree.json", tree), "tree")


def show_top(arguments: Arguments) -> None:
    """Run `troupectl top`."""
    is_live = sys.stdout.isatty() and not (arguments.flags["once"] or arguments.wants_json)
    if arguments.is_remote:
        client = _client(arguments)
        overview = client.get_from_any("cluster.json")
        if not is_live:
            return _draw(arguments, overview, "cluster")
        from trouped.cli.render import cluster

        return cluster.show_live(overview, client.get_from_any)
    with local_member(arguments) as view:
        if arguments.wants_json:
            return _print_json(top.once(view))
        from trouped.cli.render.top import diagnoser, member_title, show_live

        if is_live:
            return show_live(view)
        links = peers.PeerRates(view)
        rows, title = top.once(view), member_title(view)
        more: dict[str, Any] = {"title": title, "links": links.rows(), "report": diagnoser(view)()}
        return _draw(arguments, rows, "top", **more)


def show_edges(arguments: Arguments) -> None:
    """Run `troupectl edges`."""
    if arguments.is_remote:
        rows, links = map(_client(arguments).get_from_any, ("edges.json", "peers.json"))
    else:
        with local_member(arguments) as view:
            rates = peers.PeerRates(view)
            rows, links = edges.edges(view), rates.rows()
    _draw(arguments, rows, "edges", links=links)


def show_events(arguments: Arguments) -> None:
    """Run `troupectl events`. With --follow, it ends when the member exits."""
    if not arguments.flags["follow"]:
        found = _fetch(arguments, "events.json", _recent_events)
        _print(arguments, found, *map(events.line, found))
        return
    with local_member(arguments) as view, events.EventReader(view) as reader:
        while (view.run_dir / SHM_FILE).exists():
            for event in reader.read() or ():
                _print(arguments, event, events.line(event))
                sys.stdout.flush()
            time.sleep(events.POLL_SECONDS)


def _recent_events(view: MemberView) -> Any:
    if (answer := ask_supervisor(view, "events")) is None:
        raise CommandError("the supervisor is not responding")
    return answer["events"]


@failing_on(ObserveError)
def show_page(arguments: Arguments) -> None:
    """Run `troupectl page`. Only the run directory has the fault key."""
    if arguments.is_remote:
        client = _client(arguments)
        if (view := member_at_endpoints(arguments)) is None:
            client.get_from_any("faults")  # a cheap route, to find an endpoint that answers
        endpoint = client.endpoints[0]
        if endpoint.is_unix:
            raise CommandError(f"a browser cannot reach {endpoint.text}; name a TCP endpoint")
        url = endpoint.url + PATH
    else:
        with local_member(arguments) as view:
            urls = {use: view.info.get(f"{use}_urls", ()) for use in ("http", "metrics")}
        # trouped 0.1 and 0.2 do not record the page's URL.
        url = view.info.get("page_url", page_url(urls, tls_first=False, metrics_first=True))
    if not url:
        raise CommandError("the member has no TCP listener that serves HTTP")
    if view and (key := injector.key(view.run_dir)):
        url += f"#key={key}"
    _print(arguments, {"url": url}, url)


def show_mailbox(arguments: Arguments) -> None:
    """Run `troupectl peek`."""
    detail = Detail.VALUES if arguments.flags["values"] else Detail.KEYS
    _draw(arguments, _fetch_of_actor(arguments, partial(peek.peek, detail=detail)), "peek")


def show_recorder(arguments: Arguments) -> None:
    """Run `troupectl recorder`."""
    rows = _fetch_of_actor(arguments, recorder.recorder)
    _draw(arguments, rows[-arguments.flags["last"] :], "recorder")


def show_state(arguments: Arguments) -> int:
    """Run `troupectl state`. It fails if the actor does not answer."""
    found = _fetch_of_actor(arguments, state.state)
    _draw(arguments, found, "state")
    return 0 if found["answers"] else 1


def show_tap(arguments: Arguments) -> None:
    """Run `troupectl tap`."""

    def show(message: dict[str, Any]) -> None:
        line = json.dumps(message) if arguments.wants_json else printable(tap.line(message))
        print(line, flush=True)

    client = _remote_client(arguments)
    if skipped := _tap_remote(arguments, show, client) if client else _tap_local(arguments, show):
        warn(f"Warning: {skipped} messages were skipped")


def _tap_local(arguments: Arguments, show: Callable[[dict[str, Any]], None]) -> int:
    flags = arguments.flags
    with local_member(arguments) as view:
        found = tap.tap(
            view,
            _actor(arguments, list(view.actors())),
            show,
            types=flags["type"],
            peers=flags["from"],
            values=flags["values"],
            slots=flags["slots"],
            limit=flags["limit"],
            seconds=flags["for"],
        )
    return found["dropped"]


@failing_on(ObserveError)
def _tap_remote(
    arguments: Arguments, show: Callable[[dict[str, Any]], None], client: DebugClient
) -> int:
    from trouped.actors.runtime.instrumentation import MESSAGE_NAMES
    from trouped.cli import remote_member

    actors = _remote_actors(client)
    tap.check_names("actor", arguments.positional, actors)
    links = client.get_from_any("peers.json") if arguments.flags["from"] else ()
    members = [link[field] for link in links for field in ("name", "id")]
    tap.check_names("actor", arguments.flags["from"], ["root", *actors, *members])
    tap.check_names("message type", arguments.flags["type"], sorted(MESSAGE_NAMES.values()))
    return remote_member.tap(client, arguments.positional[0], show, arguments.flags)


def show_explanation(arguments: Arguments) -> None:
    """Run `troupectl explain`."""
    over, limit, kept = (arguments.flags[name] for name in ("over", "limit", "kept"))
    route = f"explain.json?over={over:f}&limit={limit}{'&kept=1' if kept else ''}"
    query = explain.kept if kept else explain.explain
    found = _fetch(arguments, route, lambda view: query(view, slower_than_ms=over, limit=limit))
    _draw(arguments, found, "explain")


def show_traces(arguments: Arguments) -> None:
    """Run `troupectl trace`."""
    from trouped.observe.cluster.members import local_members
    from trouped.observe.cluster.perfetto import to_perfetto
    from trouped.observe.cluster.traces import traces

    def read(view: MemberView) -> Any:
        return traces(local_members(view), slower_than_ms=over, limit=limit)

    over, limit = arguments.flags["over"], arguments.flags["limit"]
    if not (found := _fetch(arguments, f"traces.json?over={over:f}&limit={limit}", read)):
        raise CommandError("no such request has been captured; send some, or lower --over")
    _print_json(to_perfetto(found))


@failing_on(ObserveError)
def _inject(arguments: Arguments, verb: str, target: str, **more: Any) -> Any:
    """Inject a fault, whose options are the command's own flags."""
    renamed = {"p99": "p99_ms", "at-start": "at_start"}
    flags = {flag.name: arguments.flags[flag.name] for flag in arguments.command.flags}
    options = {renamed.get(name, name): one for name, one in flags.items() if one is not False}
    key = options.pop("fault-key")
    options |= more
    if options.pop(ignored := IGNORED.get(verb, ""), None) is not None:
        warn(f"Warning: --{ignored} has no effect on {verb}")
    if client := _remote_client(arguments):
        from trouped.cli.remote_member import FAULT_SECONDS, inject

        injector.validate(verb, target, options)  # an older member would ignore some options
        seconds = 0.0 if "command-timeout" in arguments.given else FAULT_SECONDS
        return inject(client, key, {"verb": verb, "target": target, **options}, seconds)
    with local_member(arguments) as view:
        return injector.inject(view, verb, target, **options)


def set_breakpoint(arguments: Arguments) -> None:
    """Run `troupectl break`."""
    (actor,) = arguments.positional
    found = _inject(arguments, "break", actor)
    lines = [
        f"{actor} will stop before the next matching message.",
        f"The breakpoint {found['id']} and its pause expire in {found['for']:g} s.",
    ]
    _print(arguments, found, *lines, *filter(None, map(found.get, ("notice", "warning"))))


def step_actor(arguments: Arguments) -> None:
    """Run `troupectl step`."""
    actor, count, *_ = *arguments.positional, "1"
    if not (count.isdecimal() and len(count) < 10):
        raise UsageError(f"N must be a number of messages, not {count!r:.40}")
    _draw(arguments, _inject(arguments, "step", actor, count=int(count)), "steps")


def inject_fault(arguments: Arguments) -> None:
    """Run `troupectl fault`."""
    verb, target, *_ = *arguments.positional, ""
    found = _inject(arguments, verb, target)
    if verb == "step":
        _draw(arguments, found, "steps")
        return
    if verb == "list":
        active = *found["faults"], *found.get("other_faults", ())  # 0.3 lists only the first
        lines = list(map(injector.describe_listed, active)) or ["no fault is active"]
        lines += map(injector.describe_listed, found.get("ended", [])[-ENDED_FAULTS_SHOWN:])
    else:
        lines = [injector.describe(verb, target, found)]
    if verb in injector.WATCHED:
        lines.append("The watchdog may end this early; see troupectl fault list.")
    if "notice" in found:
        lines.append(found["notice"])
    if verb == "heal" and "warning" in found:
        lines.append(found["warning"])
    _print(arguments, found, *lines)
    if silent := [name for name, one in found.items() if isinstance(one, dict) and "error" in one]:
        raise CommandError(f"could not heal: {', '.join(silent)}")


@failing_on(ObserveError)
def _fetch_of_crashes(arguments: Arguments, route: str, read: Callable[[Path], Any]) -> Any:
    """Read crash reports. If a data directory is named, its member need not be running."""
    flags = arguments.flags
    named = "" if flags["run-dir"] else flags["data-dir"] or os.environ.get("ETCD_DATA_DIR", "")
    if arguments.is_remote or not named:
        return _fetch(
            arguments, route, lambda view: read(crash.crash_directory(Path(view.info["data_dir"])))
        )
    data_dir = become_data_owner(Path(named))
    if os.path.exists(named) and not os.access(named, os.X_OK):
        raise CommandError(f"cannot use {named}: run troupectl as the member's user, or as root")
    if not os.path.isdir(data_dir / "member"):
        raise CommandError(f"{named} is not a member's data directory")
    return read(crash.crash_directory(data_dir))


def list_crashes(arguments: Arguments) -> None:
    """Run `troupectl crash list`."""
    found = _fetch_of_crashes(arguments, "crashes.json", partial(crash.reports, detail=Detail.KEYS))
    _draw(arguments, found, "crash", "listing")


def show_crash(arguments: Arguments) -> None:
    """Run `troupectl crash show`."""
    name, *_ = *arguments.positional, "last"
    route = f"crash/{quote(os.fsencode(name))}.json"
    found = _fetch_of_crashes(arguments, route, partial(crash.load, name=name, detail=Detail.KEYS))
    _draw(arguments, found, "crash", "report", traceback=found["traceback"].rstrip().splitlines())


@failing_on(OSError, ValueError)
def generate_curve_keys(arguments: Arguments) -> None:
    """Run `troupectl keygen`."""
    folder, name = arguments.positional
    secret, public = generate_keys(Path(folder), name)
    found = {"secret": str(secret), "public": str(public)}
    _print(arguments, found, f"secret key {secret}", f"public key {public}")
