"""What faults are called, and durations as people write them."""

from __future__ import annotations

import re
from typing import Final

ROOTS: Final = ("kill", "freeze", "fsync-slow", "fsync-fail", "disk-full")
ACTORS: Final = ("crash", "suspend", "resume", "hang", "slow", "hog")
EDGES: Final = ("drop", "duplicate", "delay", "reorder", "flood")
LINKS: Final = ("drop", "duplicate", "delay")
"""Of these, what can be done to the link to another member as well."""
PEERS: Final = ("cut", "pause", "mend")
VERBS: Final = (*ROOTS, *ACTORS, *EDGES, *PEERS, "heal")
_DURATION: Final = re.compile(r"(\d+(?:\.\d+)?)(us|µs|ms|s|)")
_MILLISECONDS: Final = {"us": 0.001, "µs": 0.001, "ms": 1.0, "": 1.0, "s": 1000.0}

ORDERS: Final = """\
orders for an actor:
  kill ACTOR          SIGKILL
  crash ACTOR         an exception in a handler (--at-start: at every start)
  freeze ACTOR        SIGSTOP
  suspend ACTOR       handles nothing, but says that it lives
  hang ACTOR          loops in a handler (--type: in that of the next such)
  resume ACTOR        ends freeze, suspend and hang
  slow ACTOR          waits before each message (--ms) or one of 50 (--p99)
  hog ACTOR           takes memory (--bytes)
for the messages from one actor to another:
  drop, duplicate, delay, reorder FROM:TO    (--type, --ratio, --ms)
  flood FROM:TO       messages that mean nothing (--count)
for the disk:
  fsync-slow [ACTOR], fsync-fail [ACTOR], disk-full
for the link to another member:
  cut, pause PEER     nothing passes; nothing is sent until it goes on
  drop, duplicate, delay PEER    what is sent (--ratio, --ms)
  mend PEER           ends these
heal                  ends all faults of the member

The member must have been started with --enable-faults. Each fault ends by
itself."""


def milliseconds(text: str) -> float:
    """Return a duration as `200ms`, `0.5s` or a bare number in ms. Raises ValueError."""
    found = _DURATION.fullmatch(text)
    if found is None:
        raise ValueError(f"no duration: {text!r}; say 200ms or 0.5s")
    return float(found[1]) * _MILLISECONDS[found[2]]
