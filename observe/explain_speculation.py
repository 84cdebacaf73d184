"""Corrects the stages of a write whose entries the applier executed speculatively.

The raft node may send Apply before a quorum has acknowledged the entries or, as the sole voter,
before its own log is synced. The client still waits for the commit. That time therefore belongs to
the raft node, whatever the applier is doing meanwhile.
"""

from __future__ import annotations

from trouped.kv.operations import Operation
from trouped.observe.explain_records import RecordIndex, end_ns, running_ns
from trouped.observe.explain_spans import RAFT_NODE, SYNCING, Timeline
from trouped.transport.shm.recorder import Record


def committing_message(index: RecordIndex, apply: Record | None) -> Record | None:
    """Return the message that lets the applier commit: Apply, or CommittedTo if it speculated."""
    if apply is not None and apply.operations & Operation.AHEAD:
        return index.next_to_applier("CommittedTo", apply.time_ns)
    return apply


def add_sync_after_apply(
    index: RecordIndex, timeline: Timeline, apply: Record, received: Record, answer: Record | None
) -> bool:
    """Add the part of a sole voter's log sync that outlasted the delivery of its Apply.

    Returns whether that sync is still running, in which case no span is added.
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
    """Return the end of the Flush that sent an Apply: now if it is running, 0 if there is none."""
    flush = index.tag("Flush")
    for record in index.by_actor[RAFT_NODE]:
        if record.tag == flush and record.time_ns <= apply.time_ns <= end_ns(record):
            return end_ns(record)
    current = index.sample(RAFT_NODE)
    began = index.now_ns - running_ns(current)
    return index.now_ns if current.doing == "Flush" and began <= apply.time_ns else 0
