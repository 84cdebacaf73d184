"""Member list queries from a process that is not a member yet."""

import socket
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.figures import Figure
from tests.support.transport.peers_auth import make_keys
from tests.support.transport.peers_world import CLUSTER, World, free_ports, url
from trouped.transport.local.log import Logger
from trouped.transport.peers import address as peer_address
from trouped.transport.peers.manager import PeerSettings
from trouped.transport.peers.membership import query as query_module
from trouped.transport.peers.membership.announce import MemberAnnouncement
from trouped.transport.peers.membership.query import (
    MemberListReply,
    MemberQuery,
    QueryTimeouts,
    ask,
)
from trouped.transport.peers.peer import PeerMember
from trouped.transport.peers.zeromq.curve import Keys

pytestmark = pytest.mark.thorough

TIMEOUTS = QueryTimeouts(connection=8.0, answer=8.0, dial=2.0)
LOG = Logger(2, "root")


@contextmanager
def newcomer(
    world: World,
    others: Mapping[str, Sequence[str]] | None = None,
    *,
    keys: Keys | None = None,
    timeouts: QueryTimeouts = TIMEOUTS,
    own_url: str = "",
) -> Iterator[MemberQuery]:
    """Start a query of the world's members, from an address that belongs to none of them."""
    if others is None:
        others = {member.name: member.urls for member in world.members}
    listen_url = url(free_ports(1)[0])
    settings = PeerSettings(0, 0, urls=(listen_url,), keys=keys)
    member_query = MemberQuery(settings, others, [own_url or listen_url], timeouts, world.loop, LOG)
    try:
        yield member_query
    finally:
        member_query.close()


def finish(world: World, member_query: MemberQuery) -> float:
    return world.run(lambda: member_query.advance(time.monotonic()))


def test_query_returns_the_member_list(tmp_path: Path) -> None:
    with World(tmp_path, 3) as world, newcomer(world) as member_query:
        first = replace(
            world.members[0], client_urls=("http://a:1",), is_learner=True, is_replica=True
        )
        world[1].cluster_version = 0x30700
        world[1].set_members([first, *world.members[1:]], index=7)

        finish(world, member_query)

        expected = MemberAnnouncement(7, (first, *world.members[1:]), 0x30700)
        assert member_query.outcome().heard == MemberListReply(expected, CLUSTER)
        assert not any(map(any, (peers.rejected for peers in world.peers.values())))


def test_reply_with_the_highest_applied_index_wins(tmp_path: Path) -> None:
    with World(tmp_path, 3) as world, newcomer(world) as member_query:
        for number in (1, 2, 3):
            world[number].set_members(world.members, index=number * 3 % 7)

        finish(world, member_query)

        heard = member_query.outcome().heard
        assert heard is not None
        assert heard.announcement.index == 6


def test_silent_member_delays_the_query_by_one_election_timeout(
    tmp_path: Path, figure: Figure
) -> None:
    with (
        World(tmp_path, 2, start=[1]) as world,
        socket.create_server(("127.0.0.1", 0)) as silent,
        newcomer(world, {"m1": world.members[0].urls, "m2": [url(silent.getsockname()[1])]}) as new,
    ):
        seconds = finish(world, new)

        assert new.outcome().heard is not None
        assert seconds > 0.9
        figure("query, s", seconds, 3.0)


def test_query_fails_if_the_connection_is_refused(tmp_path: Path, figure: Figure) -> None:
    port = free_ports(1)[0]
    with World(tmp_path, 1) as world, newcomer(world, {"m1": [url(port)]}) as member_query:
        seconds = finish(world, member_query)

        figure("query, s", seconds, 1.0)
        assert member_query.outcome().heard is None
        assert member_query.outcome().errors_by_url == {url(port): "connection refused"}


def test_query_times_out_if_the_port_does_not_respond(tmp_path: Path, figure: Figure) -> None:
    with (
        World(tmp_path, 1) as world,
        socket.create_server(("127.0.0.1", 0)) as silent,
    ):
        target_url = url(silent.getsockname()[1])
        with newcomer(
            world, {"m1": [target_url]}, timeouts=QueryTimeouts(0.3, 5.0, 0.3)
        ) as member_query:
            seconds = finish(world, member_query)
            assert seconds > 0.2
            figure("query, s", seconds, 2.0)
            assert member_query.outcome().errors_by_url == {target_url: "connection timed out"}


@pytest.mark.parametrize(("round_trip", "is_over"), [(0.001, True), (0.6, False)])
def test_a_long_link_extends_the_wait_for_a_reply(
    tmp_path: Path, round_trip: float, is_over: bool
) -> None:
    with World(tmp_path, 1) as world, newcomer(world) as member_query:
        now = time.monotonic()
        member_query.advance(now)
        (request,) = member_query._requests.values()
        request.connection.up = True  # the loop does not run, so no reply arrives
        request.connection.flush = lambda _: None
        request.connection.estimate.connected(round_trip)

        assert member_query.advance(now + TIMEOUTS.answer + 5) == is_over
        assert member_query.advance(now + 60)


def test_unknown_host_fails_the_query_and_leaves_no_thread(tmp_path: Path) -> None:
    before = threading.active_count()
    with World(tmp_path, 1) as world:
        with newcomer(world, {"m1": ["http://no.invalid:1"]}) as member_query:
            finish(world, member_query)

        assert member_query.outcome().errors_by_url == {"http://no.invalid:1": "no such host"}
        assert threading.active_count() <= before  # the supervisor forks next


def test_hanging_dns_lookup_does_not_block_the_query(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, figure: Figure
) -> None:
    answered = threading.Event()

    def look_up(_: str) -> tuple[str, ...]:
        answered.wait(9)
        return ()

    monkeypatch.setattr(query_module, "look_up", look_up)
    others = {"m2": ["http://slow.example:1"]}
    with World(tmp_path, 1) as world:
        with newcomer(world, others, timeouts=QueryTimeouts(0.2, 5.0, 0.2)) as member_query:
            figure("query, s", finish(world, member_query), 1.0)

        assert member_query.outcome().errors_by_url == {
            "http://slow.example:1": "DNS lookup timed out"
        }
    answered.set()


def test_members_of_a_new_cluster_reply_with_an_empty_list(tmp_path: Path, figure: Figure) -> None:
    with World(tmp_path, 2, start=[]) as world, ExitStack() as stack:
        member_query = [
            stack.enter_context(query_from(world, own, {other.name: other.urls}))
            for own, other in (world.members, world.members[::-1])
        ]

        seconds = world.run(
            lambda: None not in [one.advance(time.monotonic()) or None for one in member_query]
        )

        figure("query, s", seconds, 1.0)
        assert [one.outcome().heard for one in member_query] == [None, None]


@contextmanager
def query_from(
    world: World,
    own: PeerMember,
    others: Mapping[str, Sequence[str]],
    keys: Keys | None = None,
) -> Iterator[MemberQuery]:
    settings = PeerSettings(0, 0, urls=own.urls, keys=keys)
    opened = MemberQuery(settings, others, own.urls, TIMEOUTS, world.loop, LOG)
    try:
        yield opened
    finally:
        opened.close()


def test_query_over_curve_requires_an_allowed_key(tmp_path: Path) -> None:
    keys = make_keys(tmp_path, "m1", "m2", "new", outsiders=("out",))
    with World(tmp_path, 2, keys={1: keys[1], 2: keys[2]}) as world:
        with newcomer(world, keys=keys[3]) as member_query:
            finish(world, member_query)
            assert member_query.outcome().heard is not None
        with newcomer(world, keys=keys[4], timeouts=QueryTimeouts(1.0, 1.0, 1.0)) as member_query:
            finish(world, member_query)
            assert member_query.outcome().heard is None


def test_requester_is_later_dialled_with_the_key_it_presented(tmp_path: Path) -> None:
    """Its name is still unknown, so otherwise every unassigned key would be tried."""
    keys = make_keys(tmp_path, "m1", "a", "b", "new", "z")
    with World(tmp_path, 2, start=[], keys={1: keys[1], 2: keys[4]}) as world:
        world.members[1] = replace(world.members[1], name="")
        with query_from(
            world, world.members[1], {"m1": world.members[0].urls}, keys[4]
        ) as member_query:
            world.start(1)
            finish(world, member_query)
        world.run_for(0.6)  # nothing is listening at member 2's address
        world.start(2)
        world.connect()

        assert not any(world[2].rejected)


def test_slow_host_names_from_non_members_do_not_delay_peers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    gate = threading.Event()
    asked: list[str] = []

    def look_up(host: str) -> tuple[str, ...]:
        asked.append(host)
        if host == "slow.test":
            gate.wait(60)
        return ("127.0.0.1",)

    monkeypatch.setattr(peer_address, "resolve", look_up)
    with World(tmp_path) as world:
        world.connect()
        with newcomer(
            world, {"m1": world.members[0].urls}, own_url="http://slow.test:1"
        ) as member_query:
            member_query.advance(time.monotonic())
            world.run(lambda: "slow.test" in asked)
            world[1].set_members([*world.members, PeerMember(9, "m9", ("http://m9.test:1",))])
            world.run(lambda: world[1].links[9].connections[0].target)
            gate.set()


@pytest.mark.parametrize("wrong", ["", "http://[::1%é]:2380"])
def test_reply_arrives_despite_a_wrong_advertised_url(tmp_path: Path, wrong: str) -> None:
    with World(tmp_path, 1) as world, socket.create_server(("127.0.0.1", 0)) as kept:
        settings = PeerSettings(0, 0, descriptors=(kept.fileno(),))
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(
                "trouped.transport.peers.membership.query.PollLoop", lambda: _WorldLoop(world)
            )
            outcome = ask(
                settings,
                {"m1": world.members[0].urls},
                [wrong or url(free_ports(1)[0])],
                TIMEOUTS,
                LOG,
            )

        assert outcome.heard is not None
        with socket.create_connection(kept.getsockname()):  # it is still open
            assert kept.accept()


class _WorldLoop:
    """A PollLoop substitute that also runs the world's members."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.watch = world.loop.watch
        self.unwatch = world.loop.unwatch
        self.wake_at = world.loop.wake_at

    def run_once(self, seconds: float) -> None:
        self._world.run_once()
