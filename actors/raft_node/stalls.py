"""Makes a leader that is alive but cannot do its job hand over to a member that can.

Heartbeats do not wait for other actors, so Raft's own timeouts never depose such a leader. Its
followers still commit, but leases expire and are renewed only on the leader, and its own clients
get no answers. The leader therefore transfers leadership if its applier is behind another voter's,
or if its lessor or its transport has stopped and a restart of that actor will not help.

"Behind" is relative (raft/lag.py), so a cluster whose members are all slow keeps its leader. All
waits are counted in Raft ticks, and so exclude the time in which the raft node itself did not run.
"""

from __future__ import annotations

from math import ceil
from typing import Final

from trouped.actors.runtime.base import Actor
from trouped.actors.shared.peer_status import PeerStatus
from trouped.actors.shared.process_state import ProcessState
from trouped.raft.lag import Lag
from trouped.raft.raw_node import RawNode
from trouped.transport.peers.timing import PING_HEARTBEATS
from trouped.transport.shm.table import SharedTable

PATIENCE_ELECTION_TIMEOUTS: Final = 1.5
"""The shortest wait that counts as a stall. A follower's election timeout is as long on average."""
IDLE_SECONDS: Final = 1.5
"""An actor that has made no progress for this long has stopped. An idle one wakes every second."""
RESTART_FACTOR: Final = 4
"""One stopped actor gets this much longer, because the supervisor restarts it after 4 s."""
BACKOFF_FACTOR: Final = 50
"""For how many times its own length a doubled limit stays in force."""
NEEDED_ACTORS: Final = ("lessor", "transport")
"""The actors that renew leases for the clients of all members."""


class _Neighbours:
    """Counts the ticks for which each of a leader's other actors has made no progress."""

    def __init__(self, shm: SharedTable, limit_ticks: int) -> None:
        names = [
            name for name in shm.names if name in (*NEEDED_ACTORS, "applier") or "gateway" in name
        ]
        self._processes = {name: ProcessState(shm, name) for name in names}
        self._progressed = dict.fromkeys(names, (0, 0))  # the progress, and the tick it was made at
        self._now = self._backs_off_until = 0
        self._limit_ticks = self._first_limit_ticks = limit_ticks

    def tick(self, *, leads: bool) -> str:
        """Advance by one tick. Return a needed actor that a restart will not help, or "".

        That is the case if the actor is still stopped after its restart was due. It is also the
        case if a second actor has stopped with it, as happens when reads from the disk hang.
        """
        self._now += 1
        if self._now > self._backs_off_until:
            self._limit_ticks = self._first_limit_ticks
        stopped = {}
        for name, process in self._processes.items():
            progress, since = self._progressed[name]
            if not leads or not progress or process.progress != progress:
                self._progressed[name] = process.progress if leads else 0, self._now
            elif self._now - since > self._limit_ticks:
                stopped[name] = self._now - since
        limit = 0 if len(stopped) > 1 else RESTART_FACTOR * self._limit_ticks
        return next((name for name in NEEDED_ACTORS if stopped.get(name, 0) > limit), "")

    def back_off(self) -> None:
        """Wait twice as long in the next terms, since no peer's figures prove that it is faster.

        Every leader may need this long, for example to load millions of leases.
        """
        self._limit_ticks *= 2
        self._backs_off_until = self._now + BACKOFF_FACTOR * self._limit_ticks


class Stalls:
    """Watches this member's applier, lessor and transport, and hands over if one stalls."""

    def __init__(self, actor: Actor, node: RawNode, tick_seconds: float) -> None:
        self._node = node
        self._log = actor.log
        self._peers = PeerStatus(actor.shm)
        self._tick_seconds = tick_seconds
        patience = ceil(PATIENCE_ELECTION_TIMEOUTS * node.raft.election_timeout)
        self._applies = Lag(patience, report_ticks=PING_HEARTBEATS)
        self._neighbours = _Neighbours(actor.shm, max(patience, ceil(IDLE_SECONDS / tick_seconds)))
        self._tried: set[int] = set()  # the successors that did not take over in this term
        self.is_applier_behind = False
        """Whether another voter's applier is far ahead of this member's, in any role."""

    def tick(self, applicable_index: int, applied_index: int) -> None:
        """Advance by one Raft tick, and start a leadership transfer if this leader is stalled."""
        self._check_applier(applicable_index, applied_index)
        stopped = self._neighbours.tick(leads=self._node.is_leader)
        applies = self._applies
        if not self._node.is_leader:
            self._tried.clear()
        elif self.is_applier_behind:
            self._hand_over(applies.awaited, f"the applier is {self._seconds(applies)} behind")
        elif stopped:
            was_first_attempt = not self._tried
            self._hand_over(self._node.raft.log.committed, f"the {stopped} makes no progress")
            if was_first_attempt and self._tried:
                self._neighbours.back_off()

    def _check_applier(self, applicable_index: int, applied_index: int) -> None:
        applies, was_behind = self._applies, self.is_applier_behind
        applies.tick(applicable_index, applied_index)
        self.is_applier_behind = bool(applies.waited_ticks) and applies.is_behind(
            max(map(self._peers.index_of, self._other_voters()), default=0)
        )
        if self.is_applier_behind and not was_behind:
            self._log.warning(
                "the applier is behind the other members; check this member's disk and CPU",
                waited=self._seconds(applies),
                applied_index=applied_index,
            )

    def _hand_over(self, index: int, reason: str) -> None:
        """Start a transfer to the voter that has synced `index` and applied the most, if any."""
        raft = self._node.raft
        successors = [
            (voter not in self._tried, self._peers.index_of(voter), voter)
            for voter in raft.tracker.config.voters - {raft.id}
            if raft.tracker.progress[voter].match >= index
        ]
        if raft.lead_transferee or not successors:
            return
        *_, to = max(successors)
        self._tried.add(to)
        self._log.warning(
            "leader is stalled, transferring leadership; check this member's disk and CPU",
            reason=reason,
            **{"transferee-member-id": f"{to:x}"},
        )
        self._node.transfer_leader(to)

    def _other_voters(self) -> frozenset[int]:
        raft = self._node.raft
        return raft.tracker.config.all_voters() - {raft.id}

    def _seconds(self, lag: Lag) -> str:
        return f"{lag.waited_ticks * self._tick_seconds:.1f}s"
