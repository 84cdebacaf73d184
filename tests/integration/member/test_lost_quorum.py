"""The page for operators, command by command: two of three members are lost for ever."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from trouped.etcdpb import rpc_pb2 as pb
from trouped.pytest_trouped.client import CallError, Client
from trouped.pytest_trouped.member import alive, distro_binary, free_port, process_tree

pytestmark = [pytest.mark.e2e, pytest.mark.long]
PAGE = "".join(path.read_text() for path in sorted(Path(__file__).parents[3].glob("docs/*.md")))
PATIENCE = 60.0


class Operator:
    """Types the page's commands in a folder; the members get ports of their own."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.ports = {f"{i}2{port}": str(free_port()) for i in "1234" for port in ("379", "380")}
        self.shells: list[subprocess.Popen[bytes]] = []
        folders = [Path(sys.executable).parent, Path(str(distro_binary("etcdctl"))).parent]
        self.environ = os.environ | {
            "PATH": ":".join([*map(str, folders), os.environ["PATH"]]),
            "ETCDCTL_DIAL_TIMEOUT": "30s",
            "ETCDCTL_COMMAND_TIMEOUT": "30s",
            **{f"PORT_{name}": port for name, port in self.ports.items()},
        }

    def types(self, heading: str, number: int = 0, *, without: str = "") -> subprocess.Popen[bytes]:
        """Run a block of commands, `without` a flag; what it starts goes on."""
        part = re.split(r"^## ", PAGE.partition(f"\n## {heading}\n")[2], flags=re.M)[0]
        block = re.findall(r"^```sh\n(.*?)^```", part, re.M | re.S)[number]
        block = re.sub(r"\$\{i\}2(379|380)", r"$(printenv PORT_${i}2\1)", block)
        for name, port in self.ports.items():
            block = block.replace(f":{name}", f":{port}")
        assert without in block
        shell = subprocess.Popen(
            ["sh", "-ec", f"{block.replace(without, '')}\nwait"],
            cwd=self.folder,
            env=self.environ,
            start_new_session=True,
        )
        self.shells.append(shell)
        return shell

    def serves(self, name: str) -> Client:
        """Return a client of a member that takes writes."""
        client = Client(f"127.0.0.1:{self.ports[name]}")
        until = time.monotonic() + PATIENCE
        while True:
            try:
                client.put(b"ready", name.encode())
            except CallError:
                assert time.monotonic() < until, f"{name} does not serve"
                time.sleep(0.1)
            else:
                return client

    def ends(self, name: str, number: signal.Signals) -> None:
        """End a member, and wait until it has gone."""
        command = ["troupectl", "tree", "--json", f"--data-dir={name}.etcd"]
        until = time.monotonic() + PATIENCE
        while (
            told := subprocess.run(
                command, cwd=self.folder, env=self.environ, capture_output=True, check=False
            )
        ).returncode:  # the others can do without it: it may have hardly begun
            assert time.monotonic() < until, told.stderr
            time.sleep(0.1)
        pids = process_tree(json.loads(told.stdout)["pid"])
        os.kill(pids[0], number)
        while any(map(alive, pids)):  # none of them writes any more
            time.sleep(0.01)


@pytest.fixture
def operator(tmp_path: Path) -> Iterator[Operator]:
    """Everything it has started ends with the test."""
    made = Operator(tmp_path)
    yield made
    for shell in made.shells:
        if shell.returncode is None:  # nobody has waited for it: its group is still its own
            os.killpg(shell.pid, signal.SIGKILL)
            shell.wait()


def lose_two_of_three(operator: Operator) -> None:
    """Leave m1 alone, which has a key and can't write any more."""
    operator.types("Starting a cluster")
    with operator.serves("12379") as client:
        client.put(b"kept", b"1")
        for lost in ("m2", "m3"):
            operator.ends(lost, signal.SIGKILL)
            shutil.rmtree(operator.folder / f"{lost}.etcd")
        kept = client.range(pb.RangeRequest(key=b"kept", serializable=True))
        assert [kv.value for kv in kept.kvs] == [b"1"]


def test_what_is_left_goes_on_alone_and_gets_others(operator: Operator) -> None:
    lose_two_of_three(operator)
    operator.ends("m1", signal.SIGTERM)

    operator.types("Recovering from a lost quorum")

    with operator.serves("12379") as client:
        assert client.get(b"kept") == b"1"
    operator.types("Changing the membership")
    with operator.serves("42379") as client:
        assert client.get(b"kept") == b"1"
    operator.ends("m1", signal.SIGTERM)
    operator.types("Recovering from a lost quorum", without="--force-new-cluster")
    with operator.serves("12379") as client:  # with m4, since two of two are a quorum
        assert len(client.call(pb.MemberListRequest(), pb.MemberListResponse).members) == 2


def test_a_new_cluster_begins_with_what_the_last_one_has_saved(operator: Operator) -> None:
    lose_two_of_three(operator)

    assert operator.types("Recovering from a lost quorum", 1).wait(PATIENCE) == 0
    operator.ends("m1", signal.SIGTERM)
    (operator.folder / "m1.etcd").rename(operator.folder / "old.etcd")
    assert operator.types("Backup and restore", 2).wait(PATIENCE) == 0
    operator.types("Starting a cluster")

    for name in ("12379", "22379", "32379"):
        with operator.serves(name) as client:
            assert client.get(b"kept") == b"1"
            assert len(client.call(pb.MemberListRequest(), pb.MemberListResponse).members) == 3
