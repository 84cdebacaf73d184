"""What the Helm chart renders, and which values it refuses."""

import re
import shutil
from json import dumps
from pathlib import Path

import pytest
import yaml

from tests.support.backup.fake_s3 import fake_s3
from tests.support.backup.s3 import s3_environment
from tests.support.deploy.chart import (
    CHART,
    NEEDS_HELM,
    OPEN,
    ROOT,
    VARIANTS,
    Object,
    ToolError,
    only,
    pod_spec,
    render,
    run,
)
from tests.support.supervisor.toys import eventually
from trouped.pytest_trouped.member import Member

pytestmark = [pytest.mark.e2e, NEEDS_HELM]
RECIPIENT = "age19psjl2fr633xzjkun9veaw7jxhultfdfwvpuy4sn9sj6mtf9vavqtlcgsy"
MISTAKES = {
    "replicaCount=3": "replicaCount",
    "replicas=-1": "replicas",
    "readReplicas=-1": "readReplicas",
    f"readReplicas=1,fullnameOverride={'a' * 45}": "at most 44 characters",
    "readReplica.replicas=1": "replicas",
    "readReplica.storage.size=8GB": "storage.size",
    "readReplica.resources.limits.memory=128Mi": "readReplica.resources.limits.memory is 128Mi",
    "backup.verifySchedule=@daily": "needs backup.url",
    "podLabels.trouped/read-replica=a": "selects the read replicas",
    "recovery.survivor=trouped-3": "must name one pod",
    "recovery.survivor=m1": "must name one pod",
    "updateStrategy.rollingUpdate.maxUnavailable=2": "maxUnavailable",
    "tls.client.enable=true": "enable",
    "storage.size=8GB": "storage.size",
    "resources.limits.memory=512m": "limits.memory",
    "resources.limits.memory=128Mi": "at least 384Mi",
    "image.repository=trouped:1": "move that to image.tag",
    r"podLabels.app\.kubernetes\.io/name=a": "selects the members",
    "tls.client.enabled=true": "needs tls.client.existingSecret",
    "tls.client.existingSecret=a": "set tls.client.enabled=true",
    "tls.client.requireCertificate=true": "set tls.client.enabled=true",
    "tls.client.extraDnsNames={a}": "needs tls.client.issuerRef.name",
    "tls.peer.existingSecret=a,tls.peer.issuerRef.name=b": "choose one",
    "auth.enabled=true": "needs auth.existingSecret",
    "auth.existingSecret=a": "set auth.enabled=true",
    "auth.enabled=true,auth.existingSecret=a": "needs tls.peer.enabled",
    "allowEveryone=no": "allowEveryone",
    "backup.retention=7d": "backup.retention",
    "backup.url=s3://key:secret@bucket": "must not contain credentials",
    "backup.url=file:///var/backups": "must be s3://BUCKET/PREFIX or file:///backup/",
    "backup.url=file:///backup/a": "needs backup.existingClaim",
    "backup.s3.existingSecret=a": "set backup.url",
    "backup.restoreFrom=s3://a": "needs replicas=1",
    "backup.restoreFrom=s3://a,backup.url=s3://a/,replicas=1": "must differ",
    f"backup.recipients[0]={RECIPIENT}": "needs backup.url",
    "backup.url=s3://a,backup.recipients[0]=": "must be one public key",
    "backup.url=s3://a,backup.restoreFrom=s3://b,replicas=1,"
    "backup.restoreIdentity.existingSecret=a": "would be plaintext",
    "alerts.enabled=true": "needs serviceMonitor.enabled",
    "extraEnv[0].name=ETCD_DATA_DIR": "conflicts with the flag --data-dir",
}
"""Settings on top of the plain manifest's, each with a pattern of its message."""


def test_the_plain_manifest_is_current() -> None:
    """If not: `make manifest`."""
    committed = (ROOT / "deploy" / "kubernetes" / "trouped.yaml").read_text()

    assert committed == run(CHART.parent / "plain-manifest.sh")


def test_the_plain_manifest_admits_only_its_namespace() -> None:
    rules = only(render("plain"), "NetworkPolicy")["spec"]["ingress"]

    assert {key for rule in rules for source in rule["from"] for key in source} == {"podSelector"}


@pytest.mark.parametrize(
    "setting",
    ["replicas=3", "plainManifest=true", "tls.client.enabled=true,tls.client.existingSecret=a"],
)
def test_the_values_must_choose_one_of_three_kinds_of_access(setting: str) -> None:
    command = ("helm", "template", CHART, f"--set={setting}")
    with pytest.raises(ToolError, match="Choose who may use the store") as caught:
        run(*command)

    choices = re.findall(r"--set (\S+)", str(caught.value).replace("SECRET", "secret"))
    rendered = [run(*command, f"--set={choice}") for choice in choices]
    assert ["ROOT_PASSWORD_FILE" in text for text in rendered] == [True, False, False]
    assert ["--client-cert-auth" in text for text in rendered] == [False, True, False]


def test_client_certificates_need_peer_tls_unless_everyone_is_allowed() -> None:
    settings = (
        "auth.enabled=false,auth.existingSecret=",
        "tls.peer.enabled=false,tls.peer.existingSecret=",
    )
    with pytest.raises(ToolError, match=r"requireCertificate needs tls\.peer\.enabled"):
        render("secrets", *settings)

    assert "--client-cert-auth" in str(render("secrets", *settings, "allowEveryone=true"))


def test_the_chart_passes_helms_linter() -> None:
    run("helm", "lint", "--strict", CHART, OPEN)


@pytest.mark.slow
@pytest.mark.parametrize("setting", MISTAKES)
def test_a_wrong_value_is_named(setting: str) -> None:
    with pytest.raises(ToolError, match=MISTAKES[setting]):
        render("plain", setting)


@pytest.mark.parametrize("release", ["1st", "a.b", "a" * 45])
def test_a_release_name_that_pods_cannot_have_is_refused(release: str) -> None:
    with pytest.raises(ToolError, match="choose another release name"):
        render("plain", release=release)


def test_only_a_kubernetes_that_is_too_old_is_refused() -> None:
    run("helm", "template", CHART, OPEN, "--kube-version=1.23.1-eks")
    with pytest.raises(ToolError, match="requires kubeVersion"):
        run("helm", "template", CHART, OPEN, "--kube-version=1.22.17")


def test_scaling_changes_neither_pods_nor_certificates() -> None:
    three, five = render("cert-manager"), render("cert-manager", "replicas=5")
    only(three, "StatefulSet")["spec"]["replicas"] = 5

    assert three == five


@pytest.mark.parametrize("variant", ["cert-manager", "tuned"])
def test_the_number_of_read_replicas_changes_no_byte_of_other_objects(variant: str) -> None:
    def documents(count: int) -> list[str]:
        flags = ("-f-", "--skip-tests", f"--set=readReplicas={count}")
        text = run("helm", "template", "trouped", CHART, *flags, stdin=VARIANTS[variant])
        return [one.strip() for one in text.split("---\n")]

    none, one, three = documents(0), documents(1), documents(3)

    assert [text for text in one if "templates/read-replicas.yaml" not in text] == none
    assert [re.sub(r"(\n  replicas:|\) <) 1\n", r"\1 3\n", text) for text in one] == three


def named(objects: list[Object], kind: str, name: str) -> Object:
    return only([one for one in objects if one["metadata"]["name"] == name], kind)


def test_the_read_replicas_own_values_change_only_their_stateful_set() -> None:
    own = {
        "resources": {"limits": {"memory": "4Gi"}},
        "storage": {"size": "30Gi"},
        "nodeSelector": {"pool": "readers"},
        "tolerations": [],
        "affinity": {},
        "topologySpreadConstraints": [],
        "priorityClassName": "",
    }
    flags = ("-f-", "--skip-tests", "--set=readReplicas=1", f"--set-json=readReplica={dumps(own)}")
    text = run("helm", "template", "trouped", CHART, *flags, stdin=VARIANTS["tuned"])
    before, after = render("tuned", "readReplicas=1"), filter(None, yaml.safe_load_all(text))

    (changed,) = (one for one in after if one not in before)
    pod, (claim,) = pod_spec(changed), changed["spec"]["volumeClaimTemplates"]
    assert changed["metadata"]["name"] == "trouped-store-replica"
    assert pod["containers"][0]["resources"] == {
        "requests": {"cpu": 0.5, "memory": "512Mi"},
        "limits": {"memory": "4Gi"},
    }
    assert claim["spec"]["resources"]["requests"]["storage"] == "30Gi"
    assert claim["spec"]["storageClassName"] == "fast"
    assert pod["nodeSelector"] == own["nodeSelector"]
    assert not pod.keys() & {"tolerations", "priorityClassName"}
    assert "required" not in str(pod["affinity"])
    assert pod["topologySpreadConstraints"][0]["topologyKey"] == "kubernetes.io/hostname"


def test_each_service_has_its_own_annotations() -> None:
    services = [one for one in render("tuned", "readReplicas=1") if one["kind"] == "Service"]

    assert {one["metadata"]["name"]: one["metadata"]["annotations"]["for"] for one in services} == {
        "trouped-store": "peers",
        "trouped-store-client": "client",
        "trouped-store-replica": "replica",
    }


def test_a_given_spread_constraint_counts_the_voters() -> None:
    objects = render("tuned")
    (spread,) = pod_spec(only(objects, "StatefulSet"))["topologySpreadConstraints"]

    assert spread["topologyKey"] == "topology.kubernetes.io/zone"
    assert spread["labelSelector"] == only(objects, "PodDisruptionBudget")["spec"]["selector"]


@pytest.mark.skipif(not shutil.which("promtool"), reason="needs promtool (apt install prometheus)")
def test_the_read_replicas_alert_fires_for_one_that_is_cut_off_or_gone(tmp_path: Path) -> None:
    rules = named(render("manual", "readReplicas=2"), "PrometheusRule", "trouped-replica")["spec"]
    scope = 'job="trouped-replica", namespace="default"'
    series = [
        {"series": f'etcd_server_has_leader{{{scope}, pod="{pod}"}}', "values": values}
        for pod, values in (("a", "1x9 0x9 stale"), ("b", "1x19 stale"))
    ]
    labels = f'{{alertname="TroupedReadReplicasMissing", severity="warning", {scope}}}'
    firing = 'sum without (alertstate) (ALERTS{alertstate="firing"})'
    checks = [
        {"expr": firing, "eval_time": time, "exp_samples": [{"labels": labels, "value": 1}] * count}
        for time, count in (("14m", 0), ("16m", 1), ("40m", 1))
    ]
    test = {"interval": "1m", "input_series": series, "promql_expr_test": checks}
    (tmp_path / "rules.yaml").write_text(dumps(rules))
    (tmp_path / "test.yaml").write_text(dumps({"rule_files": ["rules.yaml"], "tests": [test]}))

    assert "SUCCESS" in run("promtool", "test", "rules", tmp_path / "test.yaml")


def selected_roles(selector: Object, pods: dict[str, Object]) -> set[str]:
    """Return the roles of the pod templates that a label selector matches."""
    absent = selector.get("matchExpressions", [])
    assert all(one["operator"] == "DoesNotExist" for one in absent)
    return {
        role
        for role, pod in pods.items()
        if selector["matchLabels"].items() <= pod["metadata"]["labels"].items()
        and not any(one["key"] in pod["metadata"]["labels"] for one in absent)
    }


def test_read_replicas_share_only_the_voters_domain_and_network_policy() -> None:
    objects = render("secrets", "readReplicas=2,serviceMonitor.enabled=true")
    specs = {(one["kind"], one["metadata"]["name"]): one.get("spec") for one in objects}
    names = {"voter": "trouped", "replica": "trouped-replica"}
    pods = {role: specs["StatefulSet", name]["template"] for role, name in names.items()}
    containers = {role: pod["spec"]["containers"][0] for role, pod in pods.items()}
    ports = {role: {port["name"] for port in one["ports"]} for role, one in containers.items()}

    def endpoints(service: str) -> set[str]:
        spec = specs["Service", service]
        target = {port["targetPort"] for port in spec["ports"] if "targetPort" in port}
        roles = selected_roles({"matchLabels": spec["selector"]}, pods)
        return {role for role in roles if target <= ports[role]}

    assert endpoints("trouped") == {"voter", "replica"}
    assert (endpoints("trouped-client"), endpoints("trouped-replica")) == ({"voter"}, {"replica"})
    policy = specs["NetworkPolicy", "trouped"]
    admitted = {port["port"] for rule in policy["ingress"] for port in rule["ports"]}
    assert selected_roles(policy["podSelector"], pods) == {"voter", "replica"}
    assert admitted == ports["voter"] | ports["replica"]
    for role, name in names.items():
        (spread,) = pods[role]["spec"]["topologySpreadConstraints"]
        assert selected_roles(spread["labelSelector"], pods) == {role}
        anti_affinity = pods[role]["spec"]["affinity"]["podAntiAffinity"]
        (zones,) = anti_affinity["preferredDuringSchedulingIgnoredDuringExecution"]
        assert selected_roles(zones["podAffinityTerm"]["labelSelector"], pods) == {role}
        assert ("'secretName': 'root'" in str(pods[role])) == (role == "voter")
        assert "ROOT_PASSWORD_FILE" in str(containers[role]), "it must wait for authentication"
        assert selected_roles(specs["PodDisruptionBudget", name]["selector"], pods) == {role}
        assert specs["StatefulSet", name]["serviceName"] == "trouped"
        assert ("--read-replica" in containers[role]["args"]) == (role == "replica")
        assert ("/backup" in str(pods[role])) == (role == "voter")
    (endpoint,) = specs["ServiceMonitor", "trouped"]["endpoints"]
    assert endpoint["relabelings"][-1]["replacement"] == "trouped-replica"


def test_a_rolling_update_outwaits_dns_caches_unless_the_values_differ() -> None:
    default = only(render("plain"), "StatefulSet")["spec"]
    tuned = only(render("tuned", "minReadySeconds=0"), "StatefulSet")["spec"]

    assert (default["minReadySeconds"], tuned["minReadySeconds"]) == (30, 0)
    assert tuned["updateStrategy"] == {"type": "RollingUpdate", "rollingUpdate": {"partition": 2}}


def test_a_copy_of_the_directory_renders_the_same_each_time(tmp_path: Path) -> None:
    copy = shutil.copytree(CHART, tmp_path / "copy", symlinks=True)
    command = ("helm", "template", OPEN, "--set=alerts.enabled=true,serviceMonitor.enabled=true")

    assert run(*command, copy) == run(*command, CHART)
    alerts = ROOT / "deploy" / "prometheus" / "alerts.yaml"
    assert (copy / "files" / "alerts.yaml").read_text() == alerts.read_text(), "make manifest"


def test_a_parent_chart_can_use_it_several_times(tmp_path: Path) -> None:
    values = {"a": {}, "b": {"nameOverride": "locks"}, "c": {"fullnameOverride": "etcd"}}
    values = {alias: own | {"allowEveryone": True} for alias, own in values.items()}
    uses = [{"name": "trouped", "version": "*", "alias": alias} for alias in values]
    parent = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": uses}
    shutil.copytree(CHART, tmp_path / "charts" / "trouped", symlinks=True)
    (tmp_path / "Chart.yaml").write_text(yaml.safe_dump(parent))
    (tmp_path / "values.yaml").write_text(yaml.safe_dump(values | {"global": {"team": "a"}}))

    objects = filter(None, yaml.safe_load_all(run("helm", "template", "shop", tmp_path)))

    names = [(one["kind"], one["metadata"]["name"]) for one in objects]
    assert len(set(names)) == len(names)
    sets = {name for kind, name in names if kind == "StatefulSet"}
    assert sets == {"shop-trouped", "shop-locks", "etcd"}


@pytest.mark.parametrize(("given", "used"), [(65532, None), (1000, 1000)])
def test_openshift_assigns_the_ids_unless_the_values_do(given: int, used: int | None) -> None:
    flags = (OPEN, "-a=security.openshift.io/v1", f"--set=podSecurityContext.runAsUser={given}")
    objects = list(filter(None, yaml.safe_load_all(run("helm", "template", CHART, *flags))))

    for kind in ("StatefulSet", "Job"):
        context = pod_spec(only(objects, kind))["securityContext"]
        assert context["runAsNonRoot"]
        assert context.get("runAsUser") == used
        assert ("fsGroup" in context) == ("runAsGroup" in context) == bool(used)


@pytest.mark.parametrize("setting", ["replicas=0", "recovery.survivor=trouped-0"])
def test_no_hook_waits_for_a_cluster_that_is_down(setting: str) -> None:
    assert "Job" not in [one["kind"] for one in render("secrets", setting)]


@pytest.mark.slow
def test_the_manuals_values_back_up_to_s3(tmp_path: Path) -> None:
    pytest.importorskip("boto3")
    with fake_s3() as s3:
        confined = s3_environment(s3.server_port)
        objects = render("manual", f"backup.s3.endpoint={confined['AWS_ENDPOINT_URL']}")
        (container,) = pod_spec(only(objects, "StatefulSet"))["containers"]
        environ = {one["name"]: one["value"] for one in container["env"] if "AWS_" in one["name"]}
        assert environ["AWS_ENDPOINT_URL"] == confined["AWS_ENDPOINT_URL"]
        assert container["envFrom"] == [{"secretRef": {"name": "trouped-s3"}}]
        flags = [flag for flag in container["args"] if flag.startswith("--backup-")]

        with Member(tmp_path, flags=flags, environ=confined | environ):
            eventually(lambda: bool(s3.objects), "the member uploads")


def test_the_alert_for_missing_targets_knows_the_job_and_the_size() -> None:
    objects = render("tuned", "fullnameOverride=etcd")
    (endpoint,) = only(objects, "ServiceMonitor")["spec"]["endpoints"]
    groups = only(objects, "PrometheusRule")["spec"]["groups"]
    rules = {rule["alert"]: rule["expr"] for group in groups for rule in group["rules"]}

    assert endpoint["relabelings"][0]["replacement"] == "etcd-trouped"
    assert re.search(r'job="etcd-trouped".* < 5$', rules["TroupedTargetsMissing"])


def test_alerts_are_the_shared_ones_restricted_to_the_release() -> None:
    shared = yaml.safe_load((ROOT / "deploy" / "prometheus" / "alerts.yaml").read_text())
    rendered = only(render("manual", release="db", namespace="shop"), "PrometheusRule")

    assert rendered["metadata"]["labels"]["release"] == "prometheus"
    for theirs, ours in zip(shared["groups"], rendered["spec"]["groups"], strict=True):
        for original, rule in zip(theirs["rules"], ours["rules"], strict=True):
            assert rule | {"expr": original["expr"]} == original
            rest = re.sub(r'\w+\{job="db-trouped", namespace="shop"[^}]*\}', "", rule["expr"])
            assert not re.search(r"\b(up\b|etcd_|trouped_|process_|grpc_server_)", rest)


@pytest.mark.skipif(not shutil.which("promtool"), reason="needs promtool (apt install prometheus)")
def test_prometheus_accepts_the_restricted_alerts(tmp_path: Path) -> None:
    rules = only(render("manual"), "PrometheusRule")["spec"]
    (tmp_path / "rules.yaml").write_text(yaml.safe_dump(rules))

    run("promtool", "check", "rules", tmp_path / "rules.yaml")


def test_a_pod_starts_without_the_secret_of_roots_password() -> None:
    volumes = pod_spec(only(render("users"), "StatefulSet"))["volumes"]

    assert [one["secret"]["optional"] for one in volumes if one["name"] == "initial-root"] == [True]


def test_members_get_the_recipients_and_only_the_restore_gets_the_identity() -> None:
    settings = (f"backup.recipients[0]={RECIPIENT}", "backup.restoreIdentity.existingSecret=key")
    pod = pod_spec(only(render("restore", *settings), "StatefulSet"))
    (restore,), (member,) = pod["initContainers"], pod["containers"]

    (volume,) = (one for one in pod["volumes"] if one.get("secret", {}).get("secretName") == "key")
    (mount,) = (one for one in restore["volumeMounts"] if one["name"] == volume["name"])
    (item,) = volume["secret"]["items"]
    assert f"--identity={mount['mountPath']}/{item['path']}" in restore["args"]
    assert item["path"] == "secret/key/identity"
    assert f"--backup-recipient={RECIPIENT}" in member["args"]
    assert volume["name"] not in str(member)
    assert volume["name"] not in str(render("restore", *settings, "backup.restoreFrom="))


def test_a_private_key_as_recipient_is_refused_and_not_repeated() -> None:
    with pytest.raises(ToolError, match="never give the private key") as caught:
        render("secrets", "backup.recipients[0]=AGE-SECRET-KEY-1QQQ")

    assert "1QQQ" not in str(caught.value)


def test_extra_args_replace_the_charts_flags_but_add_recipients() -> None:
    extra = ["--audit-log=stdout", "--enable-log-rotation=false", "--backup-recipient=other"]
    values = f"backup.url=s3://a,backup.recipients[0]={RECIPIENT},extraArgs={{{','.join(extra)}}}"

    args = pod_spec(only(render("plain", values), "StatefulSet"))["containers"][0]["args"]

    chosen = [arg for arg in args if arg.startswith(("--audit", "--enable-log", "--backup-recip"))]
    assert chosen == [f"--backup-recipient={RECIPIENT}", *extra]
