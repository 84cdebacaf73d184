"""Backup URLs."""

import pytest

from trouped.storage.archive.errors import ArchiveError
from trouped.storage.archive.urls import parse_url


@pytest.mark.parametrize("url", ["s3://key:secret@bucket/a", "s3://bucket/a#secret"])
def test_credentials_are_refused_and_not_repeated(url: str) -> None:
    with pytest.raises(ArchiveError, match="cannot have credentials") as refused:
        parse_url(url)

    assert "secret" not in str(refused.value)
