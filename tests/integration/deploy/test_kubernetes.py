"""The Kubernetes manifests are valid, and their commands form a cluster that can be backed up."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.integration.deploy.conftest import TIMEOUT_SECONDS
from tests.support.deploy.pods import Pods, expanded, simulated_pods
from tests.support.supervisor.toys import eventually
from trouped.etcdpb import rpc_pb2 as pb
from trouped.pytest_trouped.client import Client
from trouped.pytest_trouped.member import Member

DIRECTORY = Path(__file__).parents[3] / "deploy" / "kubernetes"
OBJECTS: list[dict[str, Any]] = [
    document
    for path in sorted(DIRECTORY.glob("*.yaml"))
    for document in yaml.safe_load_all(path.read_text())
]
VERSIONS = ("1.28", "1.37")
SIZE = 3
TROUPECTL = str(Path(sys.executable).parent / "troupectl")


def find(kind: str, name: str) -> dict[str, Any]:
    """Return the spec of an object."""
    (found,) = (o for o in OBJECTS if o["kind"] == kind and o["metadata"]["name"] == name)
    spec: dict[str, Any] = found["spec"]
    return spec


@pytest.mark.parametrize("version", VERSIONS)
def test_manifests_match_the_kubernetes_schema(version: str) -> None:
    library = pytest.importorskip("kubernetes_validate", reason="needs kubernetes-validate")

    for document in OBJECTS:
        assert library.validate(document, version, strict=True) == version


def test_selectors_and_volumes_refer_to_existing_objects() -> None:
    stateful = find("StatefulSet", "trouped")
    labels = stateful["template"]["metadata"]["labels"]
    pods = {"trouped": stateful["template"]["spec"]}
    pods["backup"] = find("CronJob", "trouped-backup")["jobTemplate"]["spec"]["template"]["spec"]
    selectors = [find("Service", name)["selector"] for name in ("trouped", "trouped-client")]
    selectors += [stateful["selector"]["matchLabels"]]
    selectors += [find("PodDisruptionBudget", "trouped")["selector"]["matchLabels"]]
    selectors += [find("NetworkPolicy", "trouped")["podSelector"]["matchLabels"]]

    assert all(selector.items() <= labels.items() for selector in selectors)
    assert find("Service", stateful["serviceName"])["clusterIP"] == "None"
    claims = {claim["metadata"]["name"] for claim in stateful["volumeClaimTemplates"]}
    for pod in pods.values():
        (container,) = pod["containers"]
        mounted = {mount["name"] for mount in container["volumeMounts"]}
        assert mounted == {volume["name"] for volume in pod["volumes"]} | claims
        claims = set()


@pytest.fixture
def pods(tmp_path: Path) -> Iterator[Pods]:
    """Pods that are not started yet. The last network namespace is for a job or a fourth pod."""
    with simulated_pods(tmp_path, SIZE + 1) as simulated:
        simulated.apply(OBJECTS)
        yield simulated


@pytest.mark.slow
@pytest.mark.e2e
def test_pods_form_a_cluster_whose_backup_restores(pods: Pods, tmp_path: Path) -> None:
    pods.start(0)
    waits = "no confirmation from trouped-1, trouped-2"
    eventually(lambda: waits in pods.containers.log(0), "the first waits", TIMEOUT_SECONDS)
    for ordinal in (1, 2):
        pods.start(ordinal)
    pods.become_ready(0, 1, 2)
    assert pods.passes(0, "startupProbe")
    assert pods.passes(0, "livenessProbe")
    with Client(f"{pods.network.address(2)}:2379") as client:
        client.put(b"kept", b"1")

    backup = back_up(pods, tmp_path)

    restored = Member(tmp_path / "restored")
    command = [TROUPECTL, "snapshot", "restore", str(backup), f"--data-dir={restored.data_dir}"]
    subprocess.run(command, check=True)
    with restored, Client(restored.endpoint) as client:
        assert client.get(b"kept") == b"1"
    grace = find("StatefulSet", "trouped")["template"]["spec"]["terminationGracePeriodSeconds"]
    assert [pods.containers.stop(ordinal, grace) for ordinal in range(SIZE)] == [0] * SIZE


def back_up(pods: Pods, folder: Path) -> Path:
    """Run the backup job in the last network namespace, and return the file it wrote."""
    template = find("CronJob", "trouped-backup")["jobTemplate"]["spec"]["template"]
    (job,) = template["spec"]["containers"]
    command = [expanded(text, {}) for text in job["command"] + job["args"]]
    mounted = folder / "backup"
    mounted.mkdir()
    pods.containers.run(SIZE, command, {"/backup": mounted})
    (backup,) = mounted.iterdir()
    assert re.fullmatch(r"trouped-[1-7]\.db", backup.name)
    return backup


@pytest.mark.slow
@pytest.mark.e2e
def test_a_pod_replaces_its_lost_volume_and_the_set_is_scaled(pods: Pods) -> None:
    for ordinal in range(SIZE):
        pods.start(ordinal)
    pods.become_ready(0, 1, 2)
    pods.containers.stop(1)
    shutil.rmtree(pods.folder / "data-1")

    pods.start(1)
    pods.start(SIZE)
    pods.become_ready(1, SIZE)
    left = pods.containers.run(0, ["troupectl", "leave", f"trouped-{SIZE}"])

    assert "has left" in left
    with Client(f"{pods.network.address(1)}:2379") as client:
        listed = client.call(pb.MemberListRequest(linearizable=True), pb.MemberListResponse)
    assert sorted(member.name for member in listed.members) == [f"trouped-{n}" for n in range(SIZE)]
