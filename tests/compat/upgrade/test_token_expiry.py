"""Tokens are renewed and deleted alike on members of 0.2 and of this release."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from tests.compat.upgrade.rolling_upgrade_setup import of_release
from tests.compat.upgrade.upgrade_with_auth_setup import assert_refused, call, enable_auth, log_in
from tests.support.supervisor.toys import eventually
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.auth.state import TOKEN_ROW
from trouped.pytest_trouped.cluster import Cluster, ClusterMember
from trouped.pytest_trouped.member import trouped_binary
from trouped.storage.read.reader import Reader

pytestmark = [pytest.mark.e2e, pytest.mark.long]


def token_rows(member: ClusterMember) -> dict[str, bytes]:
    with closing(Reader(member.data_dir / "member" / "db")) as reader, reader.view() as view:
        return view.auth_rows(TOKEN_ROW)


def test_a_mixed_cluster_deletes_the_same_tokens(
    released: Callable[[str], str], tmp_path: Path
) -> None:
    flags = ["--bcrypt-cost=4", "--auth-token-ttl=4"]
    with of_release(Cluster(tmp_path, flags=flags), released("0.2")) as cluster:
        members, new = cluster.members, cluster.members[0]
        new.terminate()
        new.binary = trouped_binary()
        new.start()
        if (leader := cluster.leader()) is not new:
            request = pb.MoveLeaderRequest(targetID=cluster.status(new).header.member_id)
            call(leader, "", "Maintenance", request)
        enable_auth(new)
        unused = [log_in(member, "root") for member in members * 5]
        used = log_in(members[1], "root")

        def only_the_used_token_is_left() -> bool:
            call(new, used, "KV", pb.RangeRequest(key=b"key"))
            first, second, third = map(token_rows, members)
            return len(first) == 1 and first == second == third

        eventually(only_the_used_token_is_left, "the unused tokens are deleted everywhere")

        for member in members:
            call(member, used, "KV", pb.PutRequest(key=b"key"))
            assert_refused(member, unused[0], b"key", "invalid auth token")
