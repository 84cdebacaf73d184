"""Collects the Raft messages for peers, and sends them in one batch (a PeerMessages message).

Some messages are delayed briefly, so that they can be merged with later ones or dropped.
delay_policy.py has the rules, and peer_queue.py holds the delayed messages.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from math import inf
from typing import Final

from trouped.actors.messages import PeerMessages
from trouped.actors.peering.codec import encode_peer, lane_of
from trouped.actors.raft_node.batching.delay_policy import DelayPolicy, Followers
from trouped.actors.raft_node.batching.peer_queue import PeerQueue
from trouped.actors.runtime import failpoints
from trouped.raft.messages import MsgApp, MsgAppResp, MsgHeartbeat, PeerMessage

_LEADER_MESSAGES: Final = frozenset({MsgApp, MsgHeartbeat})


class Outbox:
    """Queues outgoing Raft messages until `flush` sends them, delaying some to merge them.

    Invariant: a delayed MsgApp is sent before any later message to the same peer. Only heartbeats
    and MsgAppResp may overtake it, and a member sends MsgAppResp only when it is no longer the
    leader.
    """

    def __init__(
        self,
        send: Callable[[PeerMessages, int], bool],
        followers: Followers,
        heartbeat_seconds: float,
    ) -> None:
        """`send(message, items)` sends to peers, and returns False if it dropped the message."""
        self._send = send
        self._followers = followers
        self._policy = DelayPolicy(followers, heartbeat_seconds)
        self._messages: list[PeerMessage] = []
        self._released: list[PeerMessage] = []  # formerly delayed; sent first by the next flush
        self._queues: dict[int, PeerQueue] = {}
        self._forwarded: dict[int, deque[int]] = {}
        self._next_due = inf  # no delayed message needs attention before this time

    def add(self, message: PeerMessage) -> None:
        """Queue one message for the next flush."""
        self._messages.append(message)

    def forwarded(self, member: int, last_index: int) -> None:
        """Record the index of the last proposal that a peer has forwarded.

        The peer's clients are waiting, so the MsgApp that announces this index as committed is not
        delayed.
        """
        self._forwarded.setdefault(member, deque()).append(last_index)

    def has_clients(self, member: int, now: float) -> None:
        """Record that a peer serves clients, so entries for it are sent without delay.

        The record expires after CLIENTS_SECONDS.
        """
        if self._queue(member).note_clients(now):
            self._next_due = now

    def asks(self, member: int, now: float) -> None:
        """Record that a peer has sent a ReadIndex request, and will probably send another soon."""
        self._queue(member).note_read(now)

    def forget(self) -> None:
        """Reset all per-peer state, because this member is no longer the leader.

        Delayed MsgApp messages are sent rather than discarded. If the leader is stepping down
        because it was removed from the cluster, one of them may be what tells a follower that the
        removal has committed.
        """
        for queue in self._queues.values():
            queue.release_append(self._released)
        self._queues.clear()
        self._forwarded.clear()
        self._next_due = inf

    @property
    def holding(self) -> bool:
        """Whether any message is being delayed."""
        return not all(queue.is_empty for queue in self._queues.values())

    def flush(self, now: float) -> tuple[set[int], float]:
        """Send the messages that are due at `now` (CLOCK_MONOTONIC, in seconds).

        Returns the peers whose messages were dropped, and the latest time for the next flush. That
        time is inf if no message is being delayed.
        """
        if not (self._messages or self._released) and now < self._next_due:
            return set(), self._next_due
        out, self._released = self._released, []
        messages, self._messages = self._messages, []
        # The newest heartbeat for a peer supersedes the earlier ones.
        heartbeats = {each.to: each for each in messages if type(each) is MsgHeartbeat}
        for message in messages:
            member = message.to
            if type(message) is MsgHeartbeat:
                if heartbeats[member] is message:
                    self._queue(member).add_heartbeat(message, now, out)
            elif isinstance(message, MsgApp) and self._followers.follows(member):
                is_awaited = self._commits_forwarded(member, message.commit)
                self._queue(member).add_append(message, now, out, is_awaited=is_awaited)
            elif isinstance(message, MsgAppResp):
                self._queue(member).add_response(message, now, out)
            else:
                if member in self._queues:
                    self._queues[member].release_append(out)
                out.append(message)
        next_due, holds_heartbeat = inf, False
        for queue in self._queues.values():
            next_due = min(next_due, queue.release_due(now, out))
            holds_heartbeat = holds_heartbeat or queue.heartbeat.message is not None
        # Every flush must check whether a delayed heartbeat is still needed.
        self._next_due = 0.0 if holds_heartbeat else next_due
        return self._send_all(out), next_due

    def _queue(self, member: int) -> PeerQueue:
        queue = self._queues.get(member)
        if queue is None:
            queue = self._queues[member] = PeerQueue(member, self._followers, self._policy)
        return queue

    def _commits_forwarded(self, member: int, commit: int) -> bool:
        """Return whether `commit` newly covers proposals that a peer forwarded."""
        indexes = self._forwarded.get(member)
        covered = False
        while indexes and indexes[0] <= commit:
            indexes.popleft()
            covered = True
        return covered

    def _send_all(self, messages: list[PeerMessage]) -> set[int]:
        if not messages:
            return set()
        leads = False
        batch = PeerMessages([], [], [])
        to = batch.to
        for message in messages:
            leads = leads or type(message) in _LEADER_MESSAGES
            to.append(message.to)
            batch.lanes.append(lane_of(message))
            batch.payloads.append(encode_peer(message))
        failpoints.hit("raftBeforeLeaderSend" if leads else "raftBeforeFollowerSend")
        if self._send(batch, len(messages)):
            return set()
        for member in to:
            if member in self._queues:
                self._queues[member].response.last_sent = None
        return set(to)
