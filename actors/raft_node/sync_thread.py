"""A thread that syncs the log, so that a slow disk holds up no heartbeat (AsyncStorageWrites).

Another of the same kind prepares the log's next segment: there a sync is all that `sync` does. The
raft node appends and submits; the thread makes one fdatasync for everything appended before
it began, and wakes the raft node through an eventfd if that waits for it. An error of the disk is
raised where the raft node looks for the outcome: on its own thread.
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
    """Calls `sync` for submissions, in order, many at a time.

    Invariants: `done` never exceeds what was submitted before the sync that made it so began;
    after an error nothing is synced any more.
    """

    def __init__(self, sync: Callable[[], None], name: str) -> None:
        self._sync = sync
        self._submissions: SimpleQueue[int] = SimpleQueue()
        self._submitted = 0
        self.done = 0
        """The last submission that is durable."""
        self.wakes = True
        """Whether `descriptor` tells of a success too. Who sets it looks at `done` after that."""
        self._took_ns = 0
        self._signalled = self._seen = 0  # to read an empty descriptor costs an exception
        self._error: WalDiskError | None = None
        self.descriptor = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        """Readable when `outcome` has something new to tell."""
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    def submit(self) -> int:
        """Have everything appended so far synced; return the submission's number, from 1."""
        self._submitted += 1
        self._submissions.put(self._submitted)
        return self._submitted

    def outcome(self) -> tuple[int, int]:
        """Return (last submission that is durable, ns the last sync took); raises its error."""
        if self._seen < self._signalled:
            with suppress(BlockingIOError):  # it is about to be written
                self._seen += os.eventfd_read(self.descriptor)
        if self._error is not None:
            raise self._error
        return self.done, self._took_ns

    def close(self) -> None:
        """End the thread; a sync under way is waited for."""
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
