"""The Raft messages that are being delayed for one peer. delay_policy.py decides for how long.

Methods take `out`, the list of messages to send now, and append to it. Times are CLOCK_MONOTONIC
in seconds.
"""

from __future__ import annotations

from math import inf

from trouped.actors.raft_node.batching.delay_policy import (
    CLIENTS_SECONDS,
    CONFIRM_SECONDS,
    SPARE_BYTES_MAX,
    SPARE_SECONDS_MAX,
    DelayPolicy,
    Followers,
)
from trouped.base.records import slotted
from trouped.raft.messages import MsgApp, MsgAppResp, MsgHeartbeat, PeerMessage
from trouped.raft.size import payload_size


@slotted
class _DelayedAppend:
    """The MsgApp that is being delayed for a peer. It may be merged from several messages."""

    message: MsgApp | None = None
    size: int = 0
    due: float = inf
    since: float = inf
    awaited_index: int = 0
    """The index that should commit without this peer by `due`; 0 if no entry is delayed."""


@slotted
class _DelayedHeartbeat:
    """The heartbeat that is being delayed for a peer.

    Only the newest is kept, and only a heartbeat whose purpose is to confirm a ReadIndex is
    delayed.
    """

    message: MsgHeartbeat | None = None
    due: float = inf
    awaited_round: int = 0
    """The ReadIndex round that should be confirmed without this peer by `due`."""
    last_sent_at: float = -inf


@slotted
class _DelayedResponse:
    """The MsgAppResp that is being delayed for a peer, because it repeats the previous one."""

    message: MsgAppResp | None = None
    due: float = inf
    last_sent: MsgAppResp | None = None
    """The last response that was sent, unless it was a rejection."""
    committed: int = 0
    """The commit index at the time of the last response."""


class PeerQueue:
    """Holds at most one delayed MsgApp, one heartbeat and one MsgAppResp for a peer.

    Consecutive MsgApp messages are merged, but never beyond SPARE_BYTES_MAX. Without that limit,
    the megabytes that are sent to a lagging peer would become one message too large for any
    connection.
    """

    def __init__(self, member: int, followers: Followers, policy: DelayPolicy) -> None:
        self._member = member
        self._followers = followers
        self._policy = policy
        self.append = _DelayedAppend()
        self.heartbeat = _DelayedHeartbeat()
        self.response = _DelayedResponse()
        self._has_clients_until = -inf
        self._is_reading_until = -inf

    @property
    def is_empty(self) -> bool:
        """Whether no message is being delayed."""
        return (
            self.append.message is None
            and self.heartbeat.message is None
            and self.response.message is None
        )

    def note_clients(self, now: float) -> bool:
        """Record that the peer has clients. Return whether that made a delayed MsgApp due."""
        self._has_clients_until = now + CLIENTS_SECONDS
        if self.append.message is None:
            return False
        self.append.due = now
        return True

    def note_read(self, now: float) -> None:
        """Record that the peer has sent a ReadIndex request, and will probably send another."""
        self._is_reading_until = now + CONFIRM_SECONDS

    def add_append(
        self, message: MsgApp, now: float, out: list[PeerMessage], *, is_awaited: bool
    ) -> None:
        """Queue a MsgApp, merged with the delayed one if possible. `release_due` sends it."""
        append = self.append
        before, size = append.message, payload_size(message.entries)
        first_index = message.index + 1 if message.entries else 0
        if before is not None:
            if (
                before.index + len(before.entries) != message.index
                or before.term != message.term
                or append.size + size > SPARE_BYTES_MAX
            ):
                self.release_append(out)
            elif before.entries:
                message = _merge(before, message)
        append.size += size
        due = now + self._policy.append_delay(
            self._member,
            append.size,
            has_entries=bool(message.entries),
            has_clients=now < self._has_clients_until,
            is_awaited=is_awaited,
        )
        append.message = message
        append.since = min(append.since, now)
        if first_index and append.awaited_index <= message.commit:
            # The entries delayed so far have committed without this peer, so restart the delay.
            if append.due > now and due <= append.since + SPARE_SECONDS_MAX:
                append.awaited_index, append.due = first_index, due
            append.awaited_index = append.awaited_index or first_index
        append.due = min(append.due, due)

    def release_append(self, out: list[PeerMessage]) -> None:
        """Send the delayed MsgApp now, if there is one."""
        append = self.append
        if append.message is not None:
            out.append(append.message)
            append.message, append.size, append.awaited_index = None, 0, 0
            append.due = append.since = inf

    def add_heartbeat(self, message: MsgHeartbeat, now: float, out: list[PeerMessage]) -> None:
        """Send or delay a heartbeat, and discard any earlier heartbeat that is still delayed."""
        heartbeat = self.heartbeat
        delay = self._policy.heartbeat_delay(
            self._member,
            now - heartbeat.last_sent_at,
            confirms_reads=bool(message.context),
            is_reading=now < self._is_reading_until,
        )
        if delay:
            if heartbeat.message is None:
                heartbeat.due = now + delay
                heartbeat.awaited_round = int.from_bytes(message.context, "little")
            heartbeat.message = message
            return
        heartbeat.message, heartbeat.due, heartbeat.last_sent_at = None, inf, now
        out.append(message)

    def add_response(self, message: MsgAppResp, now: float, out: list[PeerMessage]) -> None:
        """Send a MsgAppResp, or delay it if it repeats the previous one."""
        response = self.response
        before, response.committed = response.committed, self._followers.committed
        if message == response.last_sent:
            delay = self._policy.repeat_delay(commit_advanced=response.committed > before)
            response.due = min(response.due, now + delay)
            response.message = message
            return
        response.last_sent = None if message.reject else message
        response.message, response.due = None, inf
        out.append(message)

    def release_due(self, now: float, out: list[PeerMessage]) -> float:
        """Send the messages that are due. Return when the next one is due, or inf."""
        append, response, heartbeat = self.append, self.response, self.heartbeat
        if append.message is not None and now >= append.due:
            if append.awaited_index > self._followers.committed:
                self._note_needed()
            self.release_append(out)
        if response.message is not None and now >= response.due:
            out.append(response.message)
            response.message, response.due = None, inf
        if heartbeat.message is not None:
            self._check_heartbeat(heartbeat.message, now, out)
        return min(append.due, heartbeat.due, response.due)

    def _check_heartbeat(self, message: MsgHeartbeat, now: float, out: list[PeerMessage]) -> None:
        """Drop the delayed heartbeat if its reads are confirmed, or send it if it is due."""
        heartbeat, confirmed = self.heartbeat, self._followers.confirmed
        newest = int.from_bytes(message.context, "little")
        if confirmed >= newest:
            heartbeat.message, heartbeat.due = None, inf
        elif confirmed >= heartbeat.awaited_round:
            heartbeat.awaited_round, heartbeat.due = newest, now + CONFIRM_SECONDS
        elif now >= heartbeat.due:
            self._note_needed()
            heartbeat.message, heartbeat.due, heartbeat.last_sent_at = None, inf, now
            out.append(message)

    def _note_needed(self) -> None:
        if self._followers.is_spare(self._member):
            self._followers.missed(self._member)


def _merge(first: MsgApp, second: MsgApp) -> MsgApp:
    """Return one MsgApp with the entries of two consecutive ones."""
    return MsgApp(
        second.to,
        first.from_,
        first.term,
        first.log_term,
        first.index,
        first.entries + second.entries,
        max(first.commit, second.commit),
    )
