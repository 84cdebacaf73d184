"""What a gateway knows of its member without asking anyone: the words of the board."""

from __future__ import annotations

from typing import Final

from trouped.actors.shared.applier_state import ApplierState
from trouped.actors.shared.peer_status import PeerStatus
from trouped.actors.shared.process_state import ProcessState
from trouped.actors.shared.raft_state import RaftState
from trouped.actors.shared.transport_state import TransportState
from trouped.kv.auth.state import FRESH
from trouped.storage.read.reader import Reader
from trouped.transport.shm.table import SharedTable

STANDS_NS: Final = 1_000_000_000
"""A log that has been written or synced for so long stands still, as far as clients can tell."""


class SharedMemberStatus:
    """Implements api.backend.MemberStatus over the board; readable while any actor is dead."""

    def __init__(self, shm: SharedTable, quota_bytes: int) -> None:
        self.raft = RaftState(shm)
        self.applier = ApplierState(shm)
        self.transport = TransportState(shm)
        self._raft_process = ProcessState(shm, "raft-node")
        self._verified_index = 0  # the gateway's own database connection has reached this index
        self.peers = PeerStatus(shm)
        self.quota_bytes = quota_bytes
        self.is_learner = False  # these seven as of the last `refresh`
        self.members: tuple[int, ...] = ()  # ids of all, this one too
        self.alarms: tuple[tuple[int, int], ...] = ()  # (member id, type) of those raised
        self.cluster_version = ""  # empty while undecided
        self.auth_revision = 1
        self.db_bytes = 0
        self.db_in_use_bytes = 0

    def verify_sole_voter(self, reader: Reader) -> None:
        """Check the raft node's sole-voter claim against the database; call it every turn."""
        if self.raft.sole_voter > self._verified_index:
            with reader.view() as view:
                self._verified_index = view.applied_index

    def refresh(self, reader: Reader) -> None:
        """Look up what only the database knows: its size, its version, what this member is."""
        self.db_bytes, self.db_in_use_bytes = reader.sizes()
        own = self.member_id
        with reader.view() as view:
            members = view.members()
            self.members = tuple(member.id for member in members)
            self.is_learner = any(m.is_learner for m in members if m.id == own)
            self.alarms = tuple(view.alarms())
            self.cluster_version = view.cluster_version() or ""
            self.auth_revision = (view.auth or FRESH) >> 1

    @property
    def member_id(self) -> int:
        """The member's own id; 0 until the raft node has read it."""
        return self.raft.member_id

    @property
    def cluster_id(self) -> int:
        """The cluster's id; 0 until the raft node has read it."""
        return self.raft.cluster_id

    @property
    def leader(self) -> int:
        """The leader's id; 0 when there is none."""
        return self.raft.leader

    @property
    def term(self) -> int:
        """The raft term."""
        return self.raft.term

    @property
    def committed_index(self) -> int:
        """The committed index."""
        return self.raft.committed_index

    @property
    def applied_index(self) -> int:
        """The applied index; a hint, the truth is in a view."""
        return self.applier.applied_index

    @property
    def revision(self) -> int:
        """The store's revision; a hint, the truth is in a view."""
        return self.applier.revision

    @property
    def asks_for_users(self) -> bool:
        """Whether authentication is on, as of what is applied."""
        return bool(self.applier.auth & 1)

    @property
    def lowest_version(self) -> int:
        """The lowest server version of all members, packed; 0 while one is unknown."""
        return self.transport.lowest_version

    @property
    def lowest_release(self) -> int:
        """One more than the lowest release of all members; 0 while one is unknown."""
        return self.transport.lowest_release

    @property
    def is_leader(self) -> bool:
        """Whether this member leads."""
        return bool(self.raft.is_leader)

    @property
    def is_sole_voter(self) -> bool:
        """Whether everything ever acknowledged in the cluster is in this member's database.

        The raft node says so while it leads as the only voter, without learners, and the database
        has caught up with its term. Nobody else can acknowledge anything then, and what this
        member acknowledges it has committed before, so a view opened now is linearizable without
        asking for an index. The claim counts once `verify_sole_voter` has found that the gateway's
        own connection has caught up too.
        True outlives the raft node: without it no voter can be added either.
        """
        return 0 < self.raft.sole_voter <= self._verified_index

    def log_stands(self, now_ns: int) -> bool:
        """Tell whether the disk has held up the log for so long that puts are likely to time out.

        The raft node is in one message then, or its thread in one sync. While it waits for space
        it says that it gets on: puts are refused, and reads need no log.
        """
        process = self._raft_process
        message = process.since_ns if process.tag else 0
        sync = self.raft.sync_since_ns
        return any(since and since + STANDS_NS < now_ns for since in (message, sync))

    @property
    def no_space(self) -> bool:
        """Whether the disk is full: somebody waits for space, or the reserve is used up."""
        return bool(self.applier.no_space or self.raft.no_space)
