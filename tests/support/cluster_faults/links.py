"""Builds a test cluster whose members authenticate each other with CURVE keys."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.cluster import Cluster
from tests.support.cluster_faults.timing import FAST
from trouped.transport.peers.zeromq.keygen import generate_keys


def keyed(folder: Path, names: list[str]) -> Cluster:
    """Return a cluster whose members have keys; those of `names` are allowed."""
    cluster = Cluster(folder, flags=FAST)
    if not cluster.is_trouped:
        pytest.skip("etcd protects its peers by TLS")
    allowed = folder / "allowed"
    allowed.mkdir()
    for member in cluster.members:
        secret, public = generate_keys(folder / "keys" / member.name, member.name)
        (allowed / public.name).write_bytes(public.read_bytes())
        member.flags += [
            f"--peer-curve-secret-file={secret}",
            f"--peer-curve-allow-dir={allowed}",
        ]
    for member in cluster.members:
        if member.name not in names:
            outsider_dir = folder / "outsiders"
            secret, public = generate_keys(outsider_dir, member.name)
            member.flags[-2:] = [
                f"--peer-curve-secret-file={secret}",
                f"--peer-curve-allow-dir={outsider_dir}",
            ]
            for other in cluster.others(member):
                known = allowed / f"{other.name}.pub"
                (outsider_dir / known.name).write_bytes(known.read_bytes())
    return cluster
