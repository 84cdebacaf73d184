"""The archiver actor: on the leader, keeps the backup at --backup-url up to date.

It runs only with that flag. All I/O happens on a thread (uploader.py) and in a child process
(snapshot_job.py), so a destination that hangs does not make the actor look stuck.

Owns      the times at which this member reached recent revisions; one upload of a segment and one
          of a snapshot at a time. Its position is in the archive, not in the member.
Receives  Tick. Leadership and the current revision come from shared memory. They are only hints,
          because a former leader cannot harm the archive (storage/archive).
Sends     nothing. The compactor reads the archived revision from shared memory.
Crashes   on any other message, and on an unexpected error of its thread. A failure of the
          destination is logged, counted and retried instead.
"""

from __future__ import annotations

from typing import Any, Final

from trouped.actors.archiver.marks import Marks
from trouped.actors.archiver.uploader import Uploader
from trouped.actors.metrics.layout import ArchiverMetric
from trouped.actors.runtime.base import Actor, handles, run
from trouped.actors.shared.applier_state import ApplierState
from trouped.actors.shared.raft_state import RaftState
from trouped.storage.archive.changes import Mark, now_ms
from trouped.storage.archive.segment import Position
from trouped.transport.local.context import ActorContext
from trouped.transport.local.mailbox import Tick
from trouped.transport.shm.table import Cell

LAST_UPLOAD_SECONDS: Final = 0.3


class Archiver(Actor):
    """The actor that samples the member's progress and supervises the uploads."""

    tick_seconds = 0.2

    def __init__(self, context: ActorContext) -> None:
        super().__init__(context)
        self._raft = RaftState(self.shm)
        self._applier = ApplierState(self.shm)
        self._marks = Marks()
        self._uploader = Uploader(self, self._marks)

    def on_start(self) -> None:
        """Start the uploader's thread. The lag of a previous incarnation keeps growing."""
        if not self.shm.get(self.name, Cell.METRICS + ArchiverMetric.COMPLETE_MS):
            self.metric(ArchiverMetric.COMPLETE_MS, now_ms())
        self._uploader.start()

    @handles(Tick)
    def tick(self, _: Tick) -> None:
        """Note the member's position and the time."""
        self._uploader.raise_failure()
        position = Position(self._applier.revision, self._applier.applied_index)
        self._marks.add(Mark(position, now_ms()))
        if not self._raft.is_leader:
            self.metric(ArchiverMetric.COMPLETE_MS, now_ms())

    def on_stop(self) -> None:
        """Upload the last changes, if the destination is quick enough."""
        self._uploader.stop(LAST_UPLOAD_SECONDS)

    def stats(self) -> dict[str, Any]:
        """Return the state of the uploads."""
        return {"leader": bool(self._raft.is_leader), **self._uploader.stats()}


def main(context: ActorContext) -> None:
    """Run the archiver of one member."""
    run(Archiver, context)
