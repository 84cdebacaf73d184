"""Decides when a leader sends to each follower: at once if a client waits for it, else in a batch.

This is the leader's half of the second rule in actors/runtime/batching.py. A client waits for

- a quorum, which commits an entry or confirms a read. The leader contacts the fastest followers
  that suffice (quorum.py).
- the follower that forwarded the client's proposal, until that follower knows it is committed.
- a follower with readers or watchers. Such a follower sends ReadIndex requests
  (client_activity.py), and is kept up to date for SUBSCRIPTION_SECONDS after each.

Every other message waits for one of these, or for LAZY_SECONDS. If a selected follower fails, the
others therefore complete the quorum after that time, and are selected from then on. While the
membership changes, nothing waits.
"""

from __future__ import annotations

from math import inf

from trouped.actors.raft_node.batching.client_activity import SUBSCRIPTION_SECONDS
from trouped.actors.raft_node.batching.quorum import FastQuorum
from trouped.actors.runtime.batching import LAZY_SECONDS
from trouped.base.records import slotted
from trouped.raft.raw_node import RawNode
from trouped.raft.tracker import TrackerConfig


@slotted
class _Follower:
    """What a follower's clients wait for, and when its deferred MsgApp is due."""

    forwarded_index: int = 0
    subscribed_until: float = 0.0
    due: float = inf


class Replicator:
    """Sends the messages that the Raft core has deferred. The caller supplies the time."""

    def __init__(self, node: RawNode) -> None:
        self._node = node
        self._raft = raft = node.raft
        self._appends = FastQuorum(lambda member: raft.tracker.progress[member].match)
        self._reads = FastQuorum(lambda member: raft.read_only.acknowledged(member))
        self._term = 0
        self._config: TrackerConfig | None = None
        self._followers: dict[int, _Follower] = {}
        self._voters: list[int] = []
        self._needed = 0  # the followers that make a quorum with the leader
        self._replicated_index = 0  # a quorum has been sent the entries up to here
        self._asked_position = 0  # a quorum has been asked to confirm the reads up to here
        self._awaited_position = 0
        self._ask_all_at = inf  # if the read at `_awaited_position` is not confirmed by then

    def forwarded(self, member: int, last_index: int) -> None:
        """Record that a follower's clients wait for the entries up to `last_index` to commit."""
        follower = self._current_followers().get(member)
        if follower is not None:
            follower.forwarded_index = last_index

    def has_readers(self, member: int, now: float) -> None:
        """Record that a follower has sent a ReadIndex request."""
        follower = self._current_followers().get(member)
        if follower is not None:
            follower.subscribed_until = now + SUBSCRIPTION_SECONDS

    def acknowledged_entries(self, member: int, now: float) -> None:
        """Record that the core has handled a follower's MsgAppResp."""
        if member in self._current_followers():
            self._appends.responded(member, now)

    def acknowledged_reads(self, member: int, now: float) -> None:
        """Record that the core has handled a follower's MsgHeartbeatResp."""
        self._reads.responded(member, now)

    def send_due(self, now: float, *, hurry: bool) -> float:
        """On a leader, queue the messages that are due, or all if `hurry` is set.

        Returns the latest time for the next call, or inf.
        """
        raft = self._raft
        again = inf
        if raft.deferred:
            again = self._send_appends(now, hurry=hurry)
        if raft.read_only.has_pending():
            again = min(again, self._confirm_reads(now, hurry=hurry))
        return again

    def _send_appends(self, now: float, *, hurry: bool) -> float:
        raft, followers = self._raft, self._current_followers()
        progresses, log = raft.tracker.progress, raft.log
        committed, last = log.committed, log.last_index()
        due = []
        for member in raft.deferred:
            follower, progress = followers[member], progresses[member]
            awaited = last if now < follower.subscribed_until else follower.forwarded_index
            if (
                progress.next <= awaited
                or progress.sent_commit < min(awaited, committed)
                or now >= follower.due
                or hurry
            ):
                due.append(member)
        if last > self._replicated_index:
            self._replicated_index = last
            voters = raft.deferred.intersection(self._voters)  # the others are being probed
            for member in self._appends.select(voters, self._needed, due, now):
                if member not in due:
                    due.append(member)
        for member in due:
            followers[member].due = inf
            if progresses[member].next <= last:
                self._appends.sent(member, last, now)
            self._node.replicate(member)
        again = inf
        for member in raft.deferred:
            follower = followers[member]
            if follower.due == inf:
                follower.due = now + LAZY_SECONDS
            again = min(again, follower.due)
        return again

    def _confirm_reads(self, now: float, *, hurry: bool) -> float:
        self._current_followers()
        reads = self._raft.read_only
        position = reads.asked
        if reads.confirmed >= self._awaited_position:
            self._awaited_position, self._ask_all_at = position, now + LAZY_SECONDS
        if now >= self._ask_all_at:
            self._ask_all_at = inf  # from here on, the periodic heartbeats repeat the request
            members = self._voters
        elif position == self._asked_position:
            return self._ask_all_at
        elif hurry or self._ask_all_at == inf:
            members = self._voters
        else:
            members = self._reads.select(self._voters, self._needed, (), now)
        self._asked_position = position
        for member in members:
            self._reads.sent(member, position, now)
            self._node.confirm_reads(member)
        return self._ask_all_at

    def _current_followers(self) -> dict[int, _Follower]:
        """Return the followers, after catching up with a new term or configuration."""
        raft = self._raft
        config = raft.tracker.config
        if raft.term == self._term and config is self._config:
            return self._followers
        known = self._followers if raft.term == self._term else {}
        self._term, self._config = raft.term, config
        peers = [member for member in raft.tracker.progress if member != raft.id]
        self._followers = {member: known.get(member) or _Follower() for member in peers}
        self._voters = sorted(config.all_voters() - {raft.id})
        self._needed = len(config.voters) // 2 + (raft.id not in config.voters)
        if config.voters_outgoing:
            self._needed = len(self._voters)
        self._replicated_index = self._asked_position = self._awaited_position = 0
        self._appends.reset(peers)
        self._reads.reset(peers)
        return self._followers
