"""MemberAdd, MemberRemove, MemberUpdate and MemberPromote, from the call to the answer.

Rules:
1. A change is checked against a linearizable view and, if the member is strict about it, against
   who is connected here (kv/reconfiguration.py); against that first of all, since without a quorum
   there is no such view. What does not pass is refused with etcd's error. A learner that lags is
   given a moment: what is known of its log is as old as its last ping.
2. It goes to the raft node with a random number that the log keeps. The leader checks it again
   (raft_node/changes.py). Nobody tells what became of it: the database does, by that number.
3. What is not there after half a second, or with a new leader, is asked for again; a copy does no
   harm. When another change came first it is checked again as if it were new, and fails or is asked
   for again. It fails too when its time is over.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from math import inf
from typing import Any, Final

from trouped.actors.messages import ProposeChange
from trouped.actors.shared.member_status import SharedMemberStatus
from trouped.api.backend import Changed, Serve
from trouped.base.records import replaced, slotted
from trouped.kv.cluster import Kind, Member, MemberChange, check_member_change, encode_member_change
from trouped.kv.errors import LEARNER_NOT_READY, EtcdError, Status
from trouped.kv.identity import member_id
from trouped.kv.reconfiguration import HEALTH_SECONDS, check_learner, check_quorum
from trouped.net.grpc.connection import Call
from trouped.raft.conf_change import ConfChange, ConfChangeType, encode
from trouped.storage.read.reader import Reader, View

RETRY_SECONDS: Final = 0.5
READY_SECONDS: Final = 1.0
UNCHECKED: Final = -1
TYPES: Final[dict[Kind, ConfChangeType]] = {
    "add": ConfChangeType.ADD_NODE,
    "promote": ConfChangeType.ADD_NODE,
    "remove": ConfChangeType.REMOVE_NODE,
    "update": ConfChangeType.UPDATE_NODE,
}


def order_of(change: MemberChange) -> ProposeChange:
    """Return what the raft node is to propose."""
    kind = TYPES[change.kind]
    if change.kind == "add" and change.member.is_learner:
        kind = ConfChangeType.ADD_LEARNER_NODE
    entry_type, data = encode(ConfChange(kind, change.member.id, encode_member_change(change)))
    return ProposeChange(int(entry_type), data)


@slotted
class _Waiting:
    """`ask_at` is infinite as long as the change has not passed its check."""

    call: Call
    change: MemberChange
    done: Changed
    began: float
    ask_at: float
    pause: float = RETRY_SECONDS


class MemberChanges:
    """All changes that clients of one gateway wait for. Times are CLOCK_MONOTONIC in seconds."""

    def __init__(
        self,
        reader: Reader,
        read: Callable[[Call, Serve], None],
        order: Callable[[ProposeChange], object],
        status: SharedMemberStatus,
        timed_out: Callable[[float], Status],
        *,
        timeout: float,
        strict: bool,
        learners_max: int,
    ) -> None:
        """`read(call, serve)` is a linearizable read; `timed_out(began)` says why it took long."""
        self._reader = reader
        self._read = read
        self._order = order
        self._status = status
        self._timed_out = timed_out
        self._timeout = timeout
        self._strict = strict
        self._learners_max = learners_max
        self._waiting: list[_Waiting] = []
        self._seen_index = 0

    def __len__(self) -> int:
        return len(self._waiting)

    def begin(self, call: Call, kind: Kind, member: Member, done: Changed) -> None:
        """Check a change and have it made; `done(members, member)` answers the call.

        A member that is added gets its id here.
        """
        if kind == "add":
            member = replaced(member, id=member_id(member.peer_urls, "", int(time.time())))
        request = random.SystemRandom().getrandbits(63) | 1
        change = MemberChange(kind, member, request, after=UNCHECKED)
        if self._strict:
            try:
                with self._reader.view() as view:
                    self._check_quorum(view, change)
            except EtcdError as error:
                call.fail(error.status)
                return

        def serve(view: Any, call: Call) -> None:
            now = time.monotonic()
            one = _Waiting(call, change, done, now, ask_at=inf)
            if not self._is_over(one, view, now):
                self._waiting.append(one)
                self._ask(one, now)

        self._read(call, serve)

    def _check(self, view: View, change: MemberChange) -> MemberChange:
        """Return the change as one to these members. Raises EtcdError if it can't be made."""
        members, past = {member.id: member for member in view.members()}, view.past()
        check_member_change(members, past, change, self._learners_max)
        status = self._status
        if change.kind == "promote":
            check_learner(status.peers.index_of(change.member.id), status.committed_index)
        if self._strict:
            self._check_quorum(view, change)
        return replaced(change, after=past.newest)

    def _check_quorum(self, view: View, change: MemberChange) -> None:
        now, own = time.monotonic(), self._status.member_id
        since = {peer: ns / 1e9 for peer, ns in self._status.peers.active_since().items() if ns}
        long = [peer for peer, began in since.items() if began < now - HEALTH_SECONDS]
        members = {member.id: member for member in view.members()}
        check_quorum(members, change, connected={own, *long}, answering={own, *since})

    def poll(self, now: float) -> None:
        """Answer what is over, ask again for what is late; to be called often."""
        if not self._waiting:
            return
        index = self._status.applied_index
        if index != self._seen_index or any(one.ask_at == inf for one in self._waiting):
            with self._reader.view() as view:
                self._seen_index = min(index, view.applied_index)  # the slot may be seen first
                self._waiting = [one for one in self._waiting if not self._is_over(one, view, now)]
        for one in self._waiting[:]:
            if one.call.closed or now >= one.began + self._timeout:
                one.call.fail(self._timed_out(one.began))
                self._waiting.remove(one)
            else:
                self._ask(one, now)

    def _ask(self, one: _Waiting, now: float) -> None:
        if now >= one.ask_at:
            self._order(order_of(one.change))
            one.ask_at = now + one.pause
            one.pause *= 2

    def _is_over(self, one: _Waiting, view: View, now: float) -> bool:
        past = view.past()
        if one.change.request in past.requests:
            one.done(view.members(), one.change.member)
            return True
        if one.change.after != past.newest:
            try:
                one.change = self._check(view, one.change)
            except EtcdError as error:
                if error.status == LEARNER_NOT_READY and now < one.began + READY_SECONDS:
                    return False
                one.call.fail(error.status)
                return True
            one.ask_at = 0.0
        return False

    def ask_again(self) -> None:
        """There is a new leader, raft node or transport: what was asked for may be lost."""
        for one in self._waiting:
            if one.ask_at != inf:
                one.ask_at = 0.0
