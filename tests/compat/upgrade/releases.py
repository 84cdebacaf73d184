"""The released versions: their commits, their programs and data directories that they wrote."""

import fcntl
import os
import subprocess
from pathlib import Path
from typing import Final, NoReturn

import pytest

from tests.support.packaging.environment import ROOT, Environment

COMMITS: Final = {
    "0.1": "cc446c7",
    "0.2": "5e6e17c",
    "0.3": "c48c0bf",
    "0.4": "2a5d382",
    "0.5": "08fccc6",
    "0.6": "f509c89",
    "0.7": "749297a",
    "0.8": "4290fae",
    "0.9": "91338fc5",
}
VERSIONS: Final = tuple(COMMITS)
LATEST: Final = VERSIONS[-1]
PEERS: Final = VERSIONS[VERSIONS.index("0.9") :]
"""The releases that can share a cluster with this one."""
WITH_BACKUP: Final = VERSIONS[VERSIONS.index("0.3") :]
"""The releases with a sample of a continuous backup."""
PROBED_MODULES: Final = dict.fromkeys(COMMITS, "trouped.supervisor.root") | {
    "0.1": "supervisor.root"
}


def unavailable(reason: str) -> NoReturn:
    """Skip the test on a developer's machine, but fail it in CI, which must run it."""
    if os.environ.get("CI"):
        pytest.fail(f"{reason}; CI must not skip upgrade tests", pytrace=False)
    pytest.skip(reason)


def samples(version: str) -> Path:
    """Return the directory with a release's archived data and the responses recorded from it."""
    return ROOT / "tests/testdata/released" / version


def has_commit(version: str) -> bool:
    """Return whether this checkout's history has a release."""
    command = ["git", "cat-file", "-e", COMMITS[version]]
    return subprocess.run(command, cwd=ROOT, capture_output=True, check=False).returncode == 0


def install_once(version: str, folders: pytest.TempPathFactory, config: pytest.Config) -> str:
    """Return a release's `trouped` executable, which all of pytest's workers share."""
    own = folders.getbasetemp()
    shared = own.parent if hasattr(config, "workerinput") else own
    with (shared / f"release-{version}.path").open("a+") as record:
        fcntl.flock(record, fcntl.LOCK_EX)
        record.seek(0)
        if not (path := record.read()):
            record.write(path := install(version, shared / f"release-{version}"))
    return path


def install(version: str, folder: Path) -> str:
    """Install a release from this repository's history, and return its `trouped` executable."""
    commit = COMMITS[version]
    command = ["git", "show", f"{commit}:supervisor/root.py"]
    source = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
    if source.returncode:
        unavailable(f"commit {commit} (release {version}) is missing: fetch the full history")
    environment = Environment(folder)
    environment.install(f"git+file://{ROOT}@{commit}")

    imported = _locate(environment, PROBED_MODULES[version])
    assert imported.is_relative_to(folder), f"release {version} would run the code of {imported}"
    assert imported.read_bytes() == source.stdout
    return str(environment.bin("trouped"))


def _locate(environment: Environment, module: str) -> Path:
    """Return the file that an environment imports, with the variables that a member inherits."""
    program = f"import {module} as module; print(module.__file__)"
    command = [str(environment.bin("python")), "-P", "-c", program]
    return Path(subprocess.check_output(command, text=True).strip())
