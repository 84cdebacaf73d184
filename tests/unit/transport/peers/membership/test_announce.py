"""Who joins is told who it is; who was removed is told that."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import msgpack
import pytest

from tests.support.transport.peers_auth import make_keys
from tests.support.transport.peers_world import World
from trouped.transport.peers.frame import MembershipStatus, Reason
from trouped.transport.peers.lanes import Lane
from trouped.transport.peers.membership.announce import JoinInfo, MemberAnnouncement, Question
from trouped.transport.peers.peer import PeerMember

pytestmark = pytest.mark.thorough


def test_members_that_know_each_other_pass_over_introductions(tmp_path: Path) -> None:
    with World(tmp_path, 2) as world:
        world.connect()  # neither has had an answer at first, so each says who it is
        world.run_for(0.3)

        assert not any(world[1].rejected)
        assert not world[1].received.payloads


@pytest.mark.parametrize(
    "payload",
    [
        b"",
        b"\xc1",
        b"\x05",
        b"\x92\x01\x91\x05",
        msgpack.packb((1, [(1, 2, 3, False)])),
        msgpack.packb((1, [(1, "", [], False), (-1, "m", ["http://a:1"], False)])),
        msgpack.packb((1, [(1.5, "m", ["http://a:1"], False)])),
        msgpack.packb((float("inf"), [])),
    ],
)
def test_what_is_no_introduction_is_a_value_error(payload: bytes) -> None:
    for kind in (MemberAnnouncement, Question):
        with pytest.raises(ValueError):  # noqa: PT011 - msgpack's own have no text
            kind.decode(payload)


def test_what_older_releases_say_is_understood() -> None:
    old = msgpack.packb((5, [(1, "m1", ["http://a:1"], True)]))

    assert MemberAnnouncement.decode(old) == MemberAnnouncement(
        5, (PeerMember(1, "m1", ("http://a:1",), bootstrapped=True),)
    )


def test_an_invitation_of_an_older_release_names_nobody() -> None:
    told = JoinInfo(5, 7, (PeerMember(1, "m1", ("http://a:1",)),))

    assert JoinInfo.decode(told.encode()) == told
    assert JoinInfo.decode(msgpack.packb((5, 7))) == JoinInfo(5, 7)


def test_the_path_of_a_socket_is_dialled_by_who_has_one() -> None:
    asked = Question(("unix:///run/m", "http://127.0.0.1:1"))

    assert Question.decode(asked.encode()) == asked
    assert asked.places(["http://0.0.0.0:2380"]) == ["http://127.0.0.1:1"]
    assert asked.places(["unix:///run/other"]) == list(asked.urls)


def test_a_removed_member_that_still_speaks_is_told_so(tmp_path: Path) -> None:
    with World(tmp_path, 3) as world:
        world.connect()
        former = world.members[2]
        world[1].set_members(world.members[:2], {former.id: former.urls})
        world[2].set_members(world.members[:2], {former.id: former.urls})

        seconds = world.run(lambda: world[3].standing == MembershipStatus.REMOVED)
        waited = world.waited
        world[3].send([1], [Lane.CONTROL], [b"vote"])
        world.run_for(0.2)

        assert seconds < 1.0 + waited
        assert world[1].rejected[Reason.SENDER]
        assert not world[1].received.payloads
        assert world[1].standing != MembershipStatus.REMOVED


def test_a_removed_member_is_told_by_who_has_its_peers_address_now(tmp_path: Path) -> None:
    with World(tmp_path, 2, start=[2]) as world:
        world.start(1, member_id=7)  # in the place of member 1, which was replaced
        heir = PeerMember(7, "heir", world.members[0].urls)
        world[1].set_members([heir], {2: world.members[1].urls})

        world.run(lambda: world[2].standing == MembershipStatus.REMOVED)


@pytest.mark.parametrize("heir", [(), ("m3",)])
def test_with_keys_a_removed_member_is_told_whoever_has_its_name(
    tmp_path: Path, heir: tuple[str, ...]
) -> None:
    keys = make_keys(tmp_path, "a-spare-one", "m1", "m2", "m3")
    with World(tmp_path, 3, keys={number: keys[number + 1] for number in (1, 2, 3)}) as world:
        world.connect()
        former = world.members[2]
        left = [*world.members[:2], *(PeerMember(9, name, ()) for name in heir)]
        for number in (1, 2):
            world[number].set_members(left, {former.id: former.urls})

        world.run(lambda: world[3].standing == MembershipStatus.REMOVED)


def test_who_is_not_listed_says_who_it_is(tmp_path: Path) -> None:
    with World(tmp_path, 3) as world:
        first, second, third = world.members
        world[1].set_members([first, second])  # it was away when the third one was added
        world.run(lambda: world[1].has_strangers)
        before = list(world[1].links)
        (stranger,) = world[1].strangers({1, 2})

        world[1].set_members([first, second], strangers=[stranger.member])
        world.connect()
        world[3].send([1], [Lane.APPEND], [b"news"])

        assert before == [2]
        assert stranger.member == third
        assert world.take(1, 1).payloads == [b"news"]
        assert world[1].strangers({1, 2, 3}) == []


def test_a_member_is_new_only_if_nobody_knows_better(tmp_path: Path) -> None:
    with World(tmp_path, 3, start=[1, 3]) as world:
        world.run_for(0.5)
        alone = world[3].standing
        first, second, third = (replace(one, bootstrapped=True) for one in world.members)
        world.start(2).set_members([first, second, third])
        world.run(lambda: world[3].standing)

        assert alone == MembershipStatus.UNKNOWN
        assert world[3].standing == MembershipStatus.BOOTSTRAPPED
