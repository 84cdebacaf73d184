"""An archive's destination in S3-compatible storage, through boto3.

boto3 finds the endpoint and the credentials in its usual places, and retries throttled and failed
requests. Its messages and the server's may quote credentials, so an error from this module has only
the exception's class or S3's error code, and advice from the table below.

boto3's timeouts apply to single reads of a socket. They do not end a response that trickles, or a
credential helper that hangs, so each request also has a time limit as a whole.
"""

import base64
import hashlib
import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from functools import cache, partial
from itertools import chain, pairwise
from typing import Any, Final

import boto3
import botocore.session
from botocore import exceptions
from botocore.config import Config
from botocore.exceptions import ClientError

from trouped.environment import env
from trouped.storage.archive.bucket import CHUNK_BYTES
from trouped.storage.archive.errors import (
    ArchiveError,
    DamagedError,
    NameTakenError,
    TransientError,
)
from trouped.storage.fs.timed_calls import HungError, TimedCalls

PART_BYTES: Final = 8 << 20
"""An upload holds three parts in memory. S3 allows 10,000, so an object can have 78 GiB."""
PAGE_NAMES: Final = 1000
ORDERED_NAMES_MIN: Final = 2000
"""A server that has listed this many names in order, on several pages, is taken to sort them."""
REQUEST_SECONDS: Final = 30.0
BYTES_PER_SECOND_MIN: Final = 32 << 10
COMPLETE_SECONDS: Final = 600.0
"""S3 documents that joining the parts of an upload can take several minutes."""
SILENCE_SECONDS: Final = 20.0
"""How long the server may neither read nor answer, before boto3 repeats the request."""
READ_ATTEMPTS: Final = 3
_TOKEN: Final = "trouped-upload"  # the name of a metadata entry
_REFUSALS: Final = (400, 401, 403)
_TRANSIENT_STATUSES: Final = (408, 429, 500, 502, 503, 504, *range(520, 531))  # 52x: Cloudflare
_TRANSIENT_ERRORS: Final = (
    HungError,
    exceptions.ConnectionError,
    exceptions.HTTPClientError,
    exceptions.IncompleteReadError,
)
_CONFIG: Final = Config(
    connect_timeout=SILENCE_SECONDS,  # urllib3 also sends the request under this timeout
    read_timeout=SILENCE_SECONDS,
    retries={"mode": "standard", "total_max_attempts": 5},
    # Many S3-compatible servers lack S3's newer checksums. All of them accept Content-MD5.
    request_checksum_calculation="when_required",
    response_checksum_validation="when_required",
)
_ADVICE: Final = {
    "AccessDenied": "check the credentials' permissions and the bucket's policy",
    "write AccessDenied": "check the permissions; if the bucket's policy demands encryption "
    "headers, add ?sse=AES256 or ?sse=aws:kms to the URL",
    "delete AccessDenied": "check the permissions; if the bucket locks objects, make "
    "--backup-retention longer than the lock",
    "InvalidAccessKeyId": "the access key is unknown or revoked",
    "SignatureDoesNotMatch": "check the secret key and AWS_REGION",
    "ExpiredToken": "renew the credentials; only those in a file are read again without a restart",
    "AuthorizationHeaderMalformed": "check AWS_REGION",
    "PermanentRedirect": "check AWS_REGION and AWS_ENDPOINT_URL",
    "RequestTimeTooSkewed": "this machine's clock differs from the server's",
    "NoSuchBucket": "check the bucket's name, or create it",
    "InvalidObjectState": "the object is in an archival storage class; restore it there first",
    "ConditionalRequestConflict": "another request for this object was in flight",
    "NotImplemented": "the server lacks a feature, such as conditional writes or encryption",
    "NoCredentialsError": "set AWS_ACCESS_KEY_ID or AWS_SHARED_CREDENTIALS_FILE",
    "EndpointConnectionError": "check AWS_ENDPOINT_URL and the network",
    "SSLError": "check the server's certificate and AWS_CA_BUNDLE",
}


class S3Bucket:
    """Implements `Bucket`. The server must support conditional writes (If-None-Match)."""

    def __init__(self, bucket: str, prefix: str, encryption: Mapping[str, str]) -> None:
        """`encryption` holds boto3's parameters for server-side encryption, if any."""
        self._bucket = bucket
        self._prefix = prefix
        self._encryption = encryption
        self._lock = env.lock()
        with self._errors("open", ""), TimedCalls(REQUEST_SECONDS) as calls:
            self._connection = calls.call(_Connection)

    def create(self, name: str, chunks: Iterable[bytes]) -> None:
        """Implement `Bucket.create`. An exception from `chunks` is passed on as it is."""
        parts = _parts(chunks)
        first = next(parts, b"")
        token = env.random_bytes(16).hex()
        new = {**self._key(name), **self._encryption, "Metadata": {_TOKEN: token}}
        if len(first) < PART_BYTES:
            with self._errors("write", name), self._unless_stored(name, token):
                self._request("put_object", **new, **_body(first), IfNoneMatch="*")
            return
        with self._errors("write", name):
            upload_id = self._request("create_multipart_upload", **new)["UploadId"]
        upload = {**self._key(name), "UploadId": upload_id}
        parts = chain(iter([first]), parts)
        del first  # an exhausted iterator frees its list, so the part is not kept to the end
        try:
            self._upload_parts(name, token, upload, parts)
        except BaseException:
            # The first error is the one to report. A lifecycle rule removes what remains.
            with suppress(ArchiveError), self._errors("abort", name):
                self._request("abort_multipart_upload", **upload)
            raise

    def _upload_parts(
        self, name: str, token: str, upload: Mapping[str, Any], parts: Iterable[bytes]
    ) -> None:
        done = []
        for number, part in enumerate(parts, 1):
            with self._errors("write", name):
                answer = self._request("upload_part", **upload, **_body(part), PartNumber=number)
                done.append({"PartNumber": number, "ETag": answer["ETag"]})
        whole = {**upload, "MultipartUpload": {"Parts": done}, "IfNoneMatch": "*"}
        with self._errors("write", name), self._unless_stored(name, token):
            self._request("complete_multipart_upload", COMPLETE_SECONDS, **whole)

    @contextmanager
    def _unless_stored(self, name: str, token: str) -> Iterator[None]:
        """Ignore the refusal of a retry whose first attempt has stored the object."""
        try:
            yield
        except ClientError as error:
            was_retried = error.response.get("ResponseMetadata", {}).get("RetryAttempts")
            if not (was_retried and (_status(error) == 412 or _code(error) == "NoSuchUpload")):
                raise
            try:
                stored = self._request("head_object", **self._key(name))
            except ClientError:
                raise error from None
            if token not in stored.get("Metadata", {}).values():
                raise

    def read(self, name: str) -> Iterator[bytes]:
        """Implement `Bucket.read`. A download that breaks off is resumed."""
        offset = failures = 0
        with self._errors("read", name):
            while True:
                wanted = {"Range": f"bytes={offset}-"} if offset else {}
                answer = self._request("get_object", **self._key(name), **wanted)
                ignored = 0 if "ContentRange" in answer else offset
                try:
                    for chunk in _download(answer["Body"], ignored):
                        offset, failures = offset + len(chunk), 0
                        yield chunk
                except Exception:
                    failures += 1
                    if failures == READ_ATTEMPTS:
                        raise
                else:
                    return

    def size(self, name: str) -> int:
        """Implement `Bucket.size`."""
        with self._errors("read", name):
            return int(self._request("head_object", **self._key(name))["ContentLength"])

    def names(self, folder: str, after: str = "") -> Iterator[str]:
        """Implement `Bucket.names`.

        Some servers list in an order of their own, in which StartAfter skips the wrong names. It
        is used only to shorten a long listing that has been in order so far.
        """
        start = self._prefix + after
        keys: list[str] = []
        with self._errors("list", folder):
            may_skip = True
            for number, page in enumerate(self._pages(folder)):
                keys += page
                if may_skip and number and len(keys) >= ORDERED_NAMES_MIN:
                    may_skip = False
                    if all(one < other for one, other in pairwise([*keys, start])):
                        keys = list(chain.from_iterable(self._pages(folder, StartAfter=start)))
                        break
        return iter(sorted({key.removeprefix(self._prefix) for key in keys if key > start}))

    def _pages(self, folder: str, **start: str) -> Iterator[list[str]]:
        """Yield the pages of a listing. boto3's paginator would end silently on a bad page."""
        prefix = f"{self._prefix}{folder}/"
        listing = {"Bucket": self._bucket, "Prefix": prefix, "MaxKeys": PAGE_NAMES, **start}
        tokens = set()
        while True:
            page = self._request("list_objects_v2", **listing)
            keys = [found["Key"] for found in page.get("Contents", ())]
            is_listing = page.keys() & {"IsTruncated", "Contents", "KeyCount"}
            if not is_listing or not all(key.startswith(prefix) for key in keys):
                raise _ListingError("the answer is not this folder's listing; check the endpoint")
            yield keys
            token = page.get("NextContinuationToken")
            if not page.get("IsTruncated", token):
                return
            if not token or token in tokens:
                raise _ListingError("the server cut the listing short, and cannot continue it")
            tokens.add(token)
            listing["ContinuationToken"] = token

    def identity(self) -> object:
        """Implement `Bucket.identity`. A bucket cannot be unmounted."""
        return None

    def delete(self, names: Sequence[str]) -> None:
        """Implement `Bucket.delete`. Servers disagree on the checksum of a bulk deletion.

        No version is named, so a bucket with versioning or Object Lock adds a delete marker.
        """
        for name in names:
            with self._errors("delete", name):
                try:
                    self._request("delete_object", **self._key(name))
                except ClientError as error:
                    if _code(error) != "NoSuchKey":  # S3 itself reports success instead
                        raise

    def _key(self, name: str) -> dict[str, Any]:
        return {"Bucket": self._bucket, "Key": self._prefix + name}

    def _request(self, operation: str, extra_seconds: float = 0, /, **parameters: Any) -> Any:
        """Return boto3's answer. If it is a refusal, try again with any new credentials."""
        extra_seconds += len(parameters.get("Body", b"")) / BYTES_PER_SECOND_MIN
        with TimedCalls(REQUEST_SECONDS) as calls:
            connection = self._working_connection(calls)
            try:
                return calls.call(connection.request(operation, parameters), extra_seconds)
            except ClientError as error:
                if _status(error) not in _REFUSALS:
                    raise
                connection.has_failed = True
                renewed = self._working_connection(calls)
                if renewed.credentials == connection.credentials:
                    raise
                return calls.call(renewed.request(operation, parameters), extra_seconds)
            except Exception:
                connection.has_failed = True
                raise

    def _working_connection(self, calls: TimedCalls) -> _Connection:
        """Return the client that all threads share. A new one costs far more than a request."""
        with self._lock:
            if self._connection.has_failed:
                self._connection = calls.call(_Connection)
            return self._connection

    @contextmanager
    def _errors(self, verb: str, name: str) -> Iterator[None]:
        failed = f"cannot {verb} s3://{self._bucket}/{self._prefix}{name}"
        try:
            yield
        except ClientError as error:
            code = _code(error)
            if verb == "write" and _status(error) == 412:
                raise NameTakenError(f"{name} exists") from None
            if verb == "read" and code == "NoSuchKey":
                raise DamagedError(f"{name} is missing") from None
            raise _kind(error)(f"{failed}: the server answered {_advised(verb, code)}") from None
        except (HungError, _ListingError) as error:
            raise _kind(error)(f"{failed}: {error}") from None
        except Exception as error:  # noqa: BLE001  # boto3's errors have no common base class
            raise _kind(error)(f"{failed}: {_advised(verb, type(error).__name__)}") from None


class _ListingError(Exception):
    """A listing cannot be trusted to be complete."""


class _Connection:
    """A client with the current settings and credentials. boto3 reads their files only once."""

    def __init__(self) -> None:
        # Unlike AWS's other tools, boto3 knows only AWS_DEFAULT_REGION.
        region = os.environ.get("AWS_REGION") or None
        core = botocore.session.get_session()
        session = boto3.session.Session(region_name=region, botocore_session=core)
        core.register_component("data_loader", _model_loader())
        self._client = session.client("s3", config=_CONFIG)
        found = session.get_credentials()
        self.credentials = found and found.get_frozen_credentials()
        self.has_failed = False

    def request(self, operation: str, parameters: Mapping[str, Any]) -> Callable[[], Any]:
        return partial(getattr(self._client, operation), **parameters)


@cache
def _model_loader() -> Any:
    """Return the loader of boto3's API models, which all clients share.

    Each failed request replaces the client. With models of its own, every old client would hold
    12 MiB until the next full garbage collection.
    """
    return botocore.session.get_session().get_component("data_loader")


def _kind(error: Exception) -> type[ArchiveError]:
    if isinstance(error, ClientError):
        is_transient = _status(error) in _TRANSIENT_STATUSES
    else:
        is_transient = (
            isinstance(error, _TRANSIENT_ERRORS) and type(error) is not exceptions.SSLError
        )
    return TransientError if is_transient else ArchiveError


def _status(error: ClientError) -> object:
    return error.response.get("ResponseMetadata", {}).get("HTTPStatusCode")


def _code(error: ClientError) -> str:
    """Return S3's error code, or the HTTP status if the code is missing or could hold anything."""
    code = error.response.get("Error", {}).get("Code") or ""
    return code if re.fullmatch(r"[A-Za-z][\w.]{1,39}", code) else f"HTTP {_status(error)}"


def _advised(verb: str, reason: str) -> str:
    advice = _ADVICE.get(f"{verb} {reason}") or _ADVICE.get(reason)
    return f"{reason} ({advice})" if advice else reason


def _body(data: bytes) -> dict[str, Any]:
    """Return the parameters that upload data. A bucket with Object Lock requires the checksum."""
    digest = hashlib.md5(data, usedforsecurity=False).digest()
    return {"Body": data, "ContentMD5": base64.b64encode(digest).decode()}


def _download(body: Any, ignored_bytes: int) -> Iterator[bytes]:
    """Yield a response's content, except its first bytes."""
    with TimedCalls(REQUEST_SECONDS) as calls:
        calls.open(lambda: closing(body))
        extra_seconds = CHUNK_BYTES / BYTES_PER_SECOND_MIN
        while chunk := calls.call(lambda: body.read(CHUNK_BYTES), extra_seconds):
            if len(chunk) > ignored_bytes:
                yield chunk[ignored_bytes:]
            ignored_bytes = max(0, ignored_bytes - len(chunk))


def _parts(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Regroup chunks into parts of exactly PART_BYTES, and a shorter last one."""
    pending = bytearray()
    for chunk in chunks:
        pending += chunk
        while len(pending) >= PART_BYTES:
            yield bytes(memoryview(pending)[:PART_BYTES])
            del pending[:PART_BYTES]
    if pending:
        yield bytes(pending)
