"""Runs `docker` commands and prepares builds. DOCKER_HOST selects the engine.

Without a registry, import a base image from `debootstrap` with the tests' version of Python, and
name it in `PYTHON_IMAGE`. `TROUPED_TEST_IMAGE` names an image that is already built. The base must
install etcdctl 3.5, as Debian 13 does. `PROMETHEUS_IMAGE` and `GRAFANA_IMAGE` replace the demo's
images.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[3]
BASE: Final = os.environ.get("PYTHON_IMAGE", "python:3.11-slim-trixie")
BUILD_SECONDS: Final = 900.0


class EngineError(Exception):
    """A docker command failed. The text includes its output."""


def docker(*arguments: str, timeout: float = 120.0, environ: Mapping[str, str] = {}) -> str:
    """Run a command and return its standard output. Raises EngineError."""
    done = subprocess.run(
        ["docker", *arguments],
        capture_output=True,
        text=True,
        timeout=timeout,
        env={**os.environ, **environ},
        check=False,
    )
    if done.returncode:
        raise EngineError(f"docker {' '.join(arguments)}: {done.stdout}{done.stderr}")
    return done.stdout.strip()


def log_of(container: str) -> str:
    """Return everything that a container has written to standard output and standard error."""
    command = ["docker", "logs", container]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True)
    return done.stdout + done.stderr


def published(container: str, port: int) -> str:
    """Return the host's `address:port` at which a container's port is published."""
    return docker("port", container, f"{port}/tcp").splitlines()[0]


def why_not(*images: str) -> str:
    """Return why containers cannot be run from `images` here, or "" if they can."""
    if shutil.which("docker") is None:
        return "no docker command"
    try:
        docker("version", timeout=20)
    except EngineError as error:
        return f"no container engine answers: {str(error).strip().splitlines()[-1]}"
    for image in images:
        try:
            docker("image", "inspect", image, timeout=20)
        except EngineError:
            try:
                docker("pull", image, timeout=300)
            except EngineError:
                return f"cannot find or pull {image}: see docs/internals/testing.md#containers"
    return ""


def copy_checkout(folder: Path) -> None:
    """Copy what a build and the compose files need, and add a wheelhouse if there is none."""
    ignored = shutil.ignore_patterns("__pycache__", "*.pyc")
    lines = (ROOT / ".dockerignore").read_text().splitlines()
    names = {line[1:].partition("/")[0] for line in lines if line.startswith("!")}
    for name in (*names, "Dockerfile", ".dockerignore", "compose.yaml", "compose.tls.yaml"):
        if (ROOT / name).is_dir():
            shutil.copytree(ROOT / name, folder / name, ignore=ignored, symlinks=True)
        elif (ROOT / name).exists():
            shutil.copy(ROOT / name, folder / name)
    wheelhouse = folder / "wheelhouse"
    if not wheelhouse.exists():
        wheels = [".", "setuptools>=68", "wheel"]
        command = [sys.executable, "-m", "pip", "wheel", "-q", f"--wheel-dir={wheelhouse}", *wheels]
        subprocess.run(command, cwd=folder, check=True, timeout=600)
    for wheel in wheelhouse.glob("trouped-*.whl"):
        wheel.unlink()
