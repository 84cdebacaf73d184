"""A real member measures what its clients experience."""

from __future__ import annotations

import socket
from pathlib import Path
from typing import Any

import pytest

from tests.support.observe.cluster import get, writing
from tests.support.supervisor.toys import eventually
from trouped.etcdpb import rpc_pb2 as pb
from trouped.net import tcp_info
from trouped.pytest_trouped.cluster import Cluster


@pytest.mark.e2e
@pytest.mark.long
def test_member_sees_latency_waiting_calls_timeouts_and_a_blocked_actor(tmp_path: Path) -> None:
    def vitals(*path: str) -> Any:
        found = get(member, "cluster.json")["members"][0]
        for name in ("vitals", *path):
            found = found.get(name, {})
        return found

    def counts_a_timeout() -> bool:
        assert not cluster.client(member).answer(pb.PutRequest(key=b"k"), timeout=0.3).ok
        return bool(vitals("requests", "expired") and vitals("requests", "failed"))

    with Cluster(tmp_path, 1) as cluster, writing(member := cluster.members[0]):
        eventually(lambda: vitals("pace", "usual", "write"), "writes are timed")
        with cluster.frozen(member, "applier"):
            eventually(lambda: vitals("requests", "waiting_seconds"), "a put waits")
            eventually(counts_a_timeout, "a timeout is counted")
            eventually(lambda: vitals("pace", "actors", "applier", "blocked"), "it is blocked")


def test_kernel_counts_the_segments_of_a_connection() -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as client,
    ):
        assert tcp_info.segments(client) == (0, 0)
        client.send(b"one")
        assert tcp_info.segments(client)[0] >= 1
