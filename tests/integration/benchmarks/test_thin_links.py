"""The scenes whose outcome does not depend on the machine's speed, on real TCP links."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]
ZEROMQ = "--flag=--experimental-direct-peer-links=false"
ROUTES = {"tcp": [], "tls": ["--tls"], "zeromq": [ZEROMQ], "zeromq-tls": ["--tls", ZEROMQ]}
LIMITS = {
    "far_follower": {"errors": 0},
    "satellite": {"errors": 0},
    "broken_link": {"until a put, s": 30},
    "far_join": {"until a put, s": 60},
    "thin_catch_up": {"until a put, s": 120, "sent, MB": 24},
    "thin_snapshot": {"until a put, s": 120, "sent, MB": 24},
    "thin_forwarded_puts": {"errors": 0, "sent, MB": 3.5},
    "thin_links": {"elections": 0},
}


@pytest.mark.e2e
@pytest.mark.skipif(shutil.which("go") is None, reason="Go is not installed")
@pytest.mark.skipif(os.geteuid() != 0, reason="network namespaces need root")
@pytest.mark.parametrize("route", ROUTES)
@pytest.mark.parametrize("scene", LIMITS)
def test_a_slow_link_is_not_a_broken_link(scene: str, route: str) -> None:
    command = [sys.executable, "-m", "benchmarks.sites", "--alone", scene, *ROUTES[route]]

    line = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()[0]

    (figures,) = json.loads(line.removeprefix(scene))
    assert all(figures[name] <= limit for name, limit in LIMITS[scene].items()), figures
