"""Values that the raft node publishes in shared memory for the other processes of its member.

They include the member and cluster IDs, the term, the leader and the commit index.
"""

from typing import Final

from trouped.actors.metrics.layout import PEER_SLOTS
from trouped.actors.shared.slots import Ordering, SharedState, Slot, Writer
from trouped.transport.shm.table import Cell

HEARD_ROWS: Final = range(Cell.SHARED + 16, Cell.SHARED + 16 + 3 * PEER_SLOTS, 3)
"""The shared-memory offsets of a table with one row for each directly connected peer.

A row holds the peer's ID, when its last frame arrived, and the bytes received from it.
"""


class RaftState(SharedState):
    """Read-only view of the raft node's shared-memory values, such as term, leader and IDs."""

    owner = "raft-node"

    member_id = Slot(
        Cell.SHARED + 0,
        ordering=Ordering.NONE,
        if_stale="Readers wait until it is not 0.",
        why_shared="Must be readable while the writer is down or frozen.",
    )
    """This member's ID; 0 until the raft node has read it. It never changes afterwards."""

    cluster_id = Slot(
        Cell.SHARED + 1,
        ordering=Ordering.NONE,
        if_stale="Readers wait until it is not 0, and do not infer that from member_id.",
        why_shared="Must be readable while the writer is down or frozen.",
    )
    """The cluster's ID; 0 until the raft node has read it. It never changes afterwards."""

    term = Slot(
        Cell.SHARED + 2,
        ordering=Ordering.NONE,
        if_stale="A response header shows an older term, or leases are listed unsorted.",
        why_shared="Polled per request.",
    )
    """The current Raft term.

    The term and `leader` are stored separately, so a reader may see a leader from a different term.
    """

    leader = Slot(
        Cell.SHARED + 3,
        ordering=Ordering.NONE,
        if_stale="A request goes to a former leader, or waits, and is retried.",
        why_shared="Polled per request.",
    )
    """The leader's ID, or 0 if there is none."""

    is_leader = Slot(
        Cell.SHARED + 4,
        ordering=Ordering.NONE,
        if_stale="Housekeeping is proposed late or twice; Raft orders the proposals.",
        why_shared="Must be readable while the writer is down or frozen.",
    )
    """1 while this member is the leader.

    This is only a hint. An actor may act for the leader only under a leader lease (a `Grant`
    message).
    """

    committed_index = Slot(
        Cell.SHARED + 5,
        ordering=Ordering.NONE,
        if_stale="Backpressure, status and the learner promotion check use an older index.",
        why_shared="Polled per request.",
    )
    """The commit index."""

    early_index = Slot(
        HEARD_ROWS.stop,
        ordering=Ordering.NONE,
        if_stale=(
            "The archiver's stop waits without need. The slot is raised before a follower is sent "
            "the index, so a stop that follows a write acknowledged by that follower finds it."
        ),
        why_shared="Changes with every batch, and the archiver reads it after the writer stops.",
    )
    """The last entry that this leader has let followers commit early; 0 once it has a successor."""

    lease_deadline_ns = Slot(
        HEARD_ROWS.stop + 1,
        ordering=Ordering.NONE,
        if_stale="A keep-alive is refused one retry later. No actor may act for the leader on it.",
        why_shared="The writer is blocked in fdatasync while it matters.",
    )
    """When the leader lease ends (CLOCK_BOOTTIME); before a term's first, when the term began."""

    sole_voter = Slot(
        Cell.SHARED + 6,
        ordering=Ordering.DATABASE,
        if_stale=(
            "A stale 0 costs a ReadIndex. A gateway uses any other value only after its own "
            "database connection has reached that index. The slot is cleared before a membership "
            "change is written or sent, so a request that follows a write acknowledged by another "
            "member finds it cleared."
        ),
        why_shared="Polled per read, and keeps reads available while the raft node is down.",
    )
    """The applied index from which reads may skip ReadIndex, or 0 if they may not.

    The value is set only while this member is the leader and the only voter. A database connection
    that has reached this index then sees every acknowledged write.
    """

    no_space = Slot(
        Cell.SHARED + 7,
        ordering=Ordering.NONE,
        if_stale="A write waits instead of being refused, or is refused a moment longer.",
        why_shared="The raft node is blocked while it is set.",
    )
    """1 while the Raft log waits for disk space."""

    retains_until_ns = Slot(
        Cell.SHARED + 13,
        ordering=Ordering.NONE,
        if_stale="A write waits instead of being refused, or is refused for a moment.",
        why_shared="The applier reads it while it is blocked on a full disk.",
    )
    """Until this time (CLOCK_MONOTONIC), retained segments can free space for the database."""

    sync_since_ns = Slot(
        Cell.SHARED + 8,
        ordering=Ordering.NONE,
        if_stale="A sole voter's read takes the other of two linearizable paths.",
        why_shared="The writer is blocked in fdatasync while it matters.",
    )
    """When the sync in progress began (CLOCK_MONOTONIC), or 0."""

    sync_ns = Slot(
        Cell.SHARED + 15,
        ordering=Ordering.NONE,
        if_stale="The leader's window for this member adapts one ping later.",
        why_shared="Changes with every batch.",
    )
    """How long the last sync took."""

    wal_bytes = Slot(
        Cell.SHARED + 9,
        ordering=Ordering.NONE,
        if_stale="A checkpoint starts later.",
        why_shared="Changes with every batch; a message would wake the snapshotter each time.",
    )
    """Bytes of entries appended to the Raft log since the member started."""

    led_term = Slot(
        Cell.SHARED + 10,
        ordering=Ordering.NONE,
        if_stale=(
            "An election is not sped up, or the archiver or the mirror tries a step of a former "
            "leader, which is refused."
        ),
        why_shared="Must outlive the process that wrote it.",
    )
    """The term in which this member is the leader, or 0."""

    led_at = Slot(
        Cell.SHARED + 11,
        ordering=Ordering.RESTART,
        if_stale="The successor waits for an ordinary election timeout.",
        why_shared="Must outlive the process that wrote it.",
    )
    """The time of the last tick as leader (CLOCK_BOOTTIME, ns)."""

    is_first = Slot(
        Cell.SHARED + 14,
        ordering=Ordering.NONE,
        if_stale="A stale 0 keeps a joiner from founding a cluster, which is the safe outcome.",
        why_shared="Must be readable while the writer is down or frozen.",
    )
    """1 if the Raft log showed no election when the raft node started (recovery.py)."""

    wal_resume_at = Slot(
        Cell.SHARED + 12,
        ordering=Ordering.RESTART,
        if_stale="Replay starts earlier and takes longer.",
        why_shared="Must outlive the process that wrote it.",
    )
    """Where replay of the Raft log may start; see `Wal.resume_at`."""

    def heard_seconds(self, member: int) -> float:
        """Return the time of a peer's last frame on a direct connection, or 0.0 if none.

        The time is CLOCK_MONOTONIC. The transport reads it as a sign that the peer is alive. No
        memory ordering is required: a stale value, or another peer's, makes a peer look active or
        silent for one more timeout at most. The time is in shared memory rather than in a message
        because it changes with every frame.
        """
        cells = self.cells
        return next((cells[row + 1] / 1e9 for row in HEARD_ROWS if cells[row] == member), 0.0)

    def received_bytes(self, member: int) -> int:
        """Return the bytes from a peer's direct connections. A stale value lowers one estimate."""
        cells = self.cells
        return next((cells[row + 2] for row in HEARD_ROWS if cells[row] == member), 0)


class RaftStateWriter(RaftState, Writer):
    """Writable view of the raft node's shared-memory values. Only the raft node may create one."""

    def heard_slot(self, row: int, member: int) -> memoryview:
        """Give entry `row` of HEARD_ROWS to a peer; return a view of its time and its bytes."""
        first = HEARD_ROWS[row]
        if self.cells[first] != member:
            self.cells[first + 1] = self.cells[first + 2] = 0
            self.cells[first] = member
        return self.cells[first + 1 : first + 3]
