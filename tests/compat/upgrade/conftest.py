"""Installs released versions of trouped. CI installs only the latest."""

from __future__ import annotations

import fcntl
from collections.abc import Callable

import pytest

from tests.compat.upgrade.releases import LATEST, install


def pytest_itemcollected(item: pytest.Function) -> None:
    version = item.callspec.params.get("version") if hasattr(item, "callspec") else None
    if "released" in item.fixturenames and version != LATEST:
        item.add_marker("slow")


@pytest.fixture(scope="session")
def released(
    tmp_path_factory: pytest.TempPathFactory, pytestconfig: pytest.Config
) -> Callable[[str], str]:
    """Return the program of a version such as "0.1", which is installed once for all workers."""
    own = tmp_path_factory.getbasetemp()
    shared = own.parent if hasattr(pytestconfig, "workerinput") else own

    def program(version: str) -> str:
        with (shared / f"release-{version}.path").open("a+") as record:
            fcntl.flock(record, fcntl.LOCK_EX)
            record.seek(0)
            if not (path := record.read()):
                record.write(path := install(version, shared / f"release-{version}"))
        return path

    return program
