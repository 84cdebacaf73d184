"""Hashing this member's history in the background: half of a processor, and nobody waits for it.

Hashes at compacted revisions are kept, as by etcd: the next compaction takes away what they were
made of, and another member may only have got as far.
"""

from __future__ import annotations

import time
from collections import deque
from pathlib import Path
from typing import Final

from trouped.actors.compactor.hash_messages import Outcome, PeerHashRequest, PeerHashResponse
from trouped.base.records import replaced
from trouped.kv.errors import COMPACTED, EtcdError
from trouped.storage.db.database import exists
from trouped.storage.read.history_hash import HistoryHash
from trouped.storage.read.reader import Reader

WORK_SECONDS: Final = 0.01
REST_SECONDS: Final = 0.01
BEHIND_SECONDS: Final = 5.0
"""So long a hash waits for what it is to be taken of."""
KEPT_MAX: Final = 10


class Job:
    """One hash. `told` is the answer, None until there is one."""

    def __init__(self, question: PeerHashRequest, kept: dict[int, PeerHashResponse]) -> None:
        """`kept` has the newest hashes at compacted revisions; it is added to."""
        self.question = question
        self._kept = kept
        self.told: PeerHashResponse | None = None
        self._scan: HistoryHash | None = None
        self._began = time.monotonic()

    def work(self, reader: Reader) -> bool:
        """Go on for WORK_SECONDS; False while there is nothing to go on with."""
        asked = self.question
        scan = self._scan = self._scan or reader.hash_history(asked.revision, asked.floor)
        now = time.monotonic()
        until = now + WORK_SECONDS
        try:
            while now < until:
                if scan.step():
                    self._tell(scan)
                    return True
                now = time.monotonic()
                if not scan.revision:
                    if now >= self._began + BEHIND_SECONDS:
                        self.end(Outcome.FUTURE)
                    return False
        except EtcdError as error:
            if error.status is COMPACTED and asked.revision in self._kept:
                self.told = replaced(self._kept[asked.revision], number=asked.number)
            self.end(Outcome.COMPACTED if error.status is COMPACTED else Outcome.FUTURE)
        return True

    def _tell(self, scan: HistoryHash) -> None:
        told = self.told = PeerHashResponse(
            self.question.number,
            Outcome.HASHED,
            scan.hash,
            scan.hash_revision,
            scan.compact_revision,
            scan.revision,
            scan.applied_index,
        )
        if told.hash_revision == told.compact_revision:
            self._kept[told.hash_revision] = told
            for revision in sorted(self._kept)[:-KEPT_MAX]:
                del self._kept[revision]

    def end(self, outcome: Outcome) -> None:
        """Stop without a hash."""
        if self._scan is not None:
            self._scan.close()
        if self.told is None:
            self.told = PeerHashResponse(self.question.number, outcome)


class Hasher:
    """Jobs one after the other. The database is open only while there are any."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._reader: Reader | None = None
        self._jobs: deque[Job] = deque()
        self._kept: dict[int, PeerHashResponse] = {}

    def compacted(self, newest: int) -> list[int]:
        """Return at which compacted revisions there may be a hash, the newest first."""
        return sorted({newest, *self._kept}, reverse=True)

    def start(self, question: PeerHashRequest) -> Job:
        """Queue a hash."""
        job = Job(question, self._kept)
        self._jobs.append(job)
        return job

    def work(self) -> bool:
        """Go on for a moment; False when there is nothing to do."""
        while self._jobs and self._jobs[0].told is not None:
            self._jobs.popleft()
        if not self._jobs:
            self.close()
            return False
        if self._reader is None and exists(self._directory):
            self._reader = Reader(self._directory)
        if self._reader is None:
            self._jobs[0].end(Outcome.AWAY)
            return True
        self._reader.reopen()
        if not self._jobs[0].work(self._reader):
            self._jobs.rotate(-1)
        return True

    def close(self) -> None:
        """Stop all that is under way, and let go of the database."""
        while self._jobs:
            self._jobs.popleft().end(Outcome.AWAY)
        if self._reader is not None:
            self._reader.close()
            self._reader = None
