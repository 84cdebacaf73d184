"""A point-in-time copy of a Raft node's state, for operators."""

from __future__ import annotations

from dataclasses import dataclass, field

from trouped.raft.node import Raft
from trouped.raft.progress import Progress
from trouped.raft.roles import LEADER, StateType
from trouped.raft.state import HardState
from trouped.raft.tracker import TrackerConfig


@dataclass(slots=True)
class Status:
    """A copy of a Raft node's term, vote, role, leader, log indexes and configuration.

    A leader's status also has each member's replication progress. The fields follow etcd-io/raft's
    Status.
    """

    id: int
    hard_state: HardState
    lead: int
    raft_state: StateType
    applied: int
    lead_transferee: int
    config: TrackerConfig
    last_index: int
    progress: dict[int, Progress] = field(default_factory=dict)
    """Copies of each member's replication progress; empty unless this node is the leader."""

    @property
    def term(self) -> int:
        """Return the term."""
        return self.hard_state.term

    @property
    def vote(self) -> int:
        """Return the id of the member that this node voted for in its current term."""
        return self.hard_state.vote

    @property
    def commit(self) -> int:
        """Return the commit index."""
        return self.hard_state.commit

    def __str__(self) -> str:
        """Return the status as JSON, in etcd-io/raft's format."""
        progress = ",".join(
            f'"{id_:x}":{{"match":{p.match},"next":{p.next},"state":"{p.state}"}}'
            for id_, p in self.progress.items()
        )
        return (
            f'{{"id":"{self.id:x}","term":{self.term},"vote":"{self.vote:x}",'
            f'"commit":{self.commit},"lead":"{self.lead:x}","raftState":"{self.raft_state}",'
            f'"applied":{self.applied},"progress":{{{progress}}},'
            f'"leadtransferee":"{self.lead_transferee:x}"}}'
        )


def status(r: Raft) -> Status:
    """Return a copy of the current state of the node `r`."""
    progress = {}
    if r.state is LEADER:
        progress = {i: p.clone(inflights=True) for i, p in r.tracker.progress.items()}
    return Status(
        id=r.id,
        hard_state=r.hard_state(),
        lead=r.lead,
        raft_state=r.state,
        applied=r.log.applied,
        lead_transferee=r.lead_transferee,
        config=r.tracker.config,
        last_index=r.log.last_index,
        progress=progress,
    )
