"""Parses the URL of an archive, and opens the destination that it names."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final
from urllib.parse import unquote

from trouped.storage.archive.bucket import Bucket
from trouped.storage.archive.errors import ArchiveError

_S3_URL: Final = r"s3://([A-Za-z0-9][A-Za-z0-9._-]{1,254})(?:/(.*))?"


def parse_url(url: str) -> Path | tuple[str, str]:
    """Return a directory, or an S3 bucket and prefix. Raises ArchiveError.

    The error does not repeat the URL, in case it holds a secret.
    """
    is_directory = url.startswith("file:///")
    if is_directory and ("?" in url or "#" in url):
        raise ArchiveError("a backup URL must have %3F for ? and %23 for # in its path")
    if (not is_directory and any(mark in url for mark in "@?#")) or not url.isprintable():
        raise ArchiveError(
            "a backup URL cannot have credentials, a query or a fragment; use the variables "
            "AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_ENDPOINT_URL"
        )
    if is_directory and "%00" not in url:
        return Path(unquote(url.removeprefix("file://")))
    if found := re.fullmatch(_S3_URL, url):
        prefix = unquote(found[2] or "").strip("/")
        return found[1], f"{prefix}/" if prefix else ""
    raise ArchiveError("a backup URL must be file:///ABSOLUTE/PATH or s3://BUCKET/PREFIX")


def check_url(url: str) -> None:
    """Raise ArchiveError if a URL is invalid, or needs a package that is not installed."""
    from importlib.util import find_spec

    if not isinstance(parse_url(url), Path) and find_spec("boto3") is None:
        raise ArchiveError("an s3:// URL needs more packages: pip install trouped[s3]")


def open_bucket(url: str) -> Bucket:
    """Return the destination that a URL names. Raises ArchiveError."""
    check_url(url)
    place = parse_url(url)
    if isinstance(place, Path):
        from trouped.storage.archive.directory import DirectoryBucket

        return DirectoryBucket(place)
    from trouped.storage.archive.s3 import S3Bucket

    return S3Bucket(*place)
