"""A member that lags behind does not decide on its own outdated state."""

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest

from tests.support.answers import check_ok
from tests.support.cluster import Cluster
from tests.support.member.v2_client import V2Client
from tests.support.proxy.process import Proxy
from tests.support.supervisor.toys import eventually
from trouped.actors.gateway.kv.catch_up import CATCH_UP_SECONDS
from trouped.actors.shared.gateway_state import GatewayState
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.errors import USER_EMPTY
from trouped.pytest_trouped.client import Client

pytestmark = pytest.mark.e2e
# On a slow machine, the watchdog would replace a frozen applier before a test is done with it.
FLAGS = ["--enable-v2", "--strict-reconfig-check=false", "--gateways=1", "--stuck-detection=false"]
NOWHERE = "http://127.0.0.1:1"


def auth(client: Client, method: str, request) -> None:
    check_ok(client.raw(f"/etcdserverpb.Auth/{method}", request.SerializeToString()))


@pytest.fixture
def members(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(tmp_path, flags=FLAGS) as running:
        yield running


@pytest.mark.long
def test_a_first_local_read_waits_for_a_follower_but_not_for_ever(
    members: Cluster,
) -> None:
    follower = members.followers()[0]
    gateway = GatewayState(follower.view.shm, "gateway-0")
    members.wait_applied()

    with members.frozen(follower, "applier"):
        members.client(members.leader()).put(b"unseen", b"value")
        eventually(lambda: not gateway.subscribed, "the follower is idle")
        began = time.monotonic()
        value = members.client(follower).get(b"unseen", serializable=True)
        read_seconds = time.monotonic() - began

    assert value is None
    assert read_seconds > 0.9 * CATCH_UP_SECONDS


@pytest.mark.long
def test_a_new_watch_fails_instead_of_beginning_in_the_past(
    members: Cluster, tmp_path: Path
) -> None:
    follower = members.followers()[0]
    proxy = Proxy(tmp_path, "grpc-proxy", f"--endpoints={follower.endpoint}")

    def first_response(endpoint: str, start: int):
        with grpc.insecure_channel(endpoint) as channel:
            create = pb.WatchRequest(create_request={"key": b"lock", "start_revision": start})
            watch = channel.stream_stream("/etcdserverpb.Watch/Watch")
            try:
                first = next(watch(iter([create.SerializeToString()]), timeout=60))
            except grpc.RpcError as error:
                return error.code().name
            return pb.WatchResponse.FromString(first).created

    with proxy, members.frozen(follower, "applier"), ThreadPoolExecutor() as threads:
        members.client(members.leader()).put(b"lock", b"taken")
        endpoints = (follower.endpoint, proxy.endpoint)
        assert [first_response(endpoint, 1) for endpoint in endpoints] == [True, True]

        new = threads.map(first_response, endpoints, (0, 0))
        with V2Client(follower.endpoint, 60) as v2:
            assert v2.get("/lock", wait=True).status == 500
        assert list(new) == ["UNAVAILABLE", "UNAVAILABLE"]


def test_anonymous_changes_are_refused_by_a_member_that_has_not_applied_auth_enable(
    tmp_path: Path,
) -> None:
    with Cluster(tmp_path, flags=FLAGS) as cluster, ThreadPoolExecutor() as threads:
        leader, follower = cluster.client(cluster.leader()), cluster.followers()[0]
        client, revision = cluster.client(follower), leader.put(b"key", b"value")
        auth(leader, "UserAdd", pb.AuthUserAddRequest(name="root", options={"no_password": True}))
        auth(leader, "UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root"))
        changes = (
            pb.CompactionRequest(revision=revision),
            pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, alarm=pb.AlarmType.NOSPACE),
            pb.MemberAddRequest(peerURLs=[NOWHERE], isLearner=True),
            pb.DowngradeRequest(action=pb.DowngradeRequest.ENABLE, version="3.6"),
        )

        with V2Client(follower.endpoint) as v2:
            with cluster.frozen(follower, "applier"):
                auth(leader, "AuthEnable", pb.AuthEnableRequest())
                read = threads.submit(v2.get, "/", quorum=True)
                answers = [client.begin(change) for change in changes]
                for _ in range(3):  # the requests above have had their first, local check
                    assert client.get(b"key", serializable=True) in (b"value", None)

            assert [answer().text for answer in answers] == [USER_EMPTY.text] * len(changes)
            assert read.result().status == 401


@pytest.mark.slow
def test_a_promoted_member_serves_as_soon_as_it_has_applied_its_promotion(tmp_path: Path) -> None:
    with Cluster(tmp_path, size=1, flags=FLAGS) as cluster:
        (first,) = cluster.members
        learner = cluster.add("m2", first, learner=True)
        cluster.spawn([learner])
        eventually(lambda: cluster.status(learner) is not None, "the learner serves")
        leader, client = cluster.client(first), cluster.client(learner)
        promote = pb.MemberPromoteRequest(ID=cluster.status(learner).header.member_id)

        eventually(lambda: leader.answer(promote).ok, "the learner is promoted")
        for key in (b"a", b"b"):  # the applier announces one transaction before it begins the next
            leader.put(key, b"value")
            eventually(lambda key=key: client.get(key, serializable=True), "the put is applied")

        check_ok(client.answer(pb.RangeRequest(key=b"a")))
