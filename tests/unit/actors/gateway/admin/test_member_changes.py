"""A client's change of the members, from the call to the answer."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.actors.boards import make_shm, set_peer
from tests.support.api.backend import Caller
from trouped.actors.gateway.admin.member_changes import READY_SECONDS, MemberChanges
from trouped.actors.messages import ProposeChange
from trouped.actors.shared.applier_state import ApplierState
from trouped.actors.shared.layout import PeerMetric
from trouped.actors.shared.member_status import SharedMemberStatus
from trouped.actors.shared.raft_state import RaftState
from trouped.kv.cluster import (
    Kind,
    Member,
    MemberChange,
    Past,
    change_members,
    decode_member_change,
)
from trouped.kv.errors import (
    LEARNER_NOT_READY,
    MEMBER_NOT_FOUND,
    PEER_URL_EXIST,
    TIMEOUT,
    UNHEALTHY,
    EtcdError,
)
from trouped.raft.conf_change import ConfChange, ConfChangeType, decode
from trouped.raft.state import EntryType

TIMEOUT_SECONDS = 7.0
LONG_AGO = 1


class Stage:
    """Member 1 of three, of which all answer; `members` and `past` are its database."""

    def __init__(self, folder: Path) -> None:
        self.members = {id_: Member(id_, f"m{id_}", (f"http://{id_}:1",)) for id_ in (1, 2, 3)}
        self.past = Past({})
        self.shm = make_shm(folder)
        self.shm.set("raft-node", RaftState.member_id.cell, 1)
        self.shm.set("raft-node", RaftState.committed_index.cell, 100)
        for slot, member in enumerate((2, 3)):
            self.peer(slot, member)
        self.applied(1)
        self.ordered: list[ProposeChange] = []
        self.done: list[tuple[list[int], int]] = []
        self.changes = MemberChanges(
            self,  # type: ignore[arg-type]
            self.read,
            self.ordered.append,
            SharedMemberStatus(self.shm, -1),
            lambda began: TIMEOUT,
            timeout=TIMEOUT_SECONDS,
            strict=True,
            learners_max=1,
        )

    def peer(self, slot: int, member: int, since: int = LONG_AGO, index: int = 100) -> None:
        words = {
            PeerMetric.ID: member,
            PeerMetric.ACTIVE_SINCE_NS: since,
            PeerMetric.APPLIED_INDEX: index,
        }
        set_peer(self.shm, slot, words)

    def applied(self, index: int) -> None:
        self.shm.set("applier", ApplierState.applied_index.cell, index)

    @contextmanager
    def view(self) -> Iterator[Any]:
        yield SimpleNamespace(
            members=lambda: list(self.members.values()),
            past=lambda: self.past,
            applied_index=ApplierState(self.shm).applied_index,
        )

    def read(self, call: Any, serve: Any) -> None:
        """Serve at once; an error answers the call, as the gateway's reads do."""
        try:
            with self.view() as view:
                serve(view, call)
        except EtcdError as error:
            call.fail(error.status)

    def ask(self, kind: Kind, member: Member) -> Caller:
        call: Any = Caller()

        def done(members: Any, changed: Member) -> None:
            self.done.append(([member.id for member in members], changed.id))
            call.reply(b"done")

        self.changes.begin(call, kind, member, done)
        return call  # type: ignore[no-any-return]

    def order(self) -> tuple[ConfChange, MemberChange]:
        """Return what was ordered last."""
        order = self.ordered[-1]
        change = decode(EntryType(order.kind), order.data)
        asked = decode_member_change(change.context)
        assert isinstance(change, ConfChange)
        assert asked is not None
        return change, asked

    def carry_out(self, change: MemberChange) -> None:
        self.past = Past(self.past.removed, (*self.past.requests, change.request))
        change_members(self.members, change)
        self.applied(self.shm.get("applier", ApplierState.applied_index.cell) + 1)


@pytest.fixture
def stage(tmp_path: Path) -> Stage:
    return Stage(tmp_path)


NEW = Member(0, peer_urls=("http://new:1",))


def test_who_asks_is_answered_when_the_change_is_applied(stage: Stage) -> None:
    call = stage.ask("add", NEW)
    change, asked = stage.order()
    stage.changes.poll(time.monotonic())
    early = list(call.outcomes)

    stage.carry_out(asked)
    stage.changes.poll(time.monotonic())

    assert change.type is ConfChangeType.ADD_NODE
    assert change.node_id == asked.member.id != 0
    assert early == []
    assert stage.done == [([1, 2, 3, asked.member.id], asked.member.id)]
    assert len(stage.changes) == 0


@pytest.mark.parametrize(
    ("kind", "member", "expected"),
    [
        ("add", Member(0, peer_urls=("http://l:1",), is_learner=True), "ADD_LEARNER_NODE"),
        ("remove", Member(2), "REMOVE_NODE"),
        ("update", Member(2, peer_urls=("http://u:1",)), "UPDATE_NODE"),
    ],
)
def test_each_change_is_one_of_rafts(
    stage: Stage, kind: Kind, member: Member, expected: str
) -> None:
    stage.ask(kind, member)

    change, asked = stage.order()

    assert change.type is ConfChangeType[expected]
    assert asked.kind == kind


def test_what_does_not_fit_is_refused_and_not_proposed(stage: Stage) -> None:
    unknown = stage.ask("remove", Member(9))
    taken = stage.ask("add", Member(0, peer_urls=("http://2:1",)))
    stage.peer(1, 3, since=time.monotonic_ns())  # only just connected
    unhealthy = stage.ask("add", NEW)

    assert [call.outcomes for call in (unknown, taken, unhealthy)] == [
        [(status.code, status.text)] for status in (MEMBER_NOT_FOUND, PEER_URL_EXIST, UNHEALTHY)
    ]
    assert stage.ordered == []


def test_a_learner_that_lags_is_not_promoted(stage: Stage) -> None:
    stage.members[4] = Member(4, "m4", ("http://4:1",), is_learner=True)
    stage.peer(2, 4, index=10)

    call = stage.ask("promote", Member(4))
    stage.changes.poll(time.monotonic() + READY_SECONDS)

    assert call.outcomes == [(LEARNER_NOT_READY.code, LEARNER_NOT_READY.text)]
    assert stage.ordered == []


def test_a_learner_is_promoted_when_it_tells_that_it_has_caught_up(stage: Stage) -> None:
    stage.members[4] = Member(4, "m4", ("http://4:1",), is_learner=True)
    stage.peer(2, 4, index=10)

    stage.ask("promote", Member(4))
    stage.changes.poll(time.monotonic())
    before = len(stage.ordered)
    stage.peer(2, 4, index=95)
    stage.changes.poll(time.monotonic())

    assert before == 0
    assert stage.order()[0].type is ConfChangeType.ADD_NODE


def test_without_a_quorum_a_change_is_refused_at_once(stage: Stage) -> None:
    """There is no linearizable read then."""
    stage.changes._read = lambda call, serve: None
    for slot, member in enumerate((2, 3)):
        stage.peer(slot, member, since=0)

    call = stage.ask("add", NEW)

    assert call.outcomes == [(UNHEALTHY.code, UNHEALTHY.text)]


def test_a_change_is_asked_for_again_with_the_same_number(stage: Stage) -> None:
    stage.ask("remove", Member(3))
    began = time.monotonic()

    for seconds in (0.1, 0.6, 0.7, 1.7, 1.8):
        stage.changes.poll(began + seconds)
    stage.changes.ask_again()
    stage.changes.poll(began + 1.9)

    assert len(stage.ordered) == 4
    assert len({order.data for order in stage.ordered}) == 1


def test_it_fails_when_another_change_has_made_it_impossible(stage: Stage) -> None:
    call = stage.ask("remove", Member(3))

    stage.carry_out(MemberChange("remove", Member(3), 5))
    stage.changes.poll(time.monotonic())

    assert call.outcomes == [(MEMBER_NOT_FOUND.code, MEMBER_NOT_FOUND.text)]


def test_what_another_change_has_overtaken_is_checked_as_if_it_were_new(stage: Stage) -> None:
    """Four voters, one of them dead: either of two may go, not both."""
    stage.members[4] = Member(4, "m4", ("http://4:1",))
    stage.peer(2, 4, since=0)
    call = stage.ask("remove", Member(3))

    stage.carry_out(MemberChange("remove", Member(2), 5))
    stage.changes.poll(time.monotonic())

    assert call.outcomes == [(UNHEALTHY.code, UNHEALTHY.text)]
    assert len(stage.ordered) == 1


def test_what_still_fits_is_asked_for_at_once_on_the_new_ground(stage: Stage) -> None:
    stage.ask("update", Member(3, peer_urls=("http://u:1",)))
    before = stage.order()[1]

    stage.carry_out(MemberChange("update", Member(2, peer_urls=("http://v:1",)), 5))
    stage.changes.poll(time.monotonic())

    assert stage.order()[1] == replace(before, after=5)


def test_it_fails_when_its_time_is_over(stage: Stage) -> None:
    call = stage.ask("remove", Member(3))

    stage.changes.poll(time.monotonic() + TIMEOUT_SECONDS)

    assert call.outcomes == [(TIMEOUT.code, TIMEOUT.text)]
    assert len(stage.changes) == 0
