"""The systemd unit is valid, and its command runs a member with the documented configuration."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.integration.deploy.conftest import TIMEOUT_SECONDS
from tests.support.deploy.containers import Containers
from tests.support.netns import Network, unavailable
from tests.support.supervisor.toys import eventually

pytestmark = pytest.mark.e2e
ROOT = Path(__file__).parents[3]
UNIT = ROOT / "deploy" / "trouped.service"


def test_systemd_finds_nothing_wrong() -> None:
    if shutil.which("systemd-analyze") is None:
        pytest.skip("needs systemd-analyze (apt install systemd)")
    ended = subprocess.run(
        ["systemd-analyze", "verify", "--man=no", str(UNIT)],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )

    assert (ended.returncode, ended.stdout) == (0, "")


def test_unit_command_serves_with_the_documented_configuration(tmp_path: Path) -> None:
    if why_not := unavailable():
        pytest.skip(why_not)
    page = (ROOT / "docs" / "operate" / "deployment.md").read_text()
    (path, config) = re.findall(r"^cat > (\S+) <<'END'\n(.*?)^END$", page, re.M | re.S)[0]
    (command,) = re.findall(r"^ExecStart=(.*)$", UNIT.read_text(), re.M)
    assert path in command
    folders = {"/var/lib/trouped": tmp_path / "lib", "/etc/trouped": tmp_path / "etc"}
    for mounted, folder in folders.items():
        folder.mkdir()
        config = config.replace(mounted, str(folder))
    (folders["/etc/trouped"] / Path(path).name).write_text(config)

    with Network(1) as network, Containers(network, tmp_path, {}) as containers:
        containers.start(0, command.split(), volumes=folders)

        def is_healthy() -> bool:
            health = ["troupectl", "health", "--data-dir=/var/lib/trouped/m1.etcd"]
            try:
                return "http://127.0.0.1:2379 is healthy" in containers.run(0, health, folders)
            except AssertionError:
                return False

        eventually(is_healthy, "it serves", TIMEOUT_SECONDS)
        assert containers.stop(0) == 0
