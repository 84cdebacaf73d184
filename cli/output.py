"""Lets a command end cleanly when its output cannot be written, as into a closed pipe."""

from __future__ import annotations

import os
import sys


def discard_unwritable_output() -> None:
    """Flush standard output, or drop what is left. Python would try again at exit, and complain."""
    try:
        sys.stdout.flush()
    except OSError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def describe(error: OSError) -> str:
    """Return an error of the operating system in Go's words, such as `path: permission denied`."""
    path = f"{error.filename}: " if error.filename else ""
    return f"{path}{(error.strerror or str(error)).lower()}"
