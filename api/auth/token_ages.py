"""Measures how long simple tokens have been unused, using only this member's clock.

A token's database row holds a *stamp*, written by the member that issues or renews the token. A
stamp is never compared with the local time, because members' clocks may differ by any amount.
Instead, each member records when it first saw a stamp, and a token's age is the time since then.

Stamps come from a hybrid logical clock in whole seconds. It never falls behind the newest stamp in
the database, so a renewal always raises a token's stamp. When the members' clocks agree it equals
the wall clock, which is how members of release 0.2 interpret it.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from math import inf


class TokenAges:
    """Measures the ages of simple auth tokens on one gateway's own clock.

    A token's *stamp* is the logical time that was stored with it when it was issued or renewed. Its
    age is the time since this gateway first saw that stamp. `now` is CLOCK_BOOTTIME in seconds.
    """

    def __init__(self) -> None:
        self.wall_clock: Callable[[], float] = time.time
        self.first_seen: dict[int, float] = {}
        self.inheriting = False
        """Whether unknown stamps were left by release 0.2, which kept no record of their ages.

        If so, the age of such a stamp is computed once by reading the stamp as a wall-clock time,
        so that an upgrade revives no expired token.
        """
        self._offset = -inf  # the logical clock minus `now`

    def age(self, stamp: int, now: float) -> float:
        """Return the seconds since `stamp` was first seen, recording it if it is new."""
        if stamp not in self.first_seen:
            self.note(stamp, now - max(0.0, self.wall_clock() - stamp) if self.inheriting else now)
        return now - self.first_seen[stamp]

    def note(self, stamp: int, seen: float) -> None:
        """Record when a stamp was first seen."""
        self.first_seen[stamp] = seen
        self._offset = max(self._offset, stamp - seen)

    def next_stamp(self, now: float) -> int:
        """Return the logical timestamp to store with tokens that are issued or renewed now."""
        return int(max(self.wall_clock(), now + self._offset))

    def forget(self, stamps: Iterable[int]) -> None:
        """Forget stamps that no token has any more."""
        for stamp in stamps:
            del self.first_seen[stamp]
        if not self.first_seen:  # a clock that was once far ahead has no lasting effect
            self._offset = -inf
