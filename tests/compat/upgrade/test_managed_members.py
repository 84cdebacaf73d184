"""--manage-members refuses while the cluster has a member of an earlier release."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.compat.upgrade.rolling_upgrade_setup import of_release
from tests.support.cluster_faults.managed import exit_code, listed, wipe
from trouped.pytest_trouped.cluster import Cluster
from trouped.pytest_trouped.member import trouped_binary

pytestmark = [pytest.mark.e2e, pytest.mark.long]


@pytest.mark.parametrize("version", [pytest.param("0.1", marks=pytest.mark.slow), "0.2"])
def test_a_wiped_member_is_refused_beside_an_older_one(
    released: Callable[[str], str], tmp_path: Path, version: str
) -> None:
    with of_release(Cluster(tmp_path), released(version)) as cluster:
        old, _, wiped = cluster.members
        before, actors = [member.ID for member in listed(cluster, old)], old.actors()
        wipe(wiped)
        wiped.binary, wiped.flags = trouped_binary(), ["--manage-members"]

        wiped.spawn()

        assert exit_code(wiped) == 1
        assert "runs a trouped release without --manage-members" in wiped.log
        assert [member.ID for member in listed(cluster, old)] == before
        assert old.actors() == actors
