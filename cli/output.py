"""Writes a command's warnings, and lets it end cleanly when its output cannot be written."""

from __future__ import annotations

import os
import sys

from trouped.base.redaction import printable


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


def warn(text: str) -> None:
    """Write one line to standard error. It may hold a server's text, or a URL with credentials."""
    sys.stderr.write(printable(text) + "\n")
    sys.stderr.flush()
