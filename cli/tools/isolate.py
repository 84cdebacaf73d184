"""`troupectl isolate ACTOR`: runs one actor against scripted neighbours or a prompt.

This process acts as the actor's supervisor. The exit code is 1 if an expectation is not met, the
actor does not start or the data directory is in use, and 2 for an invalid script line or flag.
"""

from __future__ import annotations

import argparse
import json
import os
import select
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import IO, Any, Final

from trouped.base.redaction import printable_lines
from trouped.cli.privileges import become_data_owner
from trouped.supervisor.config.errors import ConfigError, StartError
from trouped.supervisor.isolate.isolated_actor import (
    ExpectationError,
    IsolatedActor,
    IsolatedActorError,
)
from trouped.supervisor.isolate.script import Script, ScriptError
from trouped.transport.local.run_directory import RunDirectoryError

SETTLE_SECONDS: Final = 0.3
FAILED_EXIT_CODE: Final = 1
USAGE_EXIT_CODE: Final = 2
READ_BYTES: Final = 64 << 10


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="troupectl isolate", description=__doc__)
    add = parser.add_argument
    add("actor", help="the actor to run, such as applier, raft-node, lessor or gateway-0")
    add("--data-dir", default="", help="start from a copy of this directory (default: no data)")
    add("--script", metavar="FILE", help="run the commands in this file; - is standard input")
    add("--replay", metavar="FILE", help="replay the output of troupectl tap --values --json")
    add("--seconds", type=float, default=0.0, help="exit after this many seconds")
    add("--keep", metavar="DIR", help="keep the data and the log output in this directory")
    add("--json", action="store_true", help="no effect: the output is always JSON")
    add("flags", nargs="*", metavar="-- FLAG", help="trouped flags for the actor")
    return parser


def run(argv: Sequence[str]) -> int:
    """Run the named actor in isolation; return the exit code."""
    arguments = _parser().parse_args(argv)
    try:
        source = become_data_owner(Path(arguments.data_dir)) if arguments.data_dir else None
    except RunDirectoryError as error:
        return _fail(str(error), FAILED_EXIT_CODE)
    with tempfile.TemporaryDirectory(prefix="trouped-isolated-") as directory:
        try:
            actor = IsolatedActor(
                arguments.actor,
                Path(arguments.keep or directory),
                source=source,
                flags=[flag for flag in arguments.flags if flag != "--"],
            )
        except (StartError, ConfigError, IsolatedActorError) as error:
            return _fail(str(error), FAILED_EXIT_CODE)
        try:
            return _play(actor, arguments)
        except KeyboardInterrupt:
            return 130
        finally:
            actor.close()


def _play(actor: IsolatedActor, arguments: argparse.Namespace) -> int:
    script = Script(actor, _show)
    deadline = time.monotonic() + arguments.seconds if arguments.seconds else None
    try:
        if arguments.replay:
            with _open(arguments.replay) as tapped:
                for text in tapped:
                    script.tapped(text)
            script.listen(SETTLE_SECONDS)
            _show({"replayed": script.replayed, "passed_over": script.passed_over})
        if arguments.script:
            with _open(arguments.script) as lines:
                for number, text in enumerate(lines, 1):
                    _line(script, text, f"{arguments.script}:{number}")
        if not (arguments.script or arguments.replay):
            _prompt(script, actor.name, deadline)
        elif deadline is not None:
            script.line('{"start": true}')
            script.listen(max(0.0, deadline - time.monotonic()))
        else:
            script.listen(SETTLE_SECONDS)
    except ScriptError as error:
        return _fail(str(error), USAGE_EXIT_CODE)
    except (ExpectationError, IsolatedActorError, OSError) as error:
        return _fail(str(error), FAILED_EXIT_CODE)
    return 0


def _line(script: Script, text: str, location: str) -> None:
    try:
        script.line(text)
    except ScriptError as error:
        raise ScriptError(f"{location}: {error}") from None
    except ExpectationError as error:
        raise ExpectationError(f"{location}: {error}") from None


def _prompt(script: Script, name: str, deadline: float | None) -> None:
    """Execute lines from standard input until end of file, printing the actor's messages."""
    is_terminal = sys.stdin.isatty()
    script.line('{"start": true}')
    lines = _input_lines(sys.stdin.fileno())
    while True:
        if is_terminal:
            sys.stderr.write(f"{name}> ")
            sys.stderr.flush()
        while True:
            left = 60.0 if deadline is None else deadline - time.monotonic()
            if left <= 0:
                return
            script.listen(left, sys.stdin.fileno())
            text = next(lines)
            if text is None:
                script.listen(SETTLE_SECONDS)
                return
            if text:
                break
        for line in text.splitlines():
            try:
                script.line(line)
            except (ScriptError, ExpectationError, IsolatedActorError) as error:
                _fail(str(error), 0)


def _input_lines(descriptor: int) -> Iterator[str | None]:
    """Yield the complete lines available now ("" if there are none), then None at end of file."""
    rest = b""
    while True:
        if not _readable(descriptor):
            yield ""
            continue
        data = os.read(descriptor, READ_BYTES)
        if not data:
            if rest:
                yield rest.decode()
            yield None
            return
        whole, newline, rest = (rest + data).rpartition(b"\n")
        yield (whole + newline).decode()


def _readable(descriptor: int) -> bool:
    return bool(select.select([descriptor], [], [], 0.0)[0])


def _open(path: str) -> IO[str]:
    return open(sys.stdin.fileno(), closefd=False) if path == "-" else open(path)


def _show(found: dict[str, Any]) -> None:
    sys.stdout.write(json.dumps(found) + "\n")
    sys.stdout.flush()


def _fail(text: str, code: int) -> int:
    sys.stderr.write(f"troupectl: {printable_lines(text)}\n")
    return code
