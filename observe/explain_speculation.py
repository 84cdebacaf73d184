"""Corrects the latency breakdown of a write that the applier executed speculatively.

The raft node may send entries to the applier (Apply) before they are committed: before a quorum has
acknowledged them or, if it is the sole voter, before its own log is synced. The client still has to
wait for the commit. That wait is therefore attributed to the raft node, whatever the applier is
doing meanwhile.
"""

from __future__ import annotations

from trouped.kv.operations import Operation
from trouped.observe.explain_records import RecordIndex, end_ns, running_ns
from trouped.observe.explain_spans import RAFT_NODE, SYNCING, Timeline
from trouped.transport.shm.recorder import Record


def committing_message(index: RecordIndex, apply: Record | None) -> Record | None:
    """Return the record of the message that allowed the applier to commit a write.

    That is `apply` itself, or the next CommittedTo message if the Apply was speculative.
    """
    if apply is not None and apply.operations & Operation.AHEAD:
        return index.next_to_applier("CommittedTo", apply.time_ns)
    return apply


def add_sync_after_apply(
    index: RecordIndex, timeline: Timeline, apply: Record, received: Record, answer: Record | None
) -> bool:
    """Add a span for the time that a write waited for the Raft log sync after its Apply arrived.

    This happens on a sole voter, which sends Apply before it syncs. Returns whether the sync is
    still running, in which case no span is added.
    """
    synced = _flush_end_ns(index, apply)
    if answer is not None:  # the commit index reaches shared memory before the Flush ends
        synced = min(synced, answer.time_ns)
    if synced >= index.now_ns:
        return True
    if synced > received.time_ns:
        timeline.add(RAFT_NODE, SYNCING, synced)
    return False


def _flush_end_ns(index: RecordIndex, apply: Record) -> int:
    """Return the time at which the raft node finished the Flush during which it sent `apply`.

    Returns the current time if that Flush is still running, and 0 if no Flush sent the message.
    """
    flush = index.tag("Flush")
    for record in index.by_actor[RAFT_NODE]:
        if record.tag == flush and record.time_ns <= apply.time_ns <= end_ns(record):
            return end_ns(record)
    current = index.sample(RAFT_NODE)
    began = index.now_ns - running_ns(current)
    return index.now_ns if current.doing == "Flush" and began <= apply.time_ns else 0
