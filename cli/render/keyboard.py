"""The keyboard of a drawing that goes on: q ends it."""

from __future__ import annotations

import os
import select
import sys
import termios
import time
import tty
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from threading import Event


@contextmanager
def quits() -> Iterator[Callable[[float], bool]]:
    """Give a function that waits so long, or until q is pressed, and tells whether it was."""
    if not sys.stdin.isatty():
        yield lambda seconds: Event().wait(seconds)
        return
    terminal = sys.stdin.fileno()
    before = termios.tcgetattr(terminal)

    def pressed(seconds: float) -> bool:
        until = time.monotonic() + seconds
        while select.select([terminal], [], [], max(0.0, until - time.monotonic()))[0]:
            keys = os.read(terminal, 64)
            if not keys or b"q" in keys:  # none: the terminal is gone
                return True
        return False

    tty.setcbreak(terminal)
    try:
        yield pressed
    finally:
        termios.tcsetattr(terminal, termios.TCSADRAIN, before)
