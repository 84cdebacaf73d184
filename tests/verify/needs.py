"""Names what the suites need and this machine lacks, before time is spent without it."""

import os
import shutil
from collections.abc import Iterator
from importlib.util import find_spec
from typing import Final

from tests.support.deploy.kubernetes import why_no_kubernetes
from tests.support.image.engine import why_no_engine

PROGRAMS: Final = {
    "age": "apt install age",
    "caddy": "apt install caddy",
    "cc": "apt install gcc",
    "chromium": "apt install chromium",
    "go": "install Go",
    "haproxy": "apt install haproxy",
    "helm": "install kubernetes-helm from conda-forge",
    "ip": "apt install iproute2",
    "iptables": "apt install iptables",
    "jq": "apt install jq",
    **dict.fromkeys(
        ("kube-apiserver", "kube-controller-manager", "kubeadm"),
        "install kubernetes-server=1.34 from conda-forge",
    ),
    "kubectl": "install kubernetes-client=1.34 from conda-forge",
    "nginx": "apt install nginx",
    "pg_config": "apt install postgresql",
    "pk12util": "apt install libnss3-tools",
    "promtool": "apt install prometheus",
    "spin": "apt install spin",
    "strace": "apt install strace",
    "weed": "install seaweedfs from conda-forge",
    "zstd": "apt install zstd",
}


def missing() -> Iterator[str]:
    """Yield each missing prerequisite, with its remedy."""
    for program, remedy in PROGRAMS.items():
        if shutil.which(program) is None:
            yield f"{program} in PATH: {remedy}"
    if find_spec("boto3") is None:
        yield "the development tools: make install"
    if not shutil.which(os.environ.get("ETCD_3_7", "")):
        yield "etcd 3.7: set ETCD_3_7 to the path of its binary, which has its etcdctl beside it"
    if os.geteuid():
        yield "root, for network namespaces, mounts and cgroups"
    if reason := why_no_engine():
        yield f"containers: {reason}"
    if reason := why_no_kubernetes():
        yield f"chart: {reason}"
