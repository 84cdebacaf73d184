"""Hides the lazy follower (runtime/batching.py) from clients that read this member's own state.

A follower delays committed entries until one of its gateways subscribes to commits
(watch/commit_subscription.py). The first local read after such a period would miss the client's own
write, or be authorized by users and roles that have since changed. That read therefore waits for
one ReadIndex. Later reads do not wait, for as long as the subscription lasts. A leader delays only
a bulk load, so its first read waits only if committed entries are unapplied.
"""

from collections.abc import Callable

from trouped.actors.gateway.kv.catch_up import CATCH_UP_SECONDS, CatchUp
from trouped.actors.gateway.kv.reads import Reads


class LazyFollower:
    """Makes the requests that find the member lagging on purpose wait for one shared catch-up."""

    def __init__(
        self,
        reads: Reads,
        later: Callable[[float, Callable[[], None]], None],
        catch_up: Callable[[CatchUp], None],
        can_catch_up: Callable[[], bool],
    ) -> None:
        """`catch_up(waiter)` ends the waiter after a linearizable read."""
        self._reads = reads
        self._later = later
        self._catch_up = catch_up
        self._can_catch_up = can_catch_up
        self._waiting: list[Callable[[], None]] = []

    def end_lag(self, done: Callable[[], None]) -> bool:
        """Implement `Backend.end_lag`."""
        reads = self._reads
        if not reads.may_lag:
            return False
        reads.has_serializable_clients = True
        if not self._waiting:
            if not self._can_catch_up():
                reads.may_lag = False
                return False
            waiter = CatchUp(lambda _: self._later(0.0, self._release))
            self._later(CATCH_UP_SECONDS, waiter.end)
            self._catch_up(waiter)
        self._waiting.append(done)
        return True

    def _release(self) -> None:
        self._reads.may_lag = False
        self._reads.has_serializable_clients = True
        waiting, self._waiting = self._waiting, []
        for done in waiting:
            done()
