"""A control plane moves from etcd to trouped, which is promoted under the running API server."""

import itertools
import json
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from benchmarks.servers.members import Server
from tests.compat.kubernetes import workload
from tests.compat.kubernetes.control_plane import MARKS, ControlPlane, control_plane, retry
from trouped.supervisor.config.repeats import without_overridden

pytestmark = MARKS


def moved(word: str) -> str:
    return word.replace(":2379", ":2479").replace(":2380", ":2480").replace(":2381", ":2481")


def start_target(plane: ControlPlane, etcd: Server, pki: Path) -> None:
    """Start trouped beside each member of etcd, with the same flags but other ports."""
    for number in range(3):
        command = [moved(word) for word in plane.commands[f"m{number}"]]
        command[command.index(str(etcd.program))] = str(Server.named("trouped").program)
        command = [
            *command,
            f"--data-dir={plane.folder}/new{number}",
            f"--initial-cluster={moved(plane.peers())}",
            "--initial-cluster-state=new",
            f"--follow={','.join(map(plane.url, range(3)))}",
            f"--follow-cacert={pki}/ca.crt",
            f"--follow-cert={pki}/peer.crt",
            f"--follow-key={pki}/peer.key",
        ]
        plane.commands[f"new{number}"] = without_overridden(command)
        plane.spawn(f"new{number}")


def test_migration_under_a_running_api_server(tmp_path: Path) -> None:
    etcd, pki = Server.named(os.environ.get("ETCD_3_7") or "etcd"), tmp_path / "m0/pki/etcd"
    stopping = threading.Event()

    def follow(command: str) -> dict[str, object]:
        tls = [f"--cacert={pki}/ca.crt", f"--cert={pki}/peer.crt", f"--key={pki}/peer.key"]
        where = [f"--endpoints={moved(plane.url(0))}", *tls, "--write-out=json"]
        return dict(
            json.loads(plane.run(Server.named("troupectl").program, "follow", command, *where))
        )

    def create_until_stopped() -> int:
        for count in itertools.count(1):
            plane.kubectl("create", "configmap", f"written-{count}")  # no retry: none may fail
            if stopping.is_set():
                break
        return count

    with control_plane(etcd, tmp_path) as plane, ThreadPoolExecutor(1) as pool:
        workload.deploy(plane, "default", 1)
        start_target(plane, etcd, pki)
        while retry(lambda: follow("status"))["phase"] != "following":
            pass
        plane.kill("kube-apiserver")
        plane.commands["kube-apiserver"] = list(map(moved, plane.commands["kube-apiserver"]))
        plane.spawn("kube-apiserver")
        retry(lambda: plane.kubectl("get", "--raw=/readyz"))
        plane.kill("kube-controller-manager")  # it exits if it cannot renew its lease meanwhile
        plane.spawn("kube-controller-manager")
        workload.wait_for_rollout(plane, "default", 1)
        creating = pool.submit(create_until_stopped)
        try:
            workload.deploy(plane, "default", 2)

            assert follow("promote")["phase"] == "promoted"

            for number in range(3):
                plane.kill(f"m{number}")
            workload.wait_for_rollout(plane, "default", 2)
            workload.deploy(plane, "default", 3)
            workload.wait_for_rollout(plane, "default", 3)
        finally:
            stopping.set()
        assert creating.result() == plane.kubectl("get", "configmaps").count("written-")
