"""The chart's commands, variables and Secrets work as real members."""

from __future__ import annotations

import json
import shutil
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.backup.fake_s3 import fake_s3
from tests.support.backup.s3 import s3_environment
from tests.support.certificates import Authority
from tests.support.deploy.chart import NEEDS_HELM, ROOT, Object, jobs, only, render, run
from tests.support.deploy.pods import Pods, environment, simulated_pods
from tests.support.supervisor.toys import eventually
from trouped.pytest_trouped.member import Member

pytestmark = [pytest.mark.e2e, pytest.mark.slow, NEEDS_HELM]
PASSWORD = r"""-a:$b'"\n%s"""
AS_ROOT = (f"--user=root:{PASSWORD}", "--dial-timeout=30s", "--command-timeout=30s")


def tls_secret(folder: Path, name: str) -> dict[str, str]:
    files = {"ca.crt": "ca.crt", "tls.crt": f"{name}.crt", "tls.key": f"{name}.key"}
    return {key: (folder / file).read_text() for key, file in files.items()}


@pytest.fixture
def pods(tmp_path: Path) -> Iterator[Pods]:
    """Room for four pods, with the Secrets that the manual has an operator create."""
    with simulated_pods(tmp_path, 4) as simulated:
        simulated.secrets["root"] = {"password": PASSWORD}
        for name, hosts in {"peers": [], "clients": ["trouped-client.default.svc"]}.items():
            run(ROOT / "deploy/certificates.sh", tmp_path / name, "*.trouped.default.svc", *hosts)
            simulated.secrets[name] = tls_secret(tmp_path / name, "member")
        yield simulated


def deploy(pods: Pods, variant: str, *settings: str) -> list[Object]:
    """Apply a variant, and issue its new Certificates in place of cert-manager."""
    objects = render(variant, "preStopSeconds=1", *settings)
    pods.apply(objects)
    for spec in (one["spec"] for one in objects if one["kind"] == "Certificate"):
        authority = Authority(pods.folder / "issuer")
        authority.issue("tls", common_name=spec["commonName"], hosts=spec["dnsNames"])
        pods.secrets.setdefault(spec["secretName"], tls_secret(authority.folder, "tls"))
    return objects


def voters(pods: Pods) -> dict[str, int]:
    listed = json.loads(pods.exec(0, "etcdctl", "member", "list", "-w=json", *AS_ROOT))
    return {one["name"]: one["ID"] for one in listed["members"] if not one.get("isLearner")}


def start(pods: Pods, *ordinals: int) -> None:
    for ordinal in ordinals:
        pods.start(ordinal)
    pods.become_ready(*ordinals)


def keys(pods: Pods, ordinal: int) -> list[str]:
    return pods.exec(ordinal, "troupectl", "get", "", "--prefix", "--keys-only", *AS_ROOT).split()


@pytest.mark.parametrize("variant", ["users", "secrets", "cert-manager"])
def test_a_cluster_with_users_grows_heals_upgrades_and_shrinks(pods: Pods, variant: str) -> None:
    (job,) = jobs(deploy(pods, variant), "enable-auth")
    start(pods, 0, 1, 2)
    pods.exec(0, "troupectl", "put", "first", "1", *AS_ROOT)
    with pytest.raises(AssertionError, match=r"user name is empty|permission denied"):
        pods.exec(0, "troupectl", "get", "first")

    deploy(pods, variant, "replicas=4")
    start(pods, 3)
    before = voters(pods)
    assert len(before) == 4

    pods.stop(1)
    shutil.rmtree(pods.folder / "data-1")
    start(pods, 1)
    replaced = voters(pods)
    assert replaced["trouped-1"] != before["trouped-1"]

    deploy(pods, variant, "replicas=4,bootstrap=false,extraArgs={--metrics=extensive}")
    for ordinal in (3, 2, 1, 0):
        assert pods.stop(ordinal) == 0
        pods.exec((ordinal + 1) % 4, "troupectl", "put", str(ordinal), "1", *AS_ROOT)
        start(pods, ordinal)
    assert "already enabled" in pods.run_job(job)
    assert voters(pods) == replaced

    pods.exec(0, "troupectl", "leave", "trouped-3", *AS_ROOT)
    eventually(lambda: not pods.passes(3, "readinessProbe"), "the removed pod is not ready")
    assert sorted(voters(pods)) == ["trouped-0", "trouped-1", "trouped-2"]
    for ordinal in range(3):
        assert keys(pods, ordinal) == ["0", "1", "2", "3", "first"]
        assert pods.passes(ordinal, "startupProbe")
        assert pods.passes(ordinal, "livenessProbe")
    with urllib.request.urlopen(f"http://{pods.network.address(0)}:2381/metrics") as scrape:
        assert b"etcd_server_has_leader 1" in scrape.read()


def test_the_job_protects_a_cluster_that_has_users_and_explains_a_bad_password(pods: Pods) -> None:
    deploy(pods, "secrets", "replicas=1,auth.enabled=false,auth.existingSecret=")
    start(pods, 0)
    pods.exec(0, "etcdctl", "user", "add", "root:earlier")
    job = only(render("secrets", "replicas=1"), "Job")

    def run_with(password: str) -> str:
        pods.secrets["root"]["password"] = password
        return pods.run_job(job)

    with pytest.raises(AssertionError, match="without spaces or a newline\n"):
        run_with("two words")
    assert "Authentication Enabled" in run_with(f"{PASSWORD}\r\n")
    with pytest.raises(AssertionError, match="the current password\n"):
        run_with("other")

    assert keys(pods, 0) == []
    pods.exec(0, "troupectl", "doctor", "--data-dir=/var/lib/trouped/member.etcd")


@pytest.mark.parametrize(
    ("setting", "lost", "forcing"),
    [
        ("recovery.survivor=trouped-1", (0, 2), [1]),
        ("extraArgs={--force-new-cluster}", (), []),
    ],
)
def test_a_recovery_behind_cached_names_leaves_one_cluster(
    pods: Pods, setting: str, lost: tuple[int, ...], forcing: list[int]
) -> None:
    deploy(pods, "users")
    start(pods, 0, 1, 2)
    pods.exec(1, "troupectl", "put", "before", "1", *AS_ROOT)
    for ordinal in range(3):
        pods.stop(ordinal)
    for ordinal in lost:
        shutil.rmtree(pods.folder / f"data-{ordinal}")

    pods.cache_seconds = 30
    deploy(pods, "users", setting)
    start(pods, 0, 1, 2)
    pods.exec(0, "troupectl", "put", "later", "1", *AS_ROOT)

    logs = [pods.containers.log(ordinal) for ordinal in range(3)]
    assert [n for n, log in enumerate(logs) if "forcing a new cluster" in log] == forcing
    assert [keys(pods, ordinal) for ordinal in range(3)] == [["before", "later"]] * 3
    assert all(".svc:2380: no connection to" in log for log in logs)


def test_a_backup_is_restored_into_one_member_which_then_grows(pods: Pods) -> None:
    job = only(deploy(pods, "secrets", "replicas=1"), "Job")
    start(pods, 0)
    pods.run_job(job)
    pods.exec(0, "troupectl", "put", "archived", "1", *AS_ROOT)
    assert pods.stop(0) == 0
    shutil.rmtree(pods.folder / "data-0")

    deploy(pods, "restore", "bootstrap=false")
    start(pods, 0)
    pods.exec(0, "troupectl", "put", "later", "1", *AS_ROOT)
    pods.stop(0)
    start(pods, 0)
    deploy(pods, "restore", "replicas=3,backup.restoreFrom=")
    start(pods, 1, 2)
    pods.stop(0)
    start(pods, 0)

    assert len(voters(pods)) == 3
    assert keys(pods, 2) == ["archived", "later"]


def test_the_manuals_values_back_up_to_s3(tmp_path: Path) -> None:
    pytest.importorskip("boto3")
    with fake_s3() as s3:
        confined = s3_environment(s3.server_port)
        secret = {key: confined.pop(key) for key in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")}
        objects = render("manual", f"backup.s3.endpoint={confined['AWS_ENDPOINT_URL']}")
        (container,) = only(objects, "StatefulSet")["spec"]["template"]["spec"]["containers"]
        environ = environment(container, 0, {"trouped-s3": secret})
        assert environ["AWS_ENDPOINT_URL"] == confined["AWS_ENDPOINT_URL"]
        del environ["ETCD_INITIAL_ROOT_PASSWORD_FILE"]  # this member has no volumes
        flags = [flag for flag in container["args"] if flag.startswith("--backup-")]

        with Member(tmp_path, flags=flags, environ=confined | environ):
            eventually(lambda: bool(s3.objects), "the member uploads")
