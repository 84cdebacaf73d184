"""Escapes control characters in output, so that stored data cannot control the terminal.

Error messages from servers are escaped in the same way.
"""

from __future__ import annotations

import sys

from trouped.base.redaction import redact_urls
from trouped.net.go_syntax import quote


def escaped(text: str, keep: str = "") -> str:
    """Replace unprintable characters with Go-style escapes, except for the characters in `keep`."""
    if text.isprintable():
        return text
    return "".join(
        character if character.isprintable() or character in keep else quote(character)[1:-1]
        for character in text
    )


def warn(text: str) -> None:
    """Write one line to standard error, without the credentials of any URL in it."""
    sys.stderr.write(escaped(redact_urls(text)) + "\n")
    sys.stderr.flush()
