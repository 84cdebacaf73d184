"""Helpers that configure a cluster to run a released version, optionally with peer TLS."""

from __future__ import annotations

from pathlib import Path

from tests.support.certificates import Authority
from trouped.pytest_trouped.cluster import Cluster


def peer_tls_flags(folder: Path) -> list[str]:
    authority = Authority(folder / "ca")
    pair = authority.issue("member")
    flags = [f"--peer-cert-file={pair.cert}", f"--peer-key-file={pair.key}"]
    return [*flags, f"--peer-trusted-ca-file={authority.path}", "--peer-client-cert-auth"]


def of_release(cluster: Cluster, binary: str) -> Cluster:
    for member in cluster.members:
        member.binary = binary
    return cluster
