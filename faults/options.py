"""The limits of the faults in actors, disks and links, and the check of a request against them.

A request is checked before any actor is asked, so an invalid one changes nothing, and gets the same
answer while that actor is frozen. Client faults have their own check (clients/spec.py).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from trouped.faults.verbs import (
    CLIENT_OPTIONS,
    DELAY_SECONDS_MAX,
    FLOOD_MAX,
    FOR_SECONDS_MAX,
    HOG_BYTES_MAX,
    SLOW_SECONDS_MAX,
)
from trouped.observe.member_view import ObserveError

NUMBERS: Final = ("for", "ms", "p99_ms", "ratio", "count", "bytes")
NAME_CHARACTERS_MAX: Final = 256
_WHOLE: Final = ("count", "bytes")


class InvalidFaultError(ObserveError):
    """A fault request is wrong, so repeating it cannot help."""


def check_name(what: str, value: object) -> None:
    """Raise InvalidFaultError unless a target or message type is short Unicode text."""
    is_text = isinstance(value, str) and value.encode(errors="replace").decode() == value
    if not is_text or len(str(value)) > NAME_CHARACTERS_MAX:
        text = f"{what} must be a string of at most {NAME_CHARACTERS_MAX} Unicode characters"
        raise InvalidFaultError(text)


def check_options(verb: str, options: Mapping[str, Any]) -> None:
    """Raise InvalidFaultError if an option is out of range, even one that `verb` ignores."""
    for name in CLIENT_OPTIONS:
        if name in options:
            raise InvalidFaultError(f"{verb} does not take {name}; only client faults do")
    check_name("type", options.get("type", ""))
    for name, most in _limits(verb).items():
        if name not in options:
            continue
        value = options[name]
        is_number = isinstance(value, int | float) and not isinstance(value, bool)
        if not (is_number and 0 < value <= most) or (name in _WHOLE and value != int(value)):
            kind = "a whole number" if name in _WHOLE else "a number"
            text = f"{name} must be {kind} above 0 and at most {most:.0f}, not {value!r:.40}"
            raise InvalidFaultError(text)


def _limits(verb: str) -> dict[str, float]:
    longest = {"slow": SLOW_SECONDS_MAX, "fsync-slow": FOR_SECONDS_MAX}.get(verb, DELAY_SECONDS_MAX)
    return {
        "for": FOR_SECONDS_MAX,
        "ms": 1000 * longest,
        "p99_ms": 1000 * SLOW_SECONDS_MAX,
        "ratio": 1,
        "count": FLOOD_MAX,
        "bytes": HOG_BYTES_MAX,
    }
