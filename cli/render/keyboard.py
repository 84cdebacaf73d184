"""Keyboard handling for live displays, which quit when q is pressed."""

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
    """Yield a function that waits for the q key, for at most a given number of seconds.

    The function returns whether q was pressed.
    """
    if not sys.stdin.isatty():
        yield lambda seconds: Event().wait(seconds)
        return
    terminal = sys.stdin.fileno()
    before = termios.tcgetattr(terminal)
    keyboard = select.poll()
    keyboard.register(terminal, select.POLLIN)

    def pressed(seconds: float) -> bool:
        until = time.monotonic() + seconds
        while keyboard.poll(1000 * max(0.0, until - time.monotonic())):
            keys = os.read(terminal, 64)
            if not keys or b"q" in keys:  # no input means that the terminal was closed
                return True
        return False

    tty.setcbreak(terminal)
    try:
        yield pressed
    finally:
        termios.tcsetattr(terminal, termios.TCSADRAIN, before)
