"""Lets a request wait until this member has applied every acknowledged write.

Any member, even the leader, may apply a write later than the member that acknowledged it. A watch
that starts "now" would then begin before the client's own last write. It therefore waits for a
linearizable read, and fails if that does.

Some clients write without waiting for the response to their watch. The gateway's writes therefore
wait too, or the watch could begin after a write that was sent later. They wait only briefly,
because they may not need what the read lacks, such as a migration's source.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

from trouped.kv.errors import Status
from trouped.net.containment import INTERNAL_ERROR

CATCH_UP_SECONDS: Final = 0.25
"""The longest wait of a request that may be answered from older state (lazy_follower.py)."""
WRITE_HOLD_SECONDS: Final = 1.0
"""The longest wait of a write behind a watch that starts "now"."""
OWN_STATE_CATCH_UP_SECONDS: Final = 2.0
"""The longest wait of a hash, or of a backup that may be stale."""


class CatchUp:
    """Stands in for the call of a linearizable read, and calls `done` once, whatever happens."""

    def __init__(self, done: Callable[[Status | None], None]) -> None:
        """`done` gets the error if the read has failed."""
        self._done = done
        self.closed = False

    def end(self, failure: Status | None = None) -> None:
        """Stop waiting, because the read has ended or is taking too long."""
        if not self.closed:
            self.closed = True
            self._done(failure)

    def fail(self, status: Status) -> None:
        """Implement `Waiter.fail`."""
        self.end(status)

    def abort(self) -> None:
        """Stop waiting after an unexpected exception."""
        self.end(INTERNAL_ERROR)


def try_linearizable(
    read: Callable[..., None],
    later: Callable[[float, Callable[[], None]], None],
    done: Callable[[], None],
) -> None:
    """Call `done` once a linearizable read has been served, has failed or is taking too long."""
    waiter = CatchUp(lambda _: later(0.0, done))
    later(OWN_STATE_CATCH_UP_SECONDS, waiter.end)
    read(waiter, lambda _view, _waiter: waiter.end(), serializable=False)


class CatchUps:
    """Keeps each write behind the catch-ups that began before it, but not behind later ones."""

    def __init__(self, later: Callable[[float, Callable[[], None]], None]) -> None:
        self._later = later
        self.held: deque[Callable[[], None]] | None = None
        """The writes that wait for the newest catch-up; None if writes need not wait."""

    def begin(self, done: Callable[[Status | None], None]) -> CatchUp:
        """Return a catch-up that calls `done` with its outcome, and then the held writes."""
        held: deque[Callable[[], None]] = deque()

        def release() -> None:
            newer, self.held = None if self.held is held else self.held, None
            while held:
                held.popleft()()
            self.held = newer

        def end(failure: Status | None) -> None:
            done(failure)
            release()

        self.held = held
        self._later(WRITE_HOLD_SECONDS, release)
        return CatchUp(lambda failure: self._later(0.0, partial(end, failure)))
