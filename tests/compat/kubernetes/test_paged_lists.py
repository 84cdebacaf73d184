"""The store of the newest API server reads long lists in pages, each of which is a RangeStream.

The control plane of the other tests is older, and does not stream.
"""

import re
import shutil
import subprocess
from pathlib import Path
from urllib.request import urlopen

import pytest

from tests.support.answers import LONG_REQUEST_TIMEOUT
from tests.support.proxy.process import Proxy
from tests.support.supervisor.toys import eventually
from trouped.pytest_trouped.member import Member

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.slow,
    pytest.mark.skipif(not shutil.which("go"), reason="go is not on PATH"),
]


def streams(member: Member) -> int:
    with urlopen(f"http://{member.endpoint}/metrics", timeout=60) as response:
        found = re.search(rb'started_total{grpc_method="RangeStream".*} (\d+)', response.read())
    return int(found[1])


@pytest.mark.parametrize("way", ["member", "proxy"])
def test_every_page_has_its_revision_and_its_remainder(tmp_path: Path, way: str) -> None:
    with (
        Member(tmp_path, flags=[LONG_REQUEST_TIMEOUT]) as member,
        Proxy(tmp_path, "grpc-proxy", f"--endpoints={member.endpoint}") as proxy,
    ):
        endpoint = proxy.endpoint if way == "proxy" else member.endpoint

        command = ["go", "run", "-buildvcs=false", ".", f"http://{endpoint}"]
        subprocess.run(command, cwd=Path(__file__).with_name("pagedlists"), check=True)

        eventually(lambda: streams(member) > 300, "the pages count as streams")
