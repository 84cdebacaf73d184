"""Who is no member yet asks who the members are."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.transport.peers_auth import make_keys
from tests.support.transport.peers_world import CLUSTER, World, free_ports, url
from trouped.transport.local.log import Logger
from trouped.transport.peers import address as peer_address
from trouped.transport.peers.manager import PeerSettings
from trouped.transport.peers.membership import query as inquiry_module
from trouped.transport.peers.membership.announce import MemberAnnouncement
from trouped.transport.peers.membership.query import Heard, MemberQuery, Patience, ask
from trouped.transport.peers.peer import PeerMember
from trouped.transport.peers.zeromq.curve import Keys

pytestmark = pytest.mark.thorough

PATIENCE = Patience(connection=8.0, answer=8.0, dial=2.0)
LOG = Logger(2, "root")


@contextmanager
def newcomer(
    world: World,
    others: Mapping[str, Sequence[str]] | None = None,
    *,
    keys: Keys | None = None,
    patience: Patience = PATIENCE,
    own_url: str = "",
) -> Iterator[MemberQuery]:
    """Ask all members of a world, from a place that none of them has."""
    if others is None:
        others = {member.name: member.urls for member in world.members}
    place = url(free_ports(1)[0])
    settings = PeerSettings(0, 0, urls=(place,), keys=keys)
    asking = MemberQuery(settings, others, [own_url or place], patience, world.loop, LOG)
    try:
        yield asking
    finally:
        asking.close()


def finish(world: World, asking: MemberQuery) -> float:
    return world.run(lambda: asking.look(time.monotonic()))


def test_who_asks_is_told_who_the_members_are(tmp_path: Path) -> None:
    with World(tmp_path, 3) as world, newcomer(world) as asking:
        first = replace(world.members[0], client_urls=("http://a:1",), is_learner=True)
        world[1].cluster_version = 0x30700
        world[1].set_members([first, *world.members[1:]], index=7)

        finish(world, asking)

        expected = MemberAnnouncement(7, (first, *world.members[1:]), 0x30700)
        assert asking.outcome().heard == Heard(expected, CLUSTER)
        assert not any(map(any, (peers.rejected for peers in world.peers.values())))


def test_who_has_applied_most_is_believed(tmp_path: Path) -> None:
    with World(tmp_path, 3) as world, newcomer(world) as asking:
        for number in (1, 2, 3):
            world[number].set_members(world.members, index=number * 3 % 7)

        finish(world, asking)

        heard = asking.outcome().heard
        assert heard is not None
        assert heard.introduction.index == 6


def test_a_silent_member_is_not_waited_for_longer_than_an_election_takes(tmp_path: Path) -> None:
    with (
        World(tmp_path, 2, start=[1]) as world,
        socket.create_server(("127.0.0.1", 0)) as silent,
        newcomer(world, {"m1": world.members[0].urls, "m2": [url(silent.getsockname()[1])]}) as new,
    ):
        seconds = finish(world, new)

        assert new.outcome().heard is not None
        assert 0.9 < seconds < 3.0 + world.waited


def test_where_nobody_listens_it_is_over_at_once(tmp_path: Path) -> None:
    port = free_ports(1)[0]
    with World(tmp_path, 1) as world, newcomer(world, {"m1": [url(port)]}) as asking:
        seconds = finish(world, asking)

        assert seconds < 1.0 + world.waited
        assert asking.outcome().heard is None
        assert asking.outcome().troubles == {url(port): "connection refused"}


def test_where_nobody_answers_it_ends_in_time(tmp_path: Path) -> None:
    with (
        World(tmp_path, 1) as world,
        socket.create_server(("127.0.0.1", 0)) as silent,
    ):
        place = url(silent.getsockname()[1])
        with newcomer(world, {"m1": [place]}, patience=Patience(0.3, 5.0, 0.3)) as asking:
            assert 0.2 < finish(world, asking) < 2.0 + world.waited
            assert asking.outcome().troubles == {place: "connection not taken"}


def test_an_unknown_host_is_nobody(tmp_path: Path) -> None:
    before = threading.active_count()
    with World(tmp_path, 1) as world:
        with newcomer(world, {"m1": ["http://no.invalid:1"]}) as asking:
            finish(world, asking)

        assert asking.outcome().troubles == {"http://no.invalid:1": "no such host"}
        assert threading.active_count() <= before  # root is about to fork


def test_a_name_server_that_does_not_answer_holds_nobody_up(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    answered = threading.Event()

    def look_up(_: str) -> tuple[str, ...]:
        answered.wait(9)
        return ()

    monkeypatch.setattr(inquiry_module, "look_up", look_up)
    others = {"m2": ["http://slow.example:1"]}
    with World(tmp_path, 1) as world:
        with newcomer(world, others, patience=Patience(0.2, 5.0, 0.2)) as asking:
            assert finish(world, asking) < 1.0 + world.waited

        assert asking.outcome().troubles == {"http://slow.example:1": "look-up takes too long"}
    answered.set()


def test_members_of_a_new_cluster_tell_each_other_that_they_know_nobody(tmp_path: Path) -> None:
    with World(tmp_path, 2, start=[]) as world, ExitStack() as stack:
        asking = [
            stack.enter_context(_at(world, own, {other.name: other.urls}))
            for own, other in (world.members, world.members[::-1])
        ]

        seconds = world.run(
            lambda: None not in [one.look(time.monotonic()) or None for one in asking]
        )

        assert seconds < 1.0 + world.waited
        assert [one.outcome().heard for one in asking] == [None, None]


@contextmanager
def _at(
    world: World,
    own: PeerMember,
    others: Mapping[str, Sequence[str]],
    keys: Keys | None = None,
) -> Iterator[MemberQuery]:
    settings = PeerSettings(0, 0, urls=own.urls, keys=keys)
    opened = MemberQuery(settings, others, own.urls, PATIENCE, world.loop, LOG)
    try:
        yield opened
    finally:
        opened.close()


def test_members_that_only_introduce_themselves_count_after_a_while(tmp_path: Path) -> None:
    """Those of older releases: they dial who was added, and don't understand a question."""
    with World(tmp_path, 2, start=[1]) as world:
        world[1]._answer = lambda *_: False  # type: ignore[method-assign]
        with _at(world, world.members[1], {"m1": world.members[0].urls}) as new:
            seconds = finish(world, new)

            heard = new.outcome().heard
            assert heard is not None
            assert heard.introduction.members == tuple(world.members)
            assert heard.cluster_id == CLUSTER
            assert 1.5 < seconds < 5.0 + world.waited


def test_with_keys_only_members_are_asked_and_answered(tmp_path: Path) -> None:
    keys = make_keys(tmp_path, "m1", "m2", "new", outsiders=("out",))
    with World(tmp_path, 2, keys={1: keys[1], 2: keys[2]}) as world:
        with newcomer(world, keys=keys[3]) as asking:
            finish(world, asking)
            assert asking.outcome().heard is not None
        with newcomer(world, keys=keys[4], patience=Patience(1.0, 1.0, 1.0)) as asking:
            finish(world, asking)
            assert asking.outcome().heard is None


def test_who_has_asked_is_dialled_by_the_key_it_has_shown(tmp_path: Path) -> None:
    """Its name is not known yet; before that any key that is nobody else's was tried."""
    keys = make_keys(tmp_path, "m1", "a", "b", "new", "z")
    with World(tmp_path, 2, start=[], keys={1: keys[1], 2: keys[4]}) as world:
        world.members[1] = replace(world.members[1], name="")
        with _at(world, world.members[1], {"m1": world.members[0].urls}, keys[4]) as asking:
            world.start(1)
            finish(world, asking)
        world.run_for(0.6)  # nobody takes connections
        world.start(2)
        world.connect()

        assert not any(world[2].rejected)


def test_names_that_strangers_give_hold_up_no_peer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    gate = threading.Event()
    asked: list[str] = []

    def look_up(host: str) -> tuple[str, ...]:
        asked.append(host)
        if host == "slow.test":
            gate.wait(60)
        return ("127.0.0.1",)

    monkeypatch.setattr(peer_address, "look_up", look_up)
    with World(tmp_path) as world:
        world.connect()
        with newcomer(world, {"m1": world.members[0].urls}, own_url="http://slow.test:1") as asking:
            asking.look(time.monotonic())
            world.run(lambda: "slow.test" in asked)
            world[1].set_members([*world.members, PeerMember(9, "m9", ("http://m9.test:1",))])
            world.run(lambda: world[1].links[9].connections[0].target)
            gate.set()


@pytest.mark.parametrize("wrong", ["", "http://[::1%é]:2380"])
def test_an_own_url_that_is_wrong_does_not_keep_the_answer_away(tmp_path: Path, wrong: str) -> None:
    with World(tmp_path, 1) as world, socket.create_server(("127.0.0.1", 0)) as kept:
        settings = PeerSettings(0, 0, descriptors=(kept.fileno(),))
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(
                "trouped.transport.peers.membership.query.PollLoop", lambda: _Turns(world)
            )
            outcome = ask(
                settings,
                {"m1": world.members[0].urls},
                [wrong or url(free_ports(1)[0])],
                PATIENCE,
                LOG,
            )

        assert outcome.heard is not None
        with socket.create_connection(kept.getsockname()):  # it is still open
            assert kept.accept()


class _Turns:
    """The loop of a world, which its members turn with."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.watch = world.loop.watch
        self.unwatch = world.loop.unwatch
        self.wake_at = world.loop.wake_at

    def turn(self, seconds: float) -> None:
        self._world.turn()
