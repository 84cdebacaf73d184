"""The archiver's thread: while the member leads, it appends a segment every --backup-interval."""

from __future__ import annotations

import time
from collections.abc import Callable
from math import inf
from threading import Event, Thread
from typing import Any, Final

from trouped.actors.archiver.marks import Marks
from trouped.actors.archiver.snapshot_job import SnapshotJob
from trouped.actors.metrics.layout import ArchiverMetric
from trouped.actors.runtime.base import Actor
from trouped.actors.shared.applier_state import ApplierState
from trouped.actors.shared.archiver_state import ArchiverStateWriter
from trouped.actors.shared.raft_state import RaftState
from trouped.storage.archive.bucket import Bucket
from trouped.storage.archive.changes import view_of
from trouped.storage.archive.errors import ArchiveError, NameTakenError
from trouped.storage.archive.urls import open_bucket
from trouped.storage.archive.writer import Appended, ArchiveWriter

POLL_SECONDS: Final = 0.2
RETRY_SECONDS: Final = 1.0
REPEAT_WARNING_SECONDS: Final = 60.0


class Uploader:
    """Decides when to upload, and reports the outcome in the log and the metrics."""

    def __init__(self, actor: Actor, marks: Marks) -> None:
        self._actor = actor
        self._config = actor.context.config
        self._marks = marks
        self._directory = actor.context.data_dir / "member" / "db"
        self._raft = RaftState(actor.shm)
        self._applier = ApplierState(actor.shm)
        self._shared = ArchiverStateWriter(actor.shm)
        self._snapshots = SnapshotJob(actor, self._directory)
        self._bucket: Bucket | None = None
        self._writer: ArchiveWriter | None = None
        self._due = 0.0
        self._error = ""
        self._warned_at = -inf
        self._failure: BaseException | None = None
        self._stopping = Event()
        self._thread = Thread(target=self._run, name="uploader", daemon=True)

    def start(self) -> None:
        """Start the thread."""
        self._thread.start()

    def stop(self, seconds: float) -> None:
        """Ask for a last upload, and wait for it for a limited time."""
        self._stopping.set()
        self._thread.join(seconds)

    def raise_failure(self) -> None:
        """Raise the exception that has ended the thread, if any."""
        if self._failure is not None:
            raise self._failure

    def stats(self) -> dict[str, Any]:
        """Return the end of the archive and the last error. Thread-safe."""
        writer = self._writer
        head = writer.head if writer is not None else None
        return {
            "chain": head.chain if head else None,
            "segment": head.sequence if head else None,
            "archived_revision": head.end.revision if head else None,
            "makes_snapshot": self._snapshots.running,
            "error": self._error,
        }

    def _run(self) -> None:
        try:
            while not self._stopping.wait(min(POLL_SECONDS, self._config.backup_interval_seconds)):
                if self._raft.is_leader:
                    self._try(self._lead)
                else:
                    self._follow()
            if (writer := self._writer) is not None:
                self._try(lambda: self._append(writer))
            self._snapshots.stop()
        except BaseException as error:  # noqa: BLE001  # `raise_failure` crashes the actor with it
            self._failure = error

    def _follow(self) -> None:
        self._writer, self._error, self._due = None, "", 0.0
        self._snapshots.stop()
        self._actor.metric(ArchiverMetric.SNAPSHOT_MS, 0)

    def _lead(self) -> None:
        is_due = time.monotonic() >= self._due
        if self._writer is None and is_due:
            self._writer = self._take_over()
        writer = self._writer
        if writer is None:
            return
        try:
            if is_due or self._is_compacted(writer):
                interval = self._config.backup_interval_seconds
                self._due = time.monotonic() + interval - POLL_SECONDS / 2
                while self._append(writer) and self._raft.is_leader:
                    self._snapshots.poll(writer)
        finally:  # even if the destination is full, because this job deletes what has expired
            self._snapshots.poll(writer)

    def _take_over(self) -> ArchiveWriter | None:
        """Find the end of the archive, once the database has all that earlier leaders committed."""
        if not (self._raft.cluster_id and self._applier.applied_index):
            return None
        with view_of(self._directory) as view:
            if view.applied_term != self._raft.term or not (view.session and view.journal_start):
                return None
        self._bucket = self._bucket or open_bucket(self._config.backup_url)
        return ArchiveWriter(self._bucket, self._directory, self._raft.cluster_id)

    def _is_compacted(self, writer: ArchiveWriter) -> bool:
        """Return whether pruning is waiting for revisions that are not archived yet."""
        if writer.head is None or self._applier.revision <= writer.head.end.revision:
            return False
        with view_of(self._directory) as view:
            return view.compact_revision > writer.head.end.revision

    def _append(self, writer: ArchiveWriter) -> bool:
        """Upload one segment; return whether more changes are waiting."""
        previous = writer.head
        appended = writer.append(self._marks.after(previous.end) if previous else ())
        if appended.gap and previous is not None:
            self._actor.count(ArchiverMetric.GAPS)
            self._actor.log.warning(
                "the backup has a gap; starting a new chain",
                reason=appended.gap,
                last_archived_revision=previous.end.revision,
                next_revision=appended.head.end.revision,
            )
        self._publish(appended, has_snapshot=writer.snapshot_ms > 0)
        return appended.is_behind

    def _publish(self, appended: Appended, *, has_snapshot: bool) -> None:
        self._shared.archived_revision = appended.head.end.revision
        self._actor.count(ArchiverMetric.SEGMENT_BYTES, appended.size)
        if has_snapshot:  # a chain without one cannot be restored
            self._actor.metric(ArchiverMetric.COMPLETE_MS, appended.complete_ms)
            self._actor.metric(ArchiverMetric.REVISION, appended.head.end.revision)
        if self._error:
            self._error = ""
            self._actor.log.info("archiving again", revision=appended.head.end.revision)

    def _try(self, step: Callable[[], object]) -> None:
        """Run a step. After a failure, the next one starts by finding the end of the archive."""
        try:
            step()
        except NameTakenError:
            self._writer, self._due = None, 0.0
        except ArchiveError as error:
            now = time.monotonic()
            self._writer, self._due = None, now + RETRY_SECONDS
            self._actor.count(ArchiverMetric.FAILURES)
            if not self._error or now >= self._warned_at + REPEAT_WARNING_SECONDS:
                self._warned_at = now
                self._actor.log.warning("failed to archive; retrying", error=str(error))
            self._error = str(error)
