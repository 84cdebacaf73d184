"""Stands in for a kubelet: runs the pods of the StatefulSet `trouped` as plain processes.

A pod returns at a new address, while DNS gives its old one for `Pods.cache_seconds`.
"""

from __future__ import annotations

import re
import runpy
import urllib.error
import urllib.request
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import pytest

from tests.support.deploy.chart import CHART, Object, jobs, only
from tests.support.deploy.containers import Containers
from tests.support.netns import Network, unavailable
from tests.support.supervisor.toys import eventually

TIMEOUT_SECONDS: Final = 60.0
Secrets = dict[str, dict[str, str]]


def expanded(text: str, variables: Mapping[str, str]) -> str:
    """Expand $(NAME) as Kubernetes does, leaving unknown names unchanged."""
    return re.sub(r"\$\((.*?)\)", lambda match: variables.get(match[1], match[0]), text)


def environment(container: Object, ordinal: int, secrets: Secrets) -> dict[str, str]:
    """Return the variables that Kubernetes would give a container."""
    fields = {"metadata.name": f"trouped-{ordinal}", "metadata.namespace": "default"}
    environ: dict[str, str] = {}
    for source in container.get("envFrom", ()):
        environ |= secrets[source["secretRef"]["name"]]
    for entry in container["env"]:
        match entry.get("valueFrom"):
            case {"fieldRef": {"fieldPath": path}}:
                environ[entry["name"]] = fields[path]
            case {"secretKeyRef": {"name": name, "key": key}}:
                environ[entry["name"]] = secrets[name][key]
            case _:
                environ[entry["name"]] = expanded(entry["value"], environ)
    return environ


def _command(container: Object, environ: Mapping[str, str]) -> list[str]:
    words = container.get("command", ["trouped"]) + container.get("args", [])
    return [expanded(word, environ) for word in words]


class Pods:
    """Starts, probes and stops pods. Each claim is a directory in `folder`."""

    def __init__(self, network: Network, containers: Containers, folder: Path) -> None:
        self.network = network
        self.containers = containers
        self.folder = folder
        self.secrets: Secrets = {}
        self.spec: Object = {}
        self.container: Object = {}
        self.cache_seconds = 3.0
        self._have_run: set[int] = set()

    def apply(self, objects: list[Object]) -> None:
        """Use these objects for later starts. An existing Secret is kept, as by `helm upgrade`."""
        self.spec = only(objects, "StatefulSet")["spec"]["template"]["spec"]
        (self.container,) = self.spec["containers"]
        for job in jobs(objects, "peer-secret"):
            _, name, host = job["spec"]["template"]["spec"]["containers"][0]["args"]
            script = runpy.run_path(str(CHART / "files" / "peer_secret.py"))
            self.secrets.setdefault(name, script["tls_files"](host))

    def start(self, ordinal: int) -> None:
        """Run a pod's init containers, and start its member."""
        if ordinal in self._have_run:
            self.containers.move(ordinal, self.cache_seconds)
        self._have_run.add(ordinal)
        for container in self.spec.get("initContainers", ()):
            self._run(self.spec, container, ordinal)
        environ = environment(self.container, ordinal, self.secrets)
        volumes = self._volumes(self.spec, self.container, ordinal)
        self.containers.start(ordinal, _command(self.container, environ), environ, volumes)

    def stop(self, ordinal: int) -> int:
        """Run a pod's preStop hook, stop its member, and return the exit code."""
        if hooks := self.container.get("lifecycle"):
            self.exec(ordinal, *hooks["preStop"]["exec"]["command"])
        return self.containers.stop(ordinal, self.spec["terminationGracePeriodSeconds"])

    def exec(self, ordinal: int, *command: str) -> str:
        """Run a command like `kubectl exec`, and return its output."""
        return self._run(self.spec, self.container | {"command": [*command], "args": []}, ordinal)

    def run_job(self, job: Object) -> str:
        """Run a Job once in the last network namespace, and return its output."""
        spec = job["spec"]["template"]["spec"]
        return self._run(spec, spec["containers"][0], self.network.size - 1)

    def _run(self, spec: Object, container: Object, ordinal: int) -> str:
        environ = environment(container, ordinal, self.secrets)
        volumes = self._volumes(spec, container, ordinal)
        return self.containers.run(ordinal, _command(container, environ), volumes, environ)

    def _volumes(self, spec: Object, container: Object, ordinal: int) -> dict[str, Path]:
        """Create the container's claims and Secrets, and return them by mount path."""
        declared = {volume["name"]: volume for volume in spec.get("volumes", ())}
        volumes = {}
        for mount in container.get("volumeMounts", ()):
            files = {}
            match declared.get(mount["name"]):
                case None:
                    folder = self.folder / f"{mount['name']}-{ordinal}"
                case {"persistentVolumeClaim": {"claimName": name}}:
                    folder = self.folder / name
                case {"secret": {"secretName": name, "items": items}}:
                    folder = self.folder / f"{name}-{container['name']}-{ordinal}"
                    files = {item["path"]: self.secrets[name][item["key"]] for item in items}
                case _:
                    continue
            if not folder.exists():
                folder.mkdir()
                for path, text in files.items():
                    (folder / path).write_text(text)
            volumes[mount["mountPath"]] = folder
        return volumes

    def passes(self, ordinal: int, probe: str) -> bool:
        """Return whether a pod passes the named HTTP probe."""
        asked = self.container[probe]["httpGet"]
        ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        url = f"http://{self.network.address(ordinal)}:{ports[asked['port']]}{asked['path']}"
        try:
            with urllib.request.urlopen(
                url, timeout=self.container[probe].get("timeoutSeconds", 1)
            ):
                return True
        except (urllib.error.URLError, TimeoutError, ConnectionError):
            return False

    def become_ready(self, *ordinals: int) -> None:
        """Wait until the pods pass their readiness probe."""

        def are_ready() -> bool:
            return all(self.passes(ordinal, "readinessProbe") for ordinal in ordinals)

        eventually(are_ready, f"{ordinals} are ready", TIMEOUT_SECONDS + self.cache_seconds)
        self.containers.await_names()  # as minReadySeconds does


@contextmanager
def simulated_pods(folder: Path, count: int) -> Iterator[Pods]:
    """Provide a network for `count` pods, in which the client Service leads to the first."""
    if why_not := unavailable():
        pytest.skip(why_not)
    names = {f"trouped-{ordinal}.trouped.default.svc": ordinal for ordinal in range(count)}
    names |= {"trouped-client": 0, "trouped-client.default.svc": 0}
    with Network(count) as network, Containers(network, folder, names) as containers:
        yield Pods(network, containers, folder)
