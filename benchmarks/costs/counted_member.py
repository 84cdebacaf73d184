"""Runs a member whose actors count the bytecodes and calls that they execute, for rounds.py.

    python counted_member.py SWITCH_FILE [flags of trouped]

Counting makes Python several times slower, so timers would fire more often per request than they
really do. The member's clock therefore slows down as well. SWITCH_FILE holds two doubles, which
all members share: the time from which the clock runs slowly (0 until then), and by what factor.
"""

from __future__ import annotations

import mmap
import select
import struct
import sys
import time
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from types import CodeType, FrameType
from typing import Any, Final

import uvloop

SWITCH: Final = struct.Struct("dd")


class SlowClock:
    """Replaces CLOCK_MONOTONIC, and the timers that use it, with one that can be slowed down."""

    def __init__(self, switch: Path) -> None:
        with switch.open("rb") as file:
            self._switch = memoryview(mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)).cast("d")
        self._real = time.monotonic

    @property
    def factor(self) -> float:
        """How many real seconds one second of this clock takes."""
        return self._switch[1] if self._switch[0] else 1.0

    def monotonic(self) -> float:
        """Return the time in seconds."""
        since = self._switch[0]
        return since + (self._real() - since) / self.factor

    def install(self) -> None:
        """Make the standard library and the gateways' event loop use this clock."""
        clock, real_epoll = self, select.epoll

        class Epoll:
            def __init__(self) -> None:
                self._epoll = real_epoll()

            def __getattr__(self, name: str) -> Any:
                return getattr(self._epoll, name)

            def poll(self, timeout: float | None = None, maxevents: int = -1) -> Any:
                return self._epoll.poll(timeout and timeout * clock.factor, maxevents)

        class Loop(uvloop.Loop):
            def call_later(self, delay: float, *arguments: Any, **options: Any) -> Any:
                return super().call_later(delay * clock.factor, *arguments, **options)

        uvloop.new_event_loop = Loop
        time.monotonic = self.monotonic
        time.monotonic_ns = lambda: int(self.monotonic() * 1e9)
        select.epoll = Epoll


class Counts:
    """Counts the calls and bytecodes of each function that runs on the tracing thread."""

    def __init__(self) -> None:
        self._counts: dict[CodeType, list[int]] = defaultdict(lambda: [0, 0])

    def trace(self, frame: FrameType, event: str, _: object) -> Callable[..., Any] | None:
        """Count a call, and return the function that counts its bytecodes. See sys.settrace."""
        if frame.f_code.co_filename == __file__:
            return None
        count = self._counts[frame.f_code]
        count[0] += 1
        frame.f_trace_lines, frame.f_trace_opcodes = False, True

        def executed(frame: FrameType, event: str, _: object) -> Callable[..., Any]:
            count[1] += event == "opcode"
            return executed

        return executed

    def report(self, _: object) -> dict[str, Any]:
        """Return [file, function, calls, bytecodes] for every function that has run."""
        counts = list(self._counts.items())
        return {"counts": [[code.co_filename, code.co_qualname, *n] for code, n in counts]}


def main() -> None:
    """Run the member. Each actor answers the control command `counts`."""
    SlowClock(Path(sys.argv.pop(1))).install()
    # Imported after the clock is replaced, so that no module keeps the real one.
    from trouped.actors.gateway.http.slow_requests import SlowRequests
    from trouped.actors.runtime import base
    from trouped.cli.server import main as serve

    counts = Counts()
    control_server, running = base.ControlServer, base.Actor._actor_loop_setup

    def set_up(actor: base.Actor) -> None:
        running(actor)
        sys.settrace(counts.trace)

    base.ControlServer = lambda path, verbs: control_server(path, verbs | {"counts": counts.report})
    base.Actor._actor_loop_setup = set_up
    # This runs on a timer, and would add the work of a hundred requests to whichever load it met.
    SlowRequests.poll = lambda *_: []
    serve()


if __name__ == "__main__":
    main()
