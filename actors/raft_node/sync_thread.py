"""A thread that syncs the Raft log, so that a slow disk does not delay heartbeats.

The raft node appends entries, and then submits a request for a sync. The thread makes one fdatasync
for everything that was appended before the call. It then wakes the raft node through an eventfd, if
the raft node has asked for that. A disk error is raised on the raft node's own thread, when it
calls `outcome`.

The Raft log also uses a second SyncThread to preallocate its next segment file, by passing the
preallocating function as `sync`.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from queue import SimpleQueue
from typing import Final

from trouped.storage.wal.errors import WalDiskError

_END: Final = 0


class SyncThread:
    """Calls `sync` on a background thread, once for all the requests that are waiting.

    Each call of `submit` is one numbered request, called a submission. When a sync finishes, `done`
    becomes the number of the last submission that was made before that sync began. After a sync has
    failed, the thread makes no further syncs.
    """

    def __init__(self, sync: Callable[[], None], name: str) -> None:
        self._sync = sync
        self._submissions: SimpleQueue[int] = SimpleQueue()
        self._submitted = 0
        self.done = 0
        """The last submission that is durable."""
        self.wakes = True
        """Whether a successful sync signals `descriptor`. An error always does.

        After setting it to True, check `done`: a sync may have just finished without a signal.
        """
        self._took_ns = 0
        self._signalled = self._seen = 0  # avoids the exception from reading an empty eventfd
        self._error: WalDiskError | None = None
        self.descriptor = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        """An eventfd that is readable when `outcome` has a new result."""
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    def submit(self) -> int:
        """Request a sync of everything appended so far. Return the submission's number, from 1."""
        self._submitted += 1
        self._submissions.put(self._submitted)
        return self._submitted

    def outcome(self) -> tuple[int, int]:
        """Return the number of the last durable submission, and the last sync's duration in ns.

        If a sync has failed, its error is raised instead.
        """
        if self._seen < self._signalled:
            with suppress(BlockingIOError):  # the thread is about to write it
                self._seen += os.eventfd_read(self.descriptor)
        if self._error is not None:
            raise self._error
        return self.done, self._took_ns

    def close(self) -> None:
        """Stop the thread, after waiting for a sync in flight."""
        self._submissions.put(_END)
        self._thread.join()
        os.close(self.descriptor)

    def _run(self) -> None:
        while True:
            target = self._submissions.get()
            while not self._submissions.empty():
                target = self._submissions.get()
            if target == _END:
                return
            started = time.monotonic_ns()
            try:
                self._sync()
            except WalDiskError as failed:  # raised again on the raft node's own thread
                self._error = failed
                self._signal()
                return
            self._took_ns = time.monotonic_ns() - started
            self.done = target
            if self.wakes:
                self._signal()

    def _signal(self) -> None:
        self._signalled += 1
        os.eventfd_write(self.descriptor, 1)
