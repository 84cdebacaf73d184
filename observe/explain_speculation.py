"""Corrects the latency breakdown of a write that the applier executed speculatively.

The raft node may send entries to the applier, in an Apply message, before they are committed. In a
cluster with several voters, that means before a quorum has acknowledged them. On a sole voter, it
means before the Raft log is synced. The client gets no response until the entries are committed.
The breakdown therefore attributes the time until the commit to the raft node, even if the applier
was working during that time.
"""

from __future__ import annotations

from trouped.kv.operations import Operation
from trouped.observe.explain_records import RecordIndex, end_ns, running_ns
from trouped.observe.explain_spans import RAFT_NODE, SYNCING, Timeline
from trouped.transport.shm.recorder import Record


def committing_message(index: RecordIndex, apply: Record | None) -> Record | None:
    """Return the record of the message that told the applier that a write is committed in Raft.

    `apply` is the record of the Apply message that carried the write. If that Apply was speculative
    (sent before a quorum had the write), the raft node's next CommittedTo message is returned.
    Otherwise `apply` itself is returned.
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

    A Flush is the step after a batch of messages in which the raft node writes its log. Returns the
    current time if that Flush is still running, and 0 if `apply` was not sent during a Flush.
    """
    flush = index.tag("Flush")
    for record in index.by_actor[RAFT_NODE]:
        if record.tag == flush and record.time_ns <= apply.time_ns <= end_ns(record):
            return end_ns(record)
    current = index.sample(RAFT_NODE)
    began = index.now_ns - running_ns(current)
    return index.now_ns if current.doing == "Flush" and began <= apply.time_ns else 0
