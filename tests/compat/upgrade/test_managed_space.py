"""--manage-space, `troupectl usage` and `troupectl hot` beside members of an earlier release."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.compat.upgrade.rolling_upgrade_setup import of_release
from tests.support.space import actions, alarms, logged, troupectl, troupectl_json
from tests.support.supervisor.toys import eventually
from trouped.etcdpb import rpc_pb2 as pb
from trouped.pytest_trouped.cluster import Cluster
from trouped.pytest_trouped.member import trouped_binary

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


@pytest.mark.parametrize("version", ["0.1", "0.2"])
def test_older_members_follow_the_compactions_and_keep_their_alarms(
    released: Callable[[str], str], tmp_path: Path, version: str
) -> None:
    with of_release(Cluster(tmp_path), released(version)) as cluster:
        old, _, new = cluster.members
        new.binary = trouped_binary()
        new.flags += ["--manage-space", "--manage-space-keep=0s", "--quota-backend-bytes=2000000"]
        new.restart()
        client, actors = cluster.client(old), old.actors()
        for _ in range(100):
            client.put(b"/a/key", bytes(50_000))
        eventually(lambda: actions(new)["compact"] > 0, "a compaction")
        eventually(lambda: not client.answer(pb.RangeRequest(key=b"k", revision=1)).ok, "applied")

        alarm = cluster.status(old).header.member_id, pb.AlarmType.NOSPACE
        request = pb.AlarmRequest(action="ACTIVATE", memberID=alarm[0], alarm=alarm[1])
        client.call(request, pb.AlarmResponse)
        eventually(lambda: bool(logged(new, "cannot clear the NOSPACE alarm")), "the warning")

        assert alarms(client) == {alarm}
        assert old.actors() == actors
        remote, local = f"--endpoints={old.endpoint}", f"--data-dir={old.data_dir}"
        for arguments in (("usage", remote), ("hot", remote), ("hot", local)):
            assert "trouped 0.3 or later" in troupectl(*arguments).stderr
        assert troupectl_json("usage", local)["total"]["keys"] == 1
