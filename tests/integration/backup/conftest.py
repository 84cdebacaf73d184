"""The keys of a backup, and the settings for an S3 server."""

import os

import pytest

from tests.support.backup.key_pairs import PLAIN, key_pair
from tests.support.backup.s3 import s3_environment


@pytest.fixture(params=["plain", pytest.param("encrypted", marks=pytest.mark.slow)])
def keys(request, tmp_path_factory):
    """Runs a test twice: with a plain backup, and with an encrypted one."""
    return PLAIN if request.param == "plain" else key_pair(tmp_path_factory.mktemp("keys") / "key")


@pytest.fixture
def confine(monkeypatch):
    """Points this process and its children at one loopback port."""

    def to(port):
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            monkeypatch.delenv(name)
        for name, value in s3_environment(port).items():
            monkeypatch.setenv(name, value)

    return to
