"""The command line of `troupectl`. Loads nothing else: containers ask for health all the time."""

from __future__ import annotations

import argparse
import os
from pathlib import Path
from typing import Any, Final

from trouped import __version__
from trouped.observe.fault_names import ORDERS, VERBS, milliseconds
from trouped.transport.local.run_directory import ROOT_FILE, find_run_directory

HEALTH_SECONDS: Final = 5.0

KEY_COMMANDS = {
    "put": "store a key",
    "get": "print a key or a range of keys",
    "del": "delete a key or a range of keys",
    "watch": "print changes of keys as they happen",
}


def parser() -> argparse.ArgumentParser:
    """Return the parser of the command line."""
    common = _common()
    made = argparse.ArgumentParser(
        prog="troupectl",
        description="Read and write keys, handle backups, and inspect a running member.",
        epilog="troupectl COMMAND --help tells what a command takes.",
    )
    made.add_argument("--version", action="version", version=f"troupectl version: {__version__}")
    commands = made.add_subparsers(title="commands", required=True, metavar="COMMAND")

    def add(name: str, text: str, **more: Any) -> argparse.ArgumentParser:
        described = f"{text[0].upper()}{text[1:]}."
        command = commands.add_parser(
            name, help=text, description=described, parents=[common], **more
        )
        command.set_defaults(command=name)
        return command

    def add_for_actor(name: str, text: str) -> argparse.ArgumentParser:
        command = add(name, text)
        command.add_argument("actor", metavar="ACTOR", help="a name that troupectl tree shows")
        return command

    for name, text in KEY_COMMANDS.items():
        commands.add_parser(name, help=text)
    add("tree", "who runs, who restarted, how often and why")
    command = add("top", "what every actor does now, live; q ends it")
    command.add_argument("--once", action="store_true", help="print one table and end")
    add("edges", "who sends how much to whom, the busiest first")
    command = add("events", "the last starts, exits and kills, as root tells them")
    command.add_argument("--follow", action="store_true", help="go on with those to come")
    add("page", "the address of the web page, with the key to faults if the member takes them")
    add_for_actor("peek", "what an actor does and what waits for it, also while it is stuck")
    command = add_for_actor("recorder", "the last messages of an actor, alive or not")
    command.add_argument("--last", type=_whole_number, default=0, metavar="N", help="only so many")
    _tap(add_for_actor("tap", "what an actor receives and sends, live"))
    add_for_actor("state", "an actor's own summary of its state")
    _explain(add("explain", "where the slowest requests spent their time"))
    command = add(
        "fault",
        "break an actor, an edge, the disk or a link for a while",
        epilog=ORDERS,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    _fault(command)
    commands.add_parser("isolate", help="run one actor alone, between scripted neighbours")
    commands.add_parser("snapshot", help="save, restore or look at a backup of trouped or etcd")
    commands.add_parser("defrag", help="defragment the database of a stopped member")
    command = add("crash", "the reports of actors that ended and should not have")
    command.add_argument("what", choices=("list", "show"))
    command.add_argument(
        "name", nargs="?", default="last", help="of show: a report, or its beginning (the last one)"
    )
    command = add("keygen", "make a member's pair of CURVE keys for --peer-curve-secret-file")
    command.add_argument("folder", type=Path, help="where NAME.secret and NAME.pub go")
    command.add_argument("name", help="the member's --name")
    _health(add("health", "exit 0 if the member answers GET /health with true"))
    return made


def _common() -> argparse.ArgumentParser:
    """Return what every command takes."""
    common = argparse.ArgumentParser(add_help=False)
    where = common.add_argument_group("which member, if several run")
    where.add_argument(
        "--data-dir", metavar="FOLDER", help="its data directory (default: ETCD_DATA_DIR)"
    )
    where.add_argument(
        "--run-dir", metavar="FOLDER", default="", help="its --run-dir, or its own folder in there"
    )
    common.add_argument("--json", action="store_true", help="print JSON")
    return common


def _tap(command: argparse.ArgumentParser) -> None:
    """Declare what `troupectl tap` takes."""
    command.add_argument(
        "--type", action="append", default=[], help="only messages of this type (repeatable)"
    )
    command.add_argument(
        "--from",
        action="append",
        default=[],
        dest="peers",
        metavar="PEER",
        help="only what passes between it and this actor (repeatable)",
    )
    command.add_argument(
        "--limit", type=_whole_number, default=0, metavar="N", help="end after so many messages"
    )
    command.add_argument(
        "--for", type=float, default=0.0, dest="seconds", metavar="SECONDS", help="end after that"
    )
    command.add_argument("--values", action="store_true", help="show keys and values")


def _explain(command: argparse.ArgumentParser) -> None:
    """Declare what `troupectl explain` takes."""
    command.add_argument(
        "--over",
        "--slower-than",
        type=_milliseconds,
        default=0.0,
        metavar="DURATION",
        help="only what took so long (200ms, 0.5s; a bare number is milliseconds)",
    )
    command.add_argument(
        "--limit", type=_whole_number, default=5, metavar="N", help="only so many (%(default)d)"
    )
    command.add_argument(
        "--kept",
        action="store_true",
        help="what gateways have kept: slow ones, else a sample each ten seconds",
    )


def _fault(command: argparse.ArgumentParser) -> None:
    """Declare what `troupectl fault` takes."""
    command.add_argument("verb", choices=VERBS, metavar="VERB", help="one of those below")
    command.add_argument(
        "target", nargs="?", default="", metavar="TARGET", help="an actor, FROM:TO, or a peer"
    )
    command.add_argument(
        "--for",
        type=float,
        default=10.0,
        dest="seconds",
        metavar="SECONDS",
        help="how long (%(default)g; at most 3600)",
    )
    command.add_argument(
        "--ms", type=float, metavar="N", help="how slow: of slow, delay and fsync-slow"
    )
    command.add_argument(
        "--p99",
        type=_milliseconds,
        metavar="DURATION",
        help="of slow, instead of --ms: one message of 50 takes that long, so that the p99 of the "
        "actor's work is it and the median stays (200ms, 0.5s; at most 1s)",
    )
    command.add_argument(
        "--type", default="", help="only this type of messages on an edge; hang: in the next such"
    )
    command.add_argument(
        "--ratio", type=float, default=1.0, help="only this share of messages on an edge (1.0)"
    )
    command.add_argument("--count", type=int, metavar="N", help="messages of a flood")
    command.add_argument("--bytes", type=int, metavar="N", help="memory that a hog takes (256 MiB)")
    command.add_argument(
        "--at-start", action="store_true", help="crash: at every start, until the member gives up"
    )


def _health(command: argparse.ArgumentParser) -> None:
    """Declare what `troupectl health` takes."""
    command.add_argument(
        "--timeout",
        type=float,
        default=HEALTH_SECONDS,
        metavar="SECONDS",
        help="wait so long for an answer (%(default)g)",
    )
    command.add_argument(
        "--serializable", action="store_true", help="ask for this member alone, without its quorum"
    )
    command.add_argument("--cert", metavar="FILE", help="client certificate")
    command.add_argument("--key", metavar="FILE", help="its key")


def _whole_number(text: str) -> int:
    """Return a number of things that was typed, 0 or more. Raises ArgumentTypeError."""
    if not text.isdecimal():
        raise argparse.ArgumentTypeError(f"{text!r} is not a whole number of 0 or more")
    return int(text)


def _milliseconds(text: str) -> float:
    try:
        return milliseconds(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def run_directory(arguments: argparse.Namespace) -> Path:
    """Return the run directory of the member that was meant. Raises RunDirectoryError."""
    folder = Path(arguments.run_dir) if arguments.run_dir else None
    if folder is not None and (folder / ROOT_FILE).is_file():
        return folder
    return find_run_directory(arguments.data_dir, os.environ, arguments.run_dir)
