"""The status page of a cluster in which a member runs an earlier release."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.observe.cluster import KEY, VALUE, fetch, get, is_whole, overview_when
from tests.support.supervisor.toys import eventually
from trouped.pytest_trouped.cluster import Cluster

pytestmark = [pytest.mark.e2e, pytest.mark.long]
OLDER = "runs an older release"


@pytest.mark.parametrize("version", ["0.1", "0.2"])
def test_old_member_is_listed_and_gets_no_debug_query(
    tmp_path: Path, released: Callable[[str], str], version: str
) -> None:
    cluster = Cluster(tmp_path, flags=["--gateways=1"])
    m1, _, old = cluster.members
    old.binary = released(version)
    with cluster:
        overview_when(
            m1,
            lambda now: (
                now["leader"] and [one["problem"] for one in now["members"]] == ["", "", OLDER]
            ),
            "the old member is listed",
        )
        eventually(
            lambda: bool(cluster.client(m1).put(KEY, VALUE) and get(m1, "traces.json")), "a trace"
        )
        status, answer = fetch(m1, "state/applier.json?member=m3")

    assert (status, answer) == (503, {"error": f"m3: {OLDER}"})
    assert "actor crashed" not in old.log
    assert not re.search(r'"version":[1-9]', old.log)  # the count of frames on unknown lanes


def test_members_with_and_without_catch_up_figures_show_each_other(
    tmp_path: Path, released: Callable[[str], str]
) -> None:
    cluster = Cluster(tmp_path, flags=["--gateways=1"])
    cluster.members[1].binary, cluster.members[2].binary = released("0.3"), released("0.4")
    with cluster:
        for member in cluster.members:
            overview_when(member, is_whole, f"{member.name} shows all members")
