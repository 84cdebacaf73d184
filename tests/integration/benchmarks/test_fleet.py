"""A fleet keeps its leases, and its renewals share the lessor's wake-ups."""

import shutil

import pytest

from benchmarks import fleet
from benchmarks.servers.members import Server

pytestmark = [
    pytest.mark.slow,
    pytest.mark.e2e,
    pytest.mark.skipif(not shutil.which("go"), reason="needs Go"),
]


def test_a_fleet_with_users_keeps_its_leases(tmp_path):
    run = fleet.measure([Server.named("trouped")], tmp_path, "500,secure", 10.0, 0)

    assert run["failures"] == 0
    assert run["count"] >= 500, "every service gets the event of the shared key"
    assert run["roles"]["lessor"]["wake_ups"] < 100  # over 200 if each renewal travels alone
