"""Runs every command in a member's container, with a deployment's mounts and limits.

At full effort, the store has 1 GB.
"""

import random
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support import effort
from tests.support.deploy.chart import NEEDS_HELM, only, pod_spec, render
from tests.support.deploy.compose_files import members
from tests.support.image.engine import ROOT, docker, log_of, published
from tests.support.supervisor.toys import eventually
from trouped.cli.command_table import COMMANDS
from trouped.etcdpb import rpc_pb2 as pb
from trouped.pytest_trouped.client import Client

VALUE_BYTES = 10_000
FLAGS = """
--data-dir=m1.etcd --listen-client-urls=http://0.0.0.0:2379 --backup-url=file:///etcd-data
--advertise-client-urls=http://localhost:2379 --manage-members --manage-space --enable-faults
--audit-log=audit.log --initial-cluster-token=commands
"""
NEIGHBOUR = """
--name=m2 --listen-client-urls=http://localhost:3379 --advertise-client-urls=http://localhost:3379
--listen-peer-urls=http://localhost:3380 --initial-advertise-peer-urls=http://localhost:3380
"""
JOINING = """
--manage-members --initial-cluster-token=commands
--initial-cluster=default=http://localhost:2380,m2=http://localhost:3380
"""
SCRIPT = """
troupectl put greeting hello
troupectl get greeting | grep hello
troupectl get --prefix /data/ --keys-only | grep /data/0/0
troupectl del greeting | grep 1
timeout 60 troupectl watch --prefix /data/ --rev=2 | grep -am1 PUT
troupectl health
troupectl doctor --bundle=/tmp/bundle
troupectl top --once | grep applier
troupectl page | grep http
troupectl explain
troupectl trace
troupectl usage | grep /data/
troupectl hot
troupectl tree | grep applier
troupectl edges
troupectl events
troupectl peek applier
troupectl recorder applier
troupectl state applier
troupectl tap raft-node --for=1s
troupectl break applier --prefix=/a; troupectl put /a 1 --command-timeout=2s; troupectl step applier
troupectl resume applier
troupectl heal
troupectl fault kill lessor
until troupectl crash list | grep lessor; do sleep 1; done
troupectl crash show
troupectl snapshot save /tmp/a.db
troupectl snapshot status /tmp/a.db
troupectl snapshot hashkv /tmp/a.db
troupectl snapshot version
troupectl snapshot rescue /tmp/b.db 2>&1 | grep 'no deleted database'
troupectl usage /tmp/a.db | grep /data/
troupectl snapshot restore /tmp/a.db --data-dir=/tmp/a.etcd && rm /tmp/a.db
troupectl defrag --data-dir=/tmp/a.etcd
troupectl snapshot salvage --data-dir=/tmp/a.etcd /tmp/a.db && rm /tmp/a.db
troupectl isolate lessor --data-dir=/tmp/a.etcd --script=/dev/null && rm -r /tmp/a.etcd
troupectl backup list /etcd-data
troupectl backup verify /etcd-data | grep ': OK'
troupectl backup export /etcd-data --prefix=/a | grep /a
troupectl backup restore /etcd-data --output=/tmp/a.db && rm /tmp/a.db
troupectl record applier /tmp/a.rec --for=1s --max-bytes=4000000000
troupectl replay applier /tmp/a.rec && rm /tmp/a.rec
etcdctl endpoint hashkv --command-timeout=5m
etcdctl compaction 100 && etcdctl defrag --command-timeout=5m
etcdctl member list && etcdctl alarm list && etcdctl endpoint status
troupectl leave unknown-member --yes 2>&1 | grep unknown-member
troupectl follow status 2>&1 | grep follow
troupectl follow promote 2>&1 | grep follow
troupectl keygen /tmp/keys m1
troupectl completion bash
troupectl help doctor
troupectl version
"""
LEAVE = """
until etcdctl member list | grep ' m2, .* false$'; do sleep 1; done
troupectl leave m2 --yes
test "$(etcdctl member list | wc -l)" = 1 && troupectl put greeting alone
"""
FOLLOW = """
until troupectl get greeting --endpoints=localhost:3379 | grep alone; do sleep 1; done
troupectl follow status --endpoints=localhost:3379
troupectl follow promote --endpoints=localhost:3379
troupectl put greeting moved --endpoints=localhost:3379
troupectl get greeting --endpoints=localhost:2379 | grep alone
"""
OWN_MEMBERS = """
troupectl fault-matrix --role=single --actor=lessor --fault=kill | grep exact
troupectl scenario /scenarios/client-faults.yaml
"""
"""These start members themselves, so they get a container of their own."""


def compose_options() -> list[str]:
    service = members()["m2"]
    assert not {"mem_limit", "cpus", "deploy"} & set(service)
    volumes = [f"--volume={volume.rpartition(':')[2]}" for volume in service["volumes"]]
    return volumes + [f"--tmpfs={mount}" for mount in service["tmpfs"]]


def chart_options() -> list[str]:
    pod = pod_spec(only(render("plain"), "StatefulSet"))
    (container,) = pod["containers"]
    limits = container["resources"]["limits"]
    memory = limits["memory"].rstrip("i")
    options = [f"--cpus={limits['cpu']}", f"--memory={memory}", f"--memory-swap={memory}"]
    sizes = {volume["name"]: volume["emptyDir"].get("sizeLimit") for volume in pod["volumes"]}
    for mount in container["volumeMounts"]:
        path, size = mount["mountPath"], sizes.get(mount["name"])
        options.append(f"--tmpfs={path}:mode=1777,size={size[:-1]}" if size else f"--volume={path}")
    return options


@pytest.fixture(params=[compose_options, pytest.param(chart_options, marks=NEEDS_HELM)])
def options(request: pytest.FixtureRequest) -> list[str]:
    return [*request.param(), "--read-only", "--cap-drop=ALL"]


@contextmanager
def running(*arguments: str) -> Iterator[str]:
    started = docker("run", "--detach", *arguments)
    try:
        yield started
        assert "out of memory" not in log_of(started)
    finally:
        print(log_of(started))  # noqa: T201 (the release check keeps this output)
        docker("rm", "--force", "--volumes", started)


@pytest.fixture
def container(image: str, options: list[str]) -> Iterator[str]:
    more = ("--publish=127.0.0.1::2379", "--volume=/etcd-data")
    with running(*options, *more, image, *FLAGS.split()) as started:
        eventually(lambda: "ready to serve" in log_of(started), "it serves", 60)
        yield started


def fill(container: str, megabytes: int) -> None:
    chance = random.Random(1)
    with Client(published(container, 2379)) as client:
        for number in range(megabytes):
            puts = [
                {"key": b"/data/%d/%d" % (number, key), "value": chance.randbytes(VALUE_BYTES)}
                for key in range(1_000_000 // VALUE_BYTES)
            ]
            request = pb.TxnRequest(success=[{"request_put": put} for put in puts])
            client.call(request, pb.TxnResponse, 60)


def failures(script: str, *arguments: str) -> Iterator[str]:
    """Run each line with `docker ARGUMENTS`, and describe those that fail."""
    for line in script.strip().splitlines():
        command, began = ["docker", *arguments, "sh", "-c", line], time.monotonic()
        done = subprocess.run(command, capture_output=True, timeout=600, check=False)
        print(f"{time.monotonic() - began:4.0f} s, exit {done.returncode}: {line}")  # noqa: T201
        if done.returncode:
            yield f"{line}: {done.returncode} {done.stdout[-500:]} {done.stderr[-500:]}"


def check(script: str, *arguments: str) -> None:
    assert not (failed := list(failures(script, *arguments))), "\n".join(failed)


def test_no_command_is_left_out() -> None:
    scripts = SCRIPT + OWN_MEMBERS

    assert [one.name for one in COMMANDS if f"troupectl {one.name}" not in scripts] == []


@pytest.mark.e2e
@pytest.mark.slow
def test_commands_work_beside_a_large_store(container: str, image: str, options: list[str]) -> None:
    fill(container, effort.scaled(1000))
    neighbour = (*options, f"--network=container:{container}", image, *NEIGHBOUR.split())

    check(SCRIPT, "exec", container)
    with running(*neighbour, *JOINING.split()) as leaver:
        check(LEAVE, "exec", container)
        assert docker("wait", leaver) == "0"
    with running(*neighbour, "--follow=http://localhost:2379") as follower:
        check(FOLLOW, "exec", follower)


@pytest.mark.e2e
@pytest.mark.slow
def test_commands_that_start_members_work(image: str, options: list[str], tmp_path: Path) -> None:
    scenarios = shutil.copytree(ROOT / "examples/scenarios", tmp_path / "scenarios")
    run = ("run", "--rm", *options, f"--volume={scenarios}:/scenarios:ro", image)

    check(OWN_MEMBERS, *run)
