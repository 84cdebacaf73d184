"""A real kube-apiserver validates each variant of the chart, and Helm upgrades releases on it.

No controller or kubelet runs. TROUPED_TEST_CRDS may name a directory with the upstream CRDs of
CUSTOM_KINDS. Without it, these kinds get CRDs with no schema, which check only their metadata.
"""

import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from benchmarks.servers.children import tied_to_parent
from tests.compat.upgrade.releases import LATEST
from tests.support.certificates import Authority
from tests.support.deploy.chart import (
    CHART,
    MANUAL,
    NEEDS_HELM,
    OPEN,
    ROOT,
    VARIANTS,
    Object,
    ToolError,
    only,
    released_source,
    render,
    run,
)
from tests.support.deploy.kubernetes import KubernetesNamespace
from tests.support.supervisor.toys import eventually
from trouped.pytest_trouped.member import Member
from trouped.supervisor.local.ports import free_port

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.slow,
    NEEDS_HELM,
    pytest.mark.skipif(
        not (shutil.which("kube-apiserver") and shutil.which("kubectl")),
        reason="needs kube-apiserver and kubectl (conda-forge: kubernetes-server and -client)",
    ),
]
CUSTOM_KINDS = {
    "Certificate": "cert-manager.io",
    "ServiceMonitor": "monitoring.coreos.com",
    "PrometheusRule": "monitoring.coreos.com",
}


class Namespace(KubernetesNamespace):
    """A namespace in which no pod runs."""

    def helm(self, *arguments: str | Path, stdin: str = "") -> str:
        """Hooks are left out, because nothing would run their Job."""
        return run("helm", "-n", self.name, *arguments, "--no-hooks", stdin=stdin, home=self.home)

    def upgrade(self, variant: str, *flags: str) -> str:
        return self.helm(
            "upgrade", "--install", "trouped", CHART, "-f-", *flags, stdin=VARIANTS[variant]
        )

    def report_ready(self, *ordinals: int) -> None:
        """Make exactly these members' pods exist and be ready."""
        owner = only(render("default"), "StatefulSet")
        patch = json.dumps({"status": {"conditions": [{"type": "Ready", "status": "True"}]}})
        self.kubectl("delete", "pods", "--all")
        self.create([pod_of(owner, ordinal) for ordinal in ordinals])
        names = [f"trouped-{ordinal}" for ordinal in ordinals]
        self.kubectl("patch", "pod", *names, "--subresource=status", "-p", patch)

    def stateful_set(self) -> Object:
        return json.loads(self.kubectl("get", "statefulset", "trouped", "-o=json"))


def crd_without_schema(kind: str, group: str) -> Object:
    plural = f"{kind.lower()}s"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{plural}.{group}"},
        "spec": {
            "group": group,
            "scope": "Namespaced",
            "names": {"kind": kind, "plural": plural},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
        },
    }


def configure(admin: Namespace) -> list[str]:
    """Write a kubeconfig, and return the command of the API server that it leads to."""
    pair, ca = Authority(admin.home).issue("apiserver"), admin.home / "ca.crt"
    port = free_port()
    server = (f"--server=https://127.0.0.1:{port}", f"--certificate-authority={ca}")
    token = os.urandom(16).hex()
    (admin.home / "tokens").write_text(f"{token},admin,1,system:masters\n")
    admin.kubectl("config", "set-cluster", "test", *server)
    admin.kubectl("config", "set-credentials", "test", f"--token={token}")
    admin.kubectl("config", "set-context", "test", "--cluster=test", "--user=test")
    admin.kubectl("config", "use-context", "test")
    return [
        "kube-apiserver",
        "--bind-address=127.0.0.1",
        "--advertise-address=127.0.0.1",
        "--endpoint-reconciler-type=none",
        f"--secure-port={port}",
        f"--tls-cert-file={pair.cert}",
        f"--tls-private-key-file={pair.key}",
        f"--token-auth-file={admin.home}/tokens",
        "--authorization-mode=RBAC",
        "--service-cluster-ip-range=10.96.0.0/16",
        "--service-account-issuer=test",
        f"--service-account-key-file={pair.key}",
        f"--service-account-signing-key-file={pair.key}",
        "--disable-admission-plugins=ServiceAccount",
    ]


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """A home directory with the kubeconfig of a running API server."""
    folder = tmp_path_factory.mktemp("apiserver")
    admin = Namespace(folder, "default")

    def is_ready() -> bool:
        assert server.poll() is None, (folder / "log").read_text()
        try:
            return admin.kubectl("get", "--raw=/readyz") == "ok"
        except ToolError:
            return False

    with Member(folder / "store") as store, (folder / "log").open("wb") as log:
        command = [*configure(admin), f"--etcd-servers=http://{store.endpoint}"]
        server = subprocess.Popen(tied_to_parent(command), stdout=log, stderr=log)
        try:
            eventually(is_ready, "the API server is ready", 120)
            if upstream := os.environ.get("TROUPED_TEST_CRDS"):
                admin.kubectl("create", "-f", upstream)
            else:
                admin.create([crd_without_schema(*each) for each in CUSTOM_KINDS.items()])
            admin.kubectl("wait", "crd", "--all", "--for=condition=Established")
            yield folder
        finally:
            server.kill()
            server.wait()


@pytest.fixture
def namespace(home: Path) -> Namespace:
    """A new namespace that enforces the strictest Pod Security Standard, with Secrets."""
    made = Namespace.restricted(home)
    data = dict.fromkeys(("password", "ca.crt", "tls.crt", "tls.key"), "unused")
    secret = {"apiVersion": "v1", "kind": "Secret", "stringData": data}
    names = set(re.findall(r"existingSecret: ([\w-]+)", "\n".join(VARIANTS.values())))
    made.create([secret | {"metadata": {"name": name}} for name in names])
    return made


def pod_of(owner: Object, ordinal: int = 0) -> Object:
    """Return the pod that a controller would create, which is checked more than its template."""
    template = owner["spec"]["template"]
    claims = [
        {"name": claim["metadata"]["name"], "persistentVolumeClaim": {"claimName": "claim"}}
        for claim in owner["spec"].get("volumeClaimTemplates", ())
    ]
    metadata = template.get("metadata", {}) | {"name": f"{owner['metadata']['name']}-{ordinal}"}
    spec = template["spec"] | {"volumes": template["spec"].get("volumes", []) + claims}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}


@pytest.mark.parametrize("variant", VARIANTS)
def test_a_variant_and_its_pods_are_valid_and_install(namespace: Namespace, variant: str) -> None:
    objects = render(variant, release="a" * 44, namespace=namespace.name)
    objects += render(variant, "readReplicas=1", release="b" * 36, namespace=namespace.name)
    pods = [pod_of(one) for one in objects if one["kind"] in ("StatefulSet", "Job")]

    namespace.create(objects + pods, "--dry-run=server")
    namespace.upgrade(variant)


def test_a_missing_secret_is_named_unless_the_members_already_use_it(namespace: Namespace) -> None:
    for value in ("auth", "tls.peer", "tls.client"):
        with pytest.raises(ToolError, match=f'{value}.existingSecret names the Secret "typo"'):
            namespace.upgrade("secrets", f"--set={value}.existingSecret=typo")
    with pytest.raises(ToolError, match='"typo", which is not in the namespace'):
        namespace.upgrade("restore", "--set=backup.url=,backup.restoreIdentity.existingSecret=typo")
    with pytest.raises(ToolError, match='"root", which lacks the key other'):
        namespace.upgrade("users", "--set=auth.passwordKey=other")

    namespace.upgrade("manual", "--set=tls.peer.existingSecret=peers")
    namespace.kubectl("delete", "secret", "trouped-root", "trouped-s3")
    namespace.upgrade("manual", "--set=tls.peer.existingSecret=peers,recovery.survivor=trouped-0")
    with pytest.raises(ToolError, match=r'backup\.s3\.existingSecret names the Secret "typo"'):
        namespace.upgrade("manual", "--set=backup.s3.existingSecret=typo")


def test_nothing_replaces_the_generated_certificate(namespace: Namespace) -> None:
    read = ("get", "secret", "trouped-peer-generated", "-o=jsonpath={.data}")
    namespace.upgrade("default")
    first = namespace.kubectl(*read)

    namespace.upgrade("users", "--set=replicas=5,image.tag=next,bootstrap=false")
    namespace.upgrade("cert-manager", "--set=replicas=5")
    namespace.helm("rollback", "trouped")
    namespace.upgrade("default")

    assert "tls.key" in first
    assert namespace.kubectl(*read) == first


def test_an_open_release_upgrades_only_while_its_values_say_so(
    namespace: Namespace, tmp_path: Path
) -> None:
    old = released_source(LATEST, tmp_path) / CHART.relative_to(ROOT)
    upgrade = ("upgrade", "trouped", CHART)
    namespace.helm("install", "trouped", old, OPEN)

    with pytest.raises(ToolError, match="allowEveryone=true"):
        namespace.helm(*upgrade, "--reset-values")

    assert "every pod can read" in namespace.helm(*upgrade, "--reuse-values")
    namespace.helm("rollback", "trouped")


@pytest.mark.parametrize(
    ("variant", "needed"), [("default", 384), ("secrets", 448), ("manual", 512)]
)
def test_the_notes_warn_of_too_little_memory(
    namespace: Namespace, variant: str, needed: int
) -> None:
    limit = "--set=resources.requests.memory=256Mi,resources.limits.memory="

    assert f"limits.memory to {needed}Mi" in namespace.upgrade(variant, f"{limit}256Mi")
    assert "limits.memory" not in namespace.upgrade(variant, f"{limit}{needed}Mi")


def test_an_upgrade_cannot_change_the_name(namespace: Namespace) -> None:
    namespace.upgrade("default")

    with pytest.raises(ToolError, match="set fullnameOverride=trouped"):
        namespace.upgrade("default", "--set=nameOverride=store")


@pytest.mark.parametrize(("size", "safe", "unsafe"), [(3, "01", "12"), (5, "1234", "134")])
def test_no_upgrade_costs_the_quorum_but_a_pod_can_be_repaired(
    namespace: Namespace, size: int, safe: str, unsafe: str
) -> None:
    def upgrade(setting: str) -> str:
        namespace.upgrade("default", f"--set=replicas={size},{setting}")
        return namespace.stateful_set()["spec"]["updateStrategy"]["type"]

    upgrade("image.tag=first")
    namespace.report_ready(*map(int, unsafe))
    with pytest.raises(ToolError, match="trouped-0 is not ready"):
        upgrade("image.tag=next")
    assert upgrade("image.tag=next,updateStrategy.type=OnDelete") == "OnDelete"
    assert upgrade("recovery.survivor=trouped-1") == "OnDelete"
    namespace.report_ready(*map(int, safe))
    assert upgrade("image.tag=next") == "RollingUpdate"


def test_zero_replicas_stop_a_running_cluster_and_change_no_pod(namespace: Namespace) -> None:
    namespace.upgrade("default")
    namespace.report_ready(0, 1, 2)
    before = namespace.stateful_set()["spec"]

    namespace.upgrade("default", "--set=replicas=0")

    assert namespace.stateful_set()["spec"] == before | {"replicas": 0}


@pytest.mark.parametrize("setting", ["tls.peer.enabled=false", "clusterToken=other"])
def test_an_upgrade_cannot_change_what_members_store(namespace: Namespace, setting: str) -> None:
    namespace.upgrade("default")

    with pytest.raises(ToolError, match=f"{setting.partition('=')[0]} cannot change"):
        namespace.upgrade("default", "--set", setting)


def test_a_scale_down_is_refused_while_the_pod_is_ready(namespace: Namespace) -> None:
    def report_ready(status: str) -> None:
        patch = json.dumps({"status": {"conditions": [{"type": "Ready", "status": status}]}})
        namespace.kubectl("patch", "pod", "trouped-3", "--subresource=status", "-p", patch)

    namespace.upgrade("default", "--set=replicas=5")
    namespace.create([pod_of(only(render("default"), "StatefulSet"), 3)])

    report_ready("True")
    with pytest.raises(ToolError, match="troupectl leave trouped-3"):
        namespace.upgrade("default", "--set=replicas=3")
    report_ready("False")
    namespace.upgrade("default", "--set=replicas=3")


def test_the_manuals_commands_install_the_chart(home: Path, tmp_path: Path) -> None:
    (commands,) = re.findall(r"^```sh\n([^`]*^helm install [^\n]*)", MANUAL, re.M)
    (tmp_path / "deploy").symlink_to(ROOT / "deploy")
    (tmp_path / "my-values.yaml").write_text(VARIANTS["manual"])
    for name in ("password", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        (tmp_path / name).write_text("secret")

    run("sh", "-ec", f'cd "$0"\n{commands} --no-hooks', tmp_path, home=home)

    secret = Namespace(home, "default").kubectl("get", "secret", "trouped-tls", "-o=json")
    assert set(json.loads(secret)["data"]) == {"ca.crt", "tls.crt", "tls.key"}
