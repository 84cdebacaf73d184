"""A member of an earlier release never receives the steps of a live migration."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.migration.clusters import Target, etcd_cluster
from tests.support.space import troupectl
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.errors import MIGRATION_OLD_MEMBERS
from trouped.pytest_trouped.cluster import ClusterMember

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.long,
    pytest.mark.parametrize("version", ["0.1", "0.2"]),
]
EXCLUDED = "release is too old"
CRASH = "is unknown: a newer member proposed it"


def upgrade(member: ClusterMember, like: ClusterMember) -> None:
    assert CRASH not in member.log
    member.kill()
    member.binary, member.flags = like.binary, list(like.flags)
    member.spawn()


def test_copy_begins_only_after_the_last_older_member_is_upgraded(
    released: Callable[[str], str], tmp_path: Path, version: str
) -> None:
    with etcd_cluster(tmp_path) as source:
        source.client(source.members[0]).put(b"key", b"value")
        target = Target(tmp_path, source, 2)
        new, old = target.members
        old.binary, old.flags = released(version), []
        target._assign_ports()  # `start` would wait until the members serve
        try:
            target.spawn()
            read = pb.RangeRequest(key=b"key")
            refusal = MIGRATION_OLD_MEMBERS.text
            client = target.client(new)
            target.wait_for(lambda: refusal in str(client.answer(read)), "the refusal")
            assert refusal in troupectl("follow", "promote", f"--endpoints={new.endpoint}").stderr

            upgrade(old, new)

            target.wait_ready()
            assert target.client(old).range(read).kvs[0].value == b"value"
        finally:
            target.stop()


@pytest.mark.parametrize("is_promoted", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_older_member_that_is_added_later_is_excluded_until_it_is_upgraded(
    released: Callable[[str], str], tmp_path: Path, version: str, is_promoted: bool
) -> None:
    with etcd_cluster(tmp_path) as source, Target(tmp_path, source) as target:
        (new,) = target.members
        if is_promoted:
            target.report("promote")
        old = target.add("old", new, learner=True)
        old.binary, old.flags = released(version), []

        old.spawn()

        target.wait_for(lambda: EXCLUDED in new.log or CRASH in old.log, "the warning")
        target.client(new).put(b"key", b"value")
        upgrade(old, new)
        read = pb.RangeRequest(key=b"key", serializable=True)
        target.wait_for(lambda: "value" in str(target.client(old).answer(read)), "the key")
