"""An archive's destination in S3-compatible storage, through boto3.

boto3 finds the endpoint, the region and the credentials in its usual places, and retries throttled
and failed requests. Its messages and the server's may quote credentials, so an error from this
module has only the exception's class or S3's error code.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from itertools import chain
from typing import Final

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

from trouped.storage.archive.bucket import CHUNK_BYTES
from trouped.storage.archive.errors import ArchiveError, DamagedError, NameTakenError

PART_BYTES: Final = 16 << 20
PAGE_NAMES: Final = 1000
_TAKEN: Final = ("PreconditionFailed", "ConditionalRequestConflict")
_CONFIG: Final = Config(
    connect_timeout=3,
    read_timeout=20,
    retries={"mode": "standard", "total_max_attempts": 5},
    # Objects have checksums of their own, and many S3-compatible servers lack S3's newer ones.
    request_checksum_calculation="when_required",
    response_checksum_validation="when_required",
)


class S3Bucket:
    """Implements `Bucket`. The server must support conditional writes (If-None-Match)."""

    def __init__(self, bucket: str, prefix: str) -> None:
        self._bucket = bucket
        self._prefix = prefix
        with self._errors("open", ""):
            self._client = boto3.session.Session().client("s3", config=_CONFIG)

    def create(self, name: str, chunks: Iterable[bytes]) -> None:
        """Implement `Bucket.create`."""
        parts = _parts(chunks)
        first = next(parts, b"")
        with self._errors("write", name):
            if len(first) < PART_BYTES:
                self._client.put_object(**self._key(name), Body=first, IfNoneMatch="*")
            else:
                self._create_in_parts(name, chain([first], parts))

    def _create_in_parts(self, name: str, parts: Iterable[bytes]) -> None:
        client, upload = self._client, self._key(name)
        upload["UploadId"] = client.create_multipart_upload(**upload)["UploadId"]
        try:
            done = []
            for number, part in enumerate(parts, 1):
                tag = client.upload_part(**upload, PartNumber=number, Body=part)["ETag"]
                done.append({"PartNumber": number, "ETag": tag})
            client.complete_multipart_upload(
                **upload, MultipartUpload={"Parts": done}, IfNoneMatch="*"
            )
        except BaseException:
            client.abort_multipart_upload(**upload)
            raise

    def read(self, name: str) -> Iterator[bytes]:
        """Implement `Bucket.read`."""
        with (
            self._errors("read", name),
            closing(self._client.get_object(**self._key(name))["Body"]) as body,
        ):
            yield from body.iter_chunks(CHUNK_BYTES)

    def names(self, folder: str, after: str = "") -> Iterator[str]:
        """Implement `Bucket.names`."""
        start = {"StartAfter": self._prefix + after} if after else {}
        with self._errors("list", folder):
            for page in self._client.get_paginator("list_objects_v2").paginate(
                Bucket=self._bucket, Prefix=f"{self._prefix}{folder}/", MaxKeys=PAGE_NAMES, **start
            ):
                for found in page.get("Contents", ()):
                    yield found["Key"].removeprefix(self._prefix)

    def identity(self) -> object:
        """Implement `Bucket.identity`. A bucket cannot be unmounted."""
        return None

    def delete(self, names: Sequence[str]) -> None:
        """Implement `Bucket.delete`. Servers disagree on the checksum of a bulk deletion."""
        for name in names:
            with self._errors("delete", name):
                self._client.delete_object(**self._key(name))

    def _key(self, name: str) -> dict[str, str]:
        return {"Bucket": self._bucket, "Key": self._prefix + name}

    @contextmanager
    def _errors(self, verb: str, name: str) -> Iterator[None]:
        failed = f"cannot {verb} s3://{self._bucket}/{self._prefix}{name}"
        try:
            yield
        except ClientError as error:
            code = str(error.response.get("Error", {}).get("Code"))
            if code in _TAKEN:
                raise NameTakenError(f"{name} exists") from None
            if code == "NoSuchKey" and verb == "read":
                raise DamagedError(f"{name} is missing") from None
            shown = code if re.fullmatch(r"\w{1,40}", code) else "an unknown error"
            raise ArchiveError(f"{failed}: the server answered {shown}") from None
        except Exception as error:  # noqa: BLE001  # boto3's errors have no common base class
            raise ArchiveError(f"{failed}: {type(error).__name__}") from None


def _parts(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Regroup chunks into parts of exactly PART_BYTES, and a shorter last one."""
    pending = bytearray()
    for chunk in chunks:
        pending += chunk
        while len(pending) >= PART_BYTES:
            yield bytes(pending[:PART_BYTES])
            del pending[:PART_BYTES]
    if pending:
        yield bytes(pending)
