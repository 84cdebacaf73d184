"""An archive in a directory, and a source that has written its first snapshot there."""

import pytest

from tests.support.backup.source import Source
from trouped.storage.archive.directory import DirectoryBucket


@pytest.fixture
def bucket(tmp_path):
    return DirectoryBucket(tmp_path / "archive")


@pytest.fixture
def source(tmp_path, bucket):
    source = Source(tmp_path / "db", bucket)
    source.snapshot()
    yield source
    source.store.close()
