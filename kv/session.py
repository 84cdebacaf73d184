"""Makes each request take effect exactly once, using sessions as in RIFL.

A gateway actor opens a session and numbers its requests. Each batch carries the session's low-water
*mark*: all requests with lower ids have been answered.

These rules apply to every batch, because a retry may be ordered before the original:
1. If the session is not open, every request fails with "session closed".
2. A request below the mark is dropped, since it has been answered.
3. A request above the highest id seen in the session is new. This is the hot path, with one
   comparison for a whole batch.
4. Any other request is looked up. It gets its original result if there is one, and is new
   otherwise.

Results are stored in the transaction that produced them, and kept at least until the mark passes
them. For a large result only a reference is stored (result_replay.py).

Opening a session permanently closes earlier ones of the same member and gateway slot. Removing a
member closes all of its sessions. The last few closed sessions are remembered, so that a late
duplicate of an open request does not reopen one.
"""

from __future__ import annotations

from typing import Final

from trouped.kv.batch import Batch
from trouped.kv.errors import SESSION_CLOSED
from trouped.kv.store import Kept, KeptResults, Session, Store

CLOSED_KEPT: Final = 8
CLOSED: Final = -SESSION_CLOSED.number


class Sessions:
    """The store's sessions, and their changes in the open transaction."""

    __slots__ = ("_changed", "_sessions", "_store")

    def __init__(self, store: Store, sessions: dict[int, Session]) -> None:
        self._store = store
        self._sessions = sessions
        self._changed: dict[int, KeptResults] = {}

    def get(self, session_id: int) -> Session | None:
        """Return the session with this id if it is open; else None."""
        session = self._sessions.get(session_id)
        return None if session is None or session.closed else session

    def open(self, session_id: int, member_id: int, slot: int) -> bool:
        """Open a session and close its predecessors; return False if it is already closed."""
        known = self._sessions.get(session_id)
        if known is not None:
            return not known.closed
        earlier = [
            session
            for session in self._sessions.values()
            if session.member_id == member_id and session.slot == slot
        ]
        for session in earlier[: max(0, len(earlier) - CLOSED_KEPT)]:
            self._forget(session.id)
        for session in earlier:
            self._close(session)
        session = self._sessions[session_id] = Session(session_id, member_id, slot)
        self._store.save_session(session)
        return True

    def close_member(self, member_id: int) -> None:
        """Close the sessions of a removed member.

        They are remembered like other closed sessions, because duplicates of their requests may
        still be in flight or follow the removal in the Raft log.
        """
        for session in self._sessions.values():
            if session.member_id == member_id:
                self._close(session)

    def _close(self, session: Session) -> None:
        if not session.closed:
            session.closed = True
            self._changed[session.id] = []

    def _forget(self, session_id: int) -> None:
        del self._sessions[session_id]
        self._changed.pop(session_id, None)
        self._store.delete_session(session_id)

    def move_mark(self, session: Session, mark: int) -> None:
        """Advance the session's low-water mark; all requests below it have been answered."""
        if mark > session.mark:
            session.mark = mark
            self._changed.setdefault(session.id, [])

    def seen(self, session: Session, batch: Batch) -> dict[int, Kept | None]:
        """Return the results of a batch's duplicate requests, by id; None if below the mark."""
        first, last = batch.first_id, batch.first_id + len(batch.requests) - 1
        answers: dict[int, Kept | None] = dict(
            self._store.results(session.id, first, min(last, session.highest))
        )
        for run_first, results in self._changed.get(session.id, ()):
            for request_id, result in enumerate(results, run_first):
                if first <= request_id <= last:
                    answers[request_id] = result
        for request_id in range(first, min(last + 1, session.mark)):
            answers[request_id] = None
        return answers

    def keep(self, session: Session, first_id: int, results: list[Kept]) -> None:
        """Record the results of requests that were just applied, for retries."""
        session.highest = max(session.highest, first_id + len(results) - 1)
        changed = self._changed.get(session.id)
        if changed is None:
            self._changed[session.id] = [(first_id, results)]
        else:
            changed.append((first_id, results))

    def flush(self) -> None:
        """Write the changed sessions and their results to the store."""
        for session_id, runs in self._changed.items():
            session = self._sessions[session_id]
            runs = [run for run in runs if run[0] + len(run[1]) > session.mark]
            if runs and not session.closed:
                self._store.keep_results(session, runs)
            else:
                self._store.save_session(session)
        self._changed = {}
