"""The argument parser of `troupectl`.

It imports very little, because container health checks run `troupectl health` every few seconds.
"""

from __future__ import annotations

import argparse
import os
from pathlib import Path
from typing import Any, Final

from trouped import __version__
from trouped.faults.verbs import VERBS, VERBS_HELP, milliseconds
from trouped.transport.local.run_directory import ROOT_FILE, find_run_directory

HEALTH_SECONDS: Final = 5.0

CONNECTION_FLAGS: Final = {
    "endpoints": ("URLS", "client URLs of members, separated by commas; one is enough"),
    "user": ("NAME[:PASSWORD]", "a user with the root role; prompts for a missing password"),
    "password": ("PASSWORD", "the password; --user is then only the name"),
    "auth-jwt-token": ("TOKEN", "a token to use instead of --user"),
    "cacert": ("FILE", "CA certificates that verify the members"),
    "cert": ("FILE", "client certificate"),
    "key": ("FILE", "private key of the client certificate"),
}
"""The flags of etcdctl with which `top` and `trace` reach a cluster, with their help."""

KEY_COMMANDS = {
    "put": "store a key",
    "get": "print a key or a range of keys",
    "del": "delete a key or a range of keys",
    "watch": "print changes of keys as they happen",
}
TOOL_COMMANDS = {
    "scenario": "run a load and timed faults, and check the history",
    "isolate": "run one actor in isolation, with scripted neighbours",
    "snapshot": "save, restore or inspect a trouped or etcd backup",
    "backup": "list, verify, restore or export a continuous backup",
    "follow": "show the state of a live migration, or promote the new cluster",
    "defrag": "defragment the database of a stopped member",
    "leave": "remove a member from its cluster",
    "usage": "show the space that keys take by prefix, like du",
    "hot": "show the most requested keys and the busiest clients",
}
"""The commands that parse their own arguments (cli/tools/dispatch.py)."""


def parser() -> argparse.ArgumentParser:
    """Return the parser for all `troupectl` commands."""
    common = _common()
    result = argparse.ArgumentParser(
        prog="troupectl",
        description="Read and write keys, handle backups, and inspect a running member.",
        epilog="troupectl COMMAND --help lists a command's arguments.",
    )
    result.add_argument("--version", action="version", version=f"troupectl version: {__version__}")
    commands = result.add_subparsers(title="commands", required=True, metavar="COMMAND")

    def add(name: str, text: str, **more: Any) -> argparse.ArgumentParser:
        described = f"{text[0].upper()}{text[1:]}."
        command = commands.add_parser(
            name, help=text, description=described, parents=[common], **more
        )
        command.set_defaults(command=name)
        return command

    def add_for_actor(name: str, text: str) -> argparse.ArgumentParser:
        command = add(name, text)
        command.add_argument("actor", metavar="ACTOR", help="an actor listed by troupectl tree")
        return command

    for name, text in KEY_COMMANDS.items():
        commands.add_parser(name, help=text)
    add("tree", "show the actors, their states and their restarts")
    _top(add("top", "show the leader and each actor's load, live; press q to quit"))
    add("edges", "show message rates between actors, busiest first")
    command = add("events", "show recent actor starts, exits and kills")
    command.add_argument("--follow", action="store_true", help="keep printing new events")
    add("page", "print the status page's URL, with the fault key if faults are enabled")
    add_for_actor("peek", "show an actor's current message and mailbox, even if it is stuck")
    command = add_for_actor("recorder", "show an actor's last messages, even if it is dead")
    command.add_argument(
        "--last", type=_whole_number, default=0, metavar="N", help="show only the last N"
    )
    _tap(add_for_actor("tap", "stream the messages that an actor receives and sends"))
    add_for_actor("state", "show an actor's own summary of its state")
    _explain(add("explain", "show where the slowest requests spent their time"))
    _trace(add("trace", "print the slowest requests' timelines as JSON for ui.perfetto.dev"))
    command = add(
        "fault",
        "inject a temporary fault into client calls, an actor, the disk or a peer link",
        epilog=VERBS_HELP,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    _fault(command)
    for name, text in TOOL_COMMANDS.items():
        commands.add_parser(name, help=text)
    _crash(add("crash", "list or show crash reports"))
    command = add("keygen", "generate a CURVE key pair for --peer-curve-secret-file")
    command.add_argument(
        "folder", type=Path, metavar="DIR", help="where to write NAME.secret and NAME.pub"
    )
    command.add_argument("name", metavar="NAME", help="the member's --name")
    _health(add("health", "exit with 0 if GET /health reports the member as healthy"))
    return result


def _common() -> argparse.ArgumentParser:
    """Return a parent parser with the flags that all commands accept."""
    common = argparse.ArgumentParser(add_help=False)
    where = common.add_argument_group("selecting a member, if several are running")
    where.add_argument(
        "--data-dir", metavar="DIR", help="its data directory (default: ETCD_DATA_DIR)"
    )
    where.add_argument(
        "--run-dir",
        metavar="DIR",
        default="",
        help="its --run-dir, or its own subdirectory of that",
    )
    common.add_argument("--json", action="store_true", help="print JSON")
    return common


def _tap(command: argparse.ArgumentParser) -> None:
    """Add the flags of `troupectl tap`."""
    command.add_argument(
        "--type", action="append", default=[], help="only messages of this type (repeatable)"
    )
    command.add_argument(
        "--from",
        action="append",
        default=[],
        dest="peers",
        metavar="PEER",
        help="only messages to or from this actor (repeatable)",
    )
    command.add_argument(
        "--limit", type=_whole_number, default=0, metavar="N", help="exit after N messages"
    )
    command.add_argument(
        "--for",
        type=_seconds,
        default=0.0,
        dest="seconds",
        metavar="SECONDS",
        help="exit after this time",
    )
    command.add_argument("--values", action="store_true", help="show keys and values")


def _connection(command: argparse.ArgumentParser) -> None:
    """Add the flags that direct a command to a cluster instead of a member on this machine."""
    group = command.add_argument_group(
        "reaching a whole cluster over the network",
        "With --endpoints, the other flags default to etcdctl's variables, such as ETCDCTL_USER.",
    )
    for name, (metavar, text) in CONNECTION_FLAGS.items():
        group.add_argument(f"--{name}", metavar=metavar, help=text)


def _top(command: argparse.ArgumentParser) -> None:
    """Add the flags of `troupectl top`."""
    command.add_argument("--once", action="store_true", help="print one table and exit")
    _connection(command)


def _trace(command: argparse.ArgumentParser) -> None:
    """Add the flags of `troupectl trace`."""
    _slowest(command)
    _connection(command)


def _slowest(command: argparse.ArgumentParser) -> None:
    """Add the flags that select among the slowest requests."""
    command.add_argument(
        "--over",
        "--slower-than",
        type=_milliseconds,
        default=0.0,
        metavar="DURATION",
        help="only requests at least this slow (200ms, 0.5s; a bare number is milliseconds)",
    )
    command.add_argument(
        "--limit",
        type=_whole_number,
        default=5,
        metavar="N",
        help="show at most N requests (default: %(default)d)",
    )


def _explain(command: argparse.ArgumentParser) -> None:
    """Add the flags of `troupectl explain`."""
    _slowest(command)
    command.add_argument(
        "--kept",
        action="store_true",
        help="show the slow requests that gateways have saved, or else their periodic samples",
    )


def _fault(command: argparse.ArgumentParser) -> None:
    """Add the arguments of `troupectl fault`."""
    command.add_argument("verb", choices=VERBS, metavar="VERB", help="one of the verbs below")
    command.add_argument(
        "target",
        nargs="?",
        default="",
        metavar="TARGET",
        help="an actor, FROM:TO, a member or an ID",
    )
    command.add_argument(
        "--for",
        type=_seconds,
        dest="seconds",
        metavar="SECONDS",
        help="the fault's duration (default: 10; at most 3600)",
    )
    command.add_argument(
        "--method",
        action="append",
        metavar="NAME",
        help="affect only this RPC, such as Put, Txn or LeaseKeepAlive (repeatable)",
    )
    command.add_argument("--prefix", metavar="KEY", help="affect only keys with this prefix")
    command.add_argument(
        "--error",
        metavar="NAME",
        help="the error that the client gets: timeout (default), no-leader, leader-changed, "
        "too-many-requests, or a gRPC code such as unavailable",
    )
    command.add_argument(
        "--ms",
        type=_milliseconds_or_number,
        metavar="N",
        help="delay in milliseconds, for slow, delay, fsync-slow and client faults",
    )
    command.add_argument(
        "--p99",
        type=_milliseconds,
        metavar="DURATION",
        help="for slow, instead of --ms: delay one message in 50 by this much, which raises the "
        "actor's p99 but not its median (200ms, 0.5s; at most 1s)",
    )
    command.add_argument(
        "--type", default="", help="affect only this message type (edge faults and hang)"
    )
    command.add_argument(
        "--ratio", type=float, help="fraction of messages or calls to affect (default: 1.0)"
    )
    command.add_argument(
        "--count", type=int, metavar="N", help="number of messages to flood, or of calls to affect"
    )
    command.add_argument(
        "--bytes", type=int, metavar="N", help="memory to allocate, for hog (default: 256 MiB)"
    )
    command.add_argument(
        "--at-start",
        action="store_true",
        help="for crash: crash at every start, until the restart limit stops the member",
    )


def _crash(command: argparse.ArgumentParser) -> None:
    """Add the arguments of `troupectl crash`."""
    command.add_argument("what", choices=("list", "show"))
    command.add_argument(
        "name",
        nargs="?",
        default="last",
        help="for show: a report's name or prefix (default: the latest)",
    )


def _health(command: argparse.ArgumentParser) -> None:
    """Add the flags of `troupectl health`."""
    command.add_argument(
        "--timeout",
        type=float,
        default=HEALTH_SECONDS,
        metavar="SECONDS",
        help="time limit for the response (default: %(default)g)",
    )
    command.add_argument(
        "--serializable",
        action="store_true",
        help="check only this member; do not require a quorum",
    )
    command.add_argument("--cert", metavar="FILE", help="client certificate")
    command.add_argument("--key", metavar="FILE", help="private key of the client certificate")


def _whole_number(text: str) -> int:
    """Parse a non-negative integer. Raises ArgumentTypeError."""
    if not text.isdecimal():
        raise argparse.ArgumentTypeError(f"{text!r} is not a whole number of 0 or more")
    return int(text)


def _milliseconds(text: str) -> float:
    try:
        return milliseconds(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def _milliseconds_or_number(text: str) -> float:
    """Parse a duration or any number. The range is checked where the fault is known."""
    try:
        return float(text)
    except ValueError:
        return _milliseconds(text)


def _seconds(text: str) -> float:
    """Parse a duration such as `500ms` or `2m`, or a bare number of seconds."""
    from trouped.net.go_syntax import SECOND, parse_duration

    try:
        return parse_duration(text) / SECOND if text.endswith(("s", "m", "h")) else float(text)
    except ValueError:
        raise argparse.ArgumentTypeError(f"{text!r} is not a duration such as 30s") from None


def run_directory(arguments: argparse.Namespace) -> Path:
    """Return the run directory of the member that --data-dir or --run-dir selects.

    The run directory holds a running member's sockets and shared memory. Raises RunDirectoryError.
    """
    folder = Path(arguments.run_dir) if arguments.run_dir else None
    if folder is not None and (folder / ROOT_FILE).is_file():
        return folder
    return find_run_directory(arguments.data_dir, os.environ, arguments.run_dir)
