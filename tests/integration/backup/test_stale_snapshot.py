"""`troupectl snapshot save` tells its user if the backup may be stale."""

import subprocess

import pytest

from tests.support.cluster import Cluster
from tests.support.member.backup import TROUPECTL

pytestmark = [pytest.mark.e2e, pytest.mark.long]


def test_a_backup_without_a_quorum_is_saved_with_a_warning(tmp_path):
    path = tmp_path / "backup.db"
    with Cluster(tmp_path / "cluster", 2) as cluster:
        member, peer = cluster.members
        cluster.client(member).put(b"acknowledged", b"1")
        peer.kill()

        command = [TROUPECTL, "snapshot", "save", path, f"--endpoints={member.endpoint}"]
        done = subprocess.run(command, capture_output=True, text=True, check=True)

    assert done.stderr.startswith("Warning: the snapshot may miss writes")
    assert b"acknowledged" in path.read_bytes()
