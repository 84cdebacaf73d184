"""Raft's messages of one turn on their way to the transport, as one message.

Some things are held back for a moment, since most of the time something follows that makes them
needless or takes them along, which saves every member a round of messages:

- news of a commit alone: entries follow soon, and they carry it too;
- entries for a member that a quorum does not need (quorum.py): they leave with the next ones, and
  wait longer while these keep coming and are committed without it;
- to such a member also heartbeats that only confirm leadership for reads: mostly the others have
  confirmed it before one is due. One leaves in each heartbeat interval all the same;
- where CPUs are busy, such heartbeats also to a member that asks for reads itself: its next request
  confirms ours as well (raft/read_only.py);
- an answer that says what the one before it said. Every answer to news of a commit does, and waits
  longer: nobody needs it, unless the one before was lost.

Entries are not held from a member that has clients, which it says by forwarding proposals or
reads (client_activity.py).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from math import inf
from typing import Final, Protocol

from trouped.actors.messages import PeerMessages
from trouped.actors.peering.codec import encode_peer, lane_of
from trouped.actors.runtime import failpoints
from trouped.base.records import slotted
from trouped.raft.messages import MsgApp, MsgAppResp, MsgHeartbeat, PeerMessage
from trouped.raft.size import payload_size

HOLD_SECONDS: Final = 0.002
SPARE_SECONDS: Final = 0.02
SPARE_SECONDS_MAX: Final = 0.1
CONFIRM_SECONDS: Final = 0.01
REPEAT_SECONDS: Final = 0.01
NEWS_SECONDS: Final = 0.05
CLIENTS_SECONDS: Final = 1.0
SPARE_BYTES_MAX: Final = 256 << 10
_OF_LEADERS: Final = frozenset({MsgApp, MsgHeartbeat})


class Followers(Protocol):
    """What the outbox asks of raft, see raft_quorum.Quorum."""

    @property
    def committed(self) -> int:
        """The commit index."""

    @property
    def confirmed(self) -> int:
        """The position up to which reads are confirmed."""

    def follows(self, member: int) -> bool:
        """Whether a MsgApp for this member is no probe."""

    def is_spare(self, member: int) -> bool:
        """Whether a quorum should come together without this member."""

    def missed(self, member: int) -> None:
        """A spare member was needed."""


@slotted
class _Held:
    """What is held for one member."""

    append: MsgApp | None = None
    append_bytes: int = 0
    append_due: float = inf
    append_since: float = inf
    awaited: int = 0
    """The index that a quorum has to commit by `append_due`; 0 while no entry is held."""
    beat: MsgHeartbeat | None = None
    beat_due: float = inf
    beat_round: int = 0
    beat_sent: float = -inf
    clients_until: float = -inf
    asks_until: float = -inf
    answered: MsgAppResp | None = None
    """The last answer that was sent, if it was no rejection."""
    committed: int = 0
    """The commit index when the last answer was made."""
    repeat: MsgAppResp | None = None
    repeat_due: float = inf


class Outbox:
    """Gathers what is for other members.

    Invariants: what is held of MsgApp for a member is one message, of at most SPARE_BYTES_MAX where
    it was put together of several (one that catches up is sent megabytes in a turn, and no link
    takes them as one); it leaves before all that was added later for that member, heartbeats and
    answers excepted (who answers does not lead).
    """

    def __init__(
        self,
        send: Callable[[PeerMessages, int], bool],
        followers: Followers,
        heartbeat_seconds: float,
    ) -> None:
        """`send(message, items)` sends to the transport; False if that is impossible now."""
        self._send = send
        self._followers = followers
        self._beat_seconds = 0.9 * heartbeat_seconds
        self._messages: list[PeerMessage] = []
        self._left: list[PeerMessage] = []  # of what was held, to leave at once
        self._held: dict[int, _Held] = {}
        self._forwarded: dict[int, deque[int]] = {}
        self._again = inf  # nothing that is held leaves before, whatever happens

    def add(self, message: PeerMessage) -> None:
        """Queue one message for the end of the turn."""
        self._messages.append(message)

    def forwarded(self, member: int, last_index: int) -> None:
        """Proposals of a member are in the log up to an index: tell it at once of their commit."""
        self._forwarded.setdefault(member, deque()).append(last_index)

    def has_clients(self, member: int, now: float) -> None:
        """A member asks for its clients: keep it up to date for a while."""
        held = self._held.setdefault(member, _Held())
        held.clients_until = now + CLIENTS_SECONDS
        if held.append is not None:
            held.append_due = self._again = now

    def asks(self, member: int, now: float) -> None:
        """A member asks for reads: it is likely to ask again soon."""
        self._held.setdefault(member, _Held()).asks_until = now + CONFIRM_SECONDS

    def forget(self) -> None:
        """Hold nothing any more: this member does not lead.

        What it held of its log goes. One that leads no more because it was removed has told nobody
        yet, perhaps, that this is committed.
        """
        self._left += [held.append for held in self._held.values() if held.append is not None]
        self._held.clear()
        self._forwarded.clear()
        self._again = inf

    @property
    def holding(self) -> bool:
        """Whether anything is held."""
        return any(held.append or held.beat or held.repeat for held in self._held.values())

    def flush(self, now: float) -> tuple[set[int], float]:
        """Send what may leave at `now` (CLOCK_MONOTONIC in seconds).

        Returns the members whose messages were dropped, and when to flush again at the latest; inf
        while nothing is held.
        """
        if not (self._messages or self._left) and now < self._again:
            return set(), self._again
        leaving, self._left = self._left, []
        messages, self._messages = self._messages, []
        # The newest heartbeat of a turn says all that those before it do.
        beats = {each.to: each for each in messages if type(each) is MsgHeartbeat}
        for message in messages:
            kind = type(message)
            if kind is MsgHeartbeat:
                if beats[message.to] is message:
                    self._beat(beats[message.to], now, leaving)
            elif isinstance(message, MsgApp) and self._followers.follows(message.to):
                self._append(message, now, leaving)
            elif isinstance(message, MsgAppResp):
                self._answer(message, now, leaving)
            else:
                held = self._held.get(message.to)
                if held is not None and held.append is not None:
                    self._release(held, leaving)
                leaving.append(message)
        again, asked = inf, False
        for member, held in self._held.items():
            if held.append is None and held.beat is None and held.repeat is None:
                continue
            self._look(member, held, now, leaving)
            again = min(again, held.append_due, held.beat_due, held.repeat_due)
            asked = asked or held.beat is not None
        # Whether a heartbeat is still needed is to be asked each time.
        self._again = 0.0 if asked else again
        return self._send_all(leaving), again

    # --- entries and news of commits -------------------------------------------------------------

    def _append(self, message: MsgApp, now: float, leaving: list[PeerMessage]) -> None:
        member = message.to
        held = self._held.get(member)
        if held is None:
            held = self._held[member] = _Held()
        before, size = held.append, payload_size(message.entries)
        first = message.index + 1 if message.entries else 0
        if before is not None:
            if (
                before.index + len(before.entries) != message.index
                or before.term != message.term
                or held.append_bytes + size > SPARE_BYTES_MAX
            ):
                self._release(held, leaving)
            elif before.entries:
                message = MsgApp(
                    member,
                    before.from_,
                    before.term,
                    before.log_term,
                    before.index,
                    before.entries + message.entries,
                    max(before.commit, message.commit),
                )
        held.append_bytes += size
        waited = self._is_waited_for(member, message.commit)
        if waited or held.append_bytes > SPARE_BYTES_MAX:
            pause = 0.0
        else:
            pause = self._pause(member, held, entries=bool(message.entries), now=now)
        held.append, due = message, now + pause
        held.append_since = min(held.append_since, now)
        if first and held.awaited <= message.commit:  # it was not needed for what is held
            if held.append_due > now and due <= held.append_since + SPARE_SECONDS_MAX:
                held.awaited, held.append_due = first, due
            held.awaited = held.awaited or first
        held.append_due = min(held.append_due, due)

    def _pause(self, member: int, held: _Held, *, entries: bool, now: float) -> float:
        """Return for how long a MsgApp may wait for others to go with."""
        if now < held.clients_until:
            return 0.0 if entries else HOLD_SECONDS
        return 0.0 if entries and not self._followers.is_spare(member) else SPARE_SECONDS

    def _is_waited_for(self, member: int, commit: int) -> bool:
        """Whether a member's own proposals are among what is committed; it is told only once."""
        indexes = self._forwarded.get(member)
        waited = False
        while indexes and indexes[0] <= commit:
            indexes.popleft()
            waited = True
        return waited

    @staticmethod
    def _release(held: _Held, leaving: list[PeerMessage]) -> None:
        assert held.append is not None
        leaving.append(held.append)
        held.append, held.append_bytes, held.awaited = None, 0, 0
        held.append_due = held.append_since = inf

    # --- heartbeats ------------------------------------------------------------------------------

    def _beat(self, message: MsgHeartbeat, now: float, leaving: list[PeerMessage]) -> None:
        held = self._held.get(message.to)
        if held is None:
            held = self._held[message.to] = _Held()
        recent = now - held.beat_sent < self._beat_seconds
        spared = now < held.asks_until or self._followers.is_spare(message.to)
        if message.context and recent and spared:
            if held.beat is None:
                held.beat_due = now + CONFIRM_SECONDS
                held.beat_round = int.from_bytes(message.context, "little")
            held.beat = message
            return
        held.beat, held.beat_due, held.beat_sent = None, inf, now
        leaving.append(message)

    # --- answers ---------------------------------------------------------------------------------

    def _answer(self, message: MsgAppResp, now: float, leaving: list[PeerMessage]) -> None:
        held = self._held.get(message.to)
        if held is None:
            held = self._held[message.to] = _Held()
        before, held.committed = held.committed, self._followers.committed
        if message == held.answered:
            pause = NEWS_SECONDS if held.committed > before else REPEAT_SECONDS
            held.repeat_due = min(held.repeat_due, now + pause)
            held.repeat = message
            return
        held.answered = None if message.reject else message
        held.repeat, held.repeat_due = None, inf
        leaving.append(message)

    # --- what is due -----------------------------------------------------------------------------

    def _look(self, member: int, held: _Held, now: float, leaving: list[PeerMessage]) -> None:
        """Release what is due, and drop a heartbeat whose reads are confirmed."""
        if held.append is not None and now >= held.append_due:
            if held.awaited > self._followers.committed:
                self._missed(member)
            self._release(held, leaving)
        if held.repeat is not None and now >= held.repeat_due:
            leaving.append(held.repeat)
            held.repeat, held.repeat_due = None, inf
        beat = held.beat
        if beat is not None:
            confirmed = self._followers.confirmed
            newest = int.from_bytes(beat.context, "little")
            if confirmed >= newest:
                held.beat, held.beat_due = None, inf
            elif confirmed >= held.beat_round:
                held.beat_round, held.beat_due = newest, now + CONFIRM_SECONDS
            elif now >= held.beat_due:
                self._missed(member)
                held.beat, held.beat_due, held.beat_sent = None, inf, now
                leaving.append(beat)

    def _missed(self, member: int) -> None:
        if self._followers.is_spare(member):
            self._followers.missed(member)

    def _send_all(self, messages: list[PeerMessage]) -> set[int]:
        if not messages:
            return set()
        leads = False
        order = PeerMessages([], [], [])
        to = order.to
        for message in messages:
            leads = leads or type(message) in _OF_LEADERS
            to.append(message.to)
            order.lanes.append(lane_of(message))
            order.payloads.append(encode_peer(message))
        failpoints.hit("raftBeforeLeaderSend" if leads else "raftBeforeFollowerSend")
        if self._send(order, len(messages)):
            return set()
        for member in to:
            if member in self._held:
                self._held[member].answered = None
        return set(to)
