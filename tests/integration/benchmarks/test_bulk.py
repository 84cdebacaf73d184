"""The benchmark of bulk requests runs every scene, and counts what the members write."""

import pytest

from benchmarks import bulk
from benchmarks.servers import procfs
from benchmarks.servers.members import Server

pytestmark = [pytest.mark.slow, pytest.mark.e2e]


def test_every_scene_is_measured(tmp_path):
    costs = bulk.measure([Server.named("trouped")], tmp_path, True, 0.05, 0)

    assert list(costs) == list(bulk.SCENES)
    objects = costs["20,000 puts of 10 KB, 50 per txn"]
    assert objects["cpu_seconds"] > 0
    if procfs.written_bytes(tmp_path):  # else the file system has no disk
        assert objects["written_mb"] > bulk.MEMBERS * 10, "each member stores the 10 MB"
    assert bulk.render([[costs], [costs]]).count("\n") == 2 + len(bulk.SCENES)
