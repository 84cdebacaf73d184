"""The chart's defaults and the plain manifest work under a real kubelet."""

import re
from itertools import pairwise
from pathlib import Path

import pytest
import yaml

from tests.compat.upgrade.releases import LATEST
from tests.support.deploy import pod_writer
from tests.support.deploy.chart import CHART, OPEN, ROOT, only, pod_spec, released_source, render
from tests.support.deploy.release import Release
from tests.support.figures import Figure
from tests.support.supervisor.toys import eventually
from trouped import __version__

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


def start_writer(release: Release) -> None:
    """Start a pod with the image and the security context of the chart's Job."""
    spec = pod_spec(only(render("default"), "Job"))
    spec |= {"serviceAccountName": "default", "restartPolicy": "Never"}
    spec["containers"][0]["command"] = ["python3", "-c", Path(pod_writer.__file__).read_text()]
    pod = {"metadata": {"name": "writer"}, "spec": spec | {"terminationGracePeriodSeconds": 1}}
    release.create([{"apiVersion": "v1", "kind": "Pod"} | pod])
    release.wait("condition=Ready", "pod/writer")


def acknowledged(release: Release) -> dict[str, float]:
    """Return the writer's keys, each with its time."""
    found = re.findall(r"^acknowledged (\S+) (\S+)\n", release.kubectl("logs", "writer"), re.M)
    return {key: float(time) for key, time in found}


def test_no_key_is_lost_in_an_upgrade_or_with_pods_or_a_claim(
    release: Release, tmp_path: Path
) -> None:
    written: dict[str, float] = {}

    def check(step: str) -> None:
        release.await_ready(0, 1, 2)
        earlier, count = len(written), len(acknowledged(release))
        eventually(lambda: len(acknowledged(release)) > count + 10, f"writes succeed after {step}")
        written.update(acknowledged(release))
        for ordinal in range(3):
            assert not written.keys() - release.keys(ordinal), step
        assert release.kubectl("get", "pods", "-o=jsonpath={..restartCount}") == "0 0 0 0"
        pause = max(b - a for a, b in pairwise([*written.values()][max(earlier - 1, 0) :]))
        print(f"after {step}: {len(written)} keys, longest pause {pause:.1f} s")  # noqa: T201

    old = released_source(LATEST, tmp_path) / CHART.relative_to(ROOT)
    release.helm("install", "trouped", old, OPEN)
    release.await_ready(0, 1, 2)
    start_writer(release)
    check("the installation")
    assert f'"trouped-version":"{LATEST}.' in release.log(0)
    founders = release.voters()

    release.helm("upgrade", "trouped", CHART, "--reset-values", OPEN)
    release.await_rollout()
    check("the upgrade")
    assert all(f'"trouped-version":"{__version__}"' in release.log(n) for n in range(3))

    release.delete_pods(1, 2)
    check("replacing two pods")
    assert release.voters() == founders

    release.delete_pods(1, claims=(1,))
    check("deleting a claim")
    voters = release.voters()
    assert voters.pop("trouped-1") != founders.pop("trouped-1")
    assert voters == founders


@pytest.mark.measurement
def test_growing_from_three_members_to_five_pauses_no_write(
    release: Release, figure: Figure
) -> None:
    release.helm("install", "trouped", CHART, OPEN)
    release.await_ready(0, 1, 2)
    start_writer(release)
    eventually(lambda: len(acknowledged(release)) > 10, "writes succeed")
    earlier = len(acknowledged(release))

    release.helm("upgrade", "trouped", CHART, OPEN, "--set=replicas=5")
    release.await_ready(3, 4)
    release.await_rollout()
    count = len(acknowledged(release))
    # These writes outlast whatever the DNS cache remembers of the time before.
    eventually(lambda: len(acknowledged(release)) > count + 300, "writes continue", 120)

    written = acknowledged(release)
    assert len(release.voters()) == 5
    assert not written.keys() - release.keys(4)
    pauses = [b - a for a, b in pairwise([*written.values()][earlier - 1 :])]
    figure("longest pause of writes while the chart grows, s", round(max(pauses), 2), 1)


def test_helm_template_can_be_applied_again_and_again(release: Release) -> None:
    def apply(*settings: str) -> str:
        release.apply(render("default", *settings, namespace=release.name))
        release.wait("condition=Complete", "jobs", "--all")
        return release.kubectl("get", "secret", "trouped-peer-generated", "-o=jsonpath={.data}")

    first = apply()
    release.await_ready(0, 1, 2)

    assert apply() == first
    assert apply("image.pullPolicy=Never,updateStrategy.type=OnDelete") == first
    assert len(release.kubectl("get", "jobs", "-o=name").split()) == 2


def test_the_plain_manifest_heals_scales_and_is_backed_up(release: Release) -> None:
    text = "\n---\n".join(path.read_text() for path in ROOT.glob("deploy/kubernetes/*.yaml"))
    text = text.replace("trouped:latest", f"trouped:{__version__}")
    objects = [one for one in yaml.safe_load_all(text) if one]
    only(objects, "StatefulSet")["spec"]["replicas"] = 1
    release.apply(objects)
    release.wait("create", "pod/trouped-0")
    release.wait("jsonpath={.status.phase}=Running", "pod/trouped-0")
    waits = "no confirmation from trouped-1, trouped-2"
    eventually(lambda: waits in release.log(0), "the first pod waits")
    release.kubectl("scale", "statefulset/trouped", "--replicas=3")
    release.await_ready(0, 1, 2)
    release.troupectl(2, "put", "kept", "1")

    job = only(objects, "CronJob")["spec"]["jobTemplate"]["spec"]
    release.run_job(job)
    (container,) = job["template"]["spec"]["containers"]
    container["resources"] = {}
    container["env"] = [{"name": "ETCDCTL_ENDPOINTS", "value": "127.0.0.1:2379"}]
    container["args"] = [
        "cd /backup && troupectl snapshot restore trouped-[1-7].db --data-dir=restored || exit; "
        "trouped --data-dir=restored --run-dir=/backup/run 2>log & "
        "until troupectl health; do sleep 1; done; troupectl get kept"
    ]
    assert "kept\n1\n" in release.run_job(job)

    release.delete_pods(1, claims=(1,))
    release.kubectl("scale", "statefulset/trouped", "--replicas=4")
    release.await_ready(1, 3)
    assert "has left" in release.troupectl(0, "leave", "trouped-3")
    assert sorted(release.voters()) == ["trouped-0", "trouped-1", "trouped-2"]
    assert release.keys(1) == ["kept"]
