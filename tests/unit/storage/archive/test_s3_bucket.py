"""S3Bucket against a server on loopback that refuses, reorders, breaks off and hangs."""

import hashlib
import os
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from threading import Barrier

import pytest

from tests.support.backup.fake_s3 import fake_s3, refusal, xml
from tests.support.backup.s3 import KEY_ID, SECRET, s3_environment
from trouped.storage.archive.errors import (
    ArchiveError,
    DamagedError,
    NameTakenError,
    TransientError,
)
from trouped.storage.archive.urls import open_bucket

s3 = pytest.importorskip("trouped.storage.archive.s3", reason="needs the extra trouped[s3]")
pytestmark = pytest.mark.thorough
URL = "s3://backups/one"
SMALL, LARGE = b"small", bytes(range(250))
BOTH_SIZES = pytest.mark.parametrize("content", [SMALL, LARGE], ids=["put", "multipart"])


@pytest.fixture
def server(monkeypatch):
    monkeypatch.setattr(s3, "PART_BYTES", 100)
    monkeypatch.setattr(s3, "CHUNK_BYTES", 64)
    monkeypatch.setattr("botocore.retries.standard.ExponentialBackoff.delay_amount", lambda *_: 0)
    with fake_s3() as server:
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            monkeypatch.delenv(name)
        for name, value in s3_environment(server.server_port).items():
            monkeypatch.setenv(name, value)
        yield server


@pytest.fixture
def bucket(server):
    return open_bucket(URL)


def failure_of(action):
    """Return the text of an error that claims neither damage nor a taken name."""
    with pytest.raises(ArchiveError) as caught:
        action()
    assert caught.type in (ArchiveError, TransientError)
    assert SECRET not in str(caught.value)
    assert KEY_ID not in str(caught.value)
    return str(caught.value)


@BOTH_SIZES
def test_bucket_with_object_lock_stores_each_name_once(server, bucket, content):
    bucket.create("f/a", [content[:3], content[3:]])
    with pytest.raises(NameTakenError):
        bucket.create("f/a", [content])
    assert b"".join(bucket.read("f/a")) == content
    assert bucket.size("f/a") == len(content)
    bucket.delete(["f/absent", "f/a"])
    with pytest.raises(DamagedError, match="f/a is missing"):
        list(bucket.read("f/a"))


def test_deletion_stops_at_a_locked_object(server, bucket):
    server.objects.update({f"one/f/{name}": SMALL for name in "abc"})
    server.before = lambda request: request.key == "one/f/b" and refusal(403, "AccessDenied")
    assert "longer than the lock" in failure_of(lambda: bucket.delete(["f/a", "f/b", "f/c"]))
    assert list(bucket.names("f")) == ["f/b", "f/c"]


def test_client_that_replaces_a_refused_one_takes_little_memory(server, bucket):
    server.before = lambda _: refusal(403, "AccessDenied")
    tracemalloc.start()
    try:
        failure_of(lambda: bucket.create("f/a", [SMALL]))
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 4 << 20


def test_credentials_are_read_again_even_during_an_upload(server, tmp_path, monkeypatch):
    def rotate(key):
        (tmp_path / "keys").write_text(
            f"[default]\naws_access_key_id={key}\naws_secret_access_key={SECRET}\n"
        )
        server.before = lambda request: (
            f"={key}/" not in request.headers["Authorization"]
            and refusal(403, "InvalidAccessKeyId")
        )

    def chunks():
        yield LARGE
        rotate("SECOND")
        yield LARGE

    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(tmp_path / "keys"))
    bucket = open_bucket(URL)
    assert "NoCredentialsError" in failure_of(lambda: bucket.names("f"))
    rotate("FIRST")
    bucket.create("f/a", chunks())
    assert server.objects == {"one/f/a": 2 * LARGE}


def test_aws_region_takes_precedence(server, monkeypatch):
    monkeypatch.setenv("AWS_REGION", "eu-north-1")
    open_bucket(URL).names("f")
    assert "/eu-north-1/s3/" in server.requests[0][2]["Authorization"]


@BOTH_SIZES
def test_encryption_headers_come_from_the_url(server, bucket, content):
    key = "arn:aws:kms:eu-north-1:1:key/a-b"

    def policy(request):
        names = ("x-amz-server-side-encryption", "x-amz-server-side-encryption-aws-kms-key-id")
        wanted = [None, None] if "uploadId" in request.query else ["aws:kms", key]
        return [request.headers[name] for name in names] != wanted and refusal(403, "AccessDenied")

    server.before = policy
    assert "?sse=" in failure_of(lambda: bucket.create("f/a", [content]))
    open_bucket(f"{URL}?sse=aws:kms&sse-kms-key-id={key}").create("f/a", [content])
    assert server.objects == {"one/f/a": content}


@pytest.mark.parametrize(
    "query", ["", "sse=aes", "sse=AES256&sse-kms-key-id=a", "sse-kms-key-id=a"]
)
def test_mistyped_encryption_is_refused(server, query):
    assert "must be sse=AES256" in failure_of(lambda: open_bucket(f"{URL}?{query}"))


@pytest.mark.parametrize("order", [str, lambda key: hashlib.sha256(key.encode()).digest()])
def test_listing_is_sorted_and_complete_in_any_order(server, bucket, monkeypatch, order):
    monkeypatch.setattr(s3, "ORDERED_NAMES_MIN", 10)
    names = [f"f/{number:03}" for number in range(100)]
    server.objects.update({f"one/{name}": SMALL for name in [*names, "g/other"]})
    server.order, server.page_names = order, 10
    assert list(bucket.names("f")) == names
    for skipped in (5, 50, 99):
        server.requests.clear()
        assert list(bucket.names("f", names[skipped])) == names[skipped + 1 :]
    assert len(server.requests) == (3 if order is str else 10)


def test_listing_continues_after_an_empty_page(server, bucket):
    server.objects["one/f/a"] = SMALL
    empty = xml("ListBucketResult", IsTruncated="true", NextContinuationToken="one/")
    server.before = lambda request: "continuation-token" not in request.query and empty
    assert list(bucket.names("f")) == ["f/a"]


def test_listing_that_may_be_incomplete_is_an_error(server, bucket):
    for answer, reason in [
        (xml("ListBucketResult", IsTruncated="true"), "cut the listing short"),
        (xml("R", IsTruncated="true", NextContinuationToken="same"), "cut the listing short"),
        (xml("html", body="It works!"), "not this folder's listing"),
        (xml("R", Contents="<Key>one%2Ff%2Fa</Key>"), "not this folder's listing"),
        ((200, b"<ListBucketResult><Contents>", {}), "cannot list"),
        (refusal(404, "NoSuchBucket"), "NoSuchBucket"),
    ]:
        server.before = lambda _, answer=answer: answer
        assert reason in failure_of(lambda: bucket.names("f"))


@BOTH_SIZES
def test_retry_after_a_lost_answer_recognises_its_own_object(server, bucket, content):
    def lose_answer(request, answer):
        if request.headers["If-None-Match"] and not lost:
            lost.append(answer)
            return refusal(500, "InternalError")
        return answer

    server.after, lost = lose_answer, []
    bucket.create("f/a", [content])
    assert lost.pop()[0] == 200
    with pytest.raises(ArchiveError, match=r"exists|NoSuchUpload"):
        bucket.create("f/a", [content])


def test_refusals_are_not_taken_for_damage_or_a_taken_name(server, bucket):
    server.before = lambda _: refusal(409, "ConditionalRequestConflict")
    assert "in flight" in failure_of(lambda: bucket.create("f/a", [SMALL]))
    server.before = lambda _: (404, b"no route", {})
    assert "HTTP 404" in failure_of(lambda: list(bucket.read("f/a")))
    server.before = lambda _: refusal(503, SECRET)
    assert "HTTP 503" in failure_of(lambda: list(bucket.read("f/a")))


def test_failed_upload_is_aborted_and_keeps_its_reason(server, bucket):
    def chunks():
        yield LARGE
        raise OSError("the source failed")

    with pytest.raises(OSError, match="the source failed"):
        bucket.create("f/a", chunks())
    assert not server.uploads
    refusals = {"PUT": refusal(507, "StorageFull"), "DELETE": refusal(403, "AccessDenied")}
    server.before = lambda request: refusals.get(request.command)
    assert "StorageFull" in failure_of(lambda: bucket.create("f/a", [LARGE]))
    assert not server.objects


@pytest.mark.parametrize("honours_range", [True, False])
def test_download_that_breaks_off_is_resumed(server, bucket, honours_range):
    def break_off(request, answer):
        status, body, headers = answer if honours_range else (200, LARGE, {})
        return status, body[: cuts.pop(0)], {**headers, "Content-Length": len(body)}

    server.objects["one/f/a"], server.after = LARGE, break_off
    cuts = [70, 0, 140, None]
    assert b"".join(bucket.read("f/a")) == LARGE
    cuts = [0] * s3.READ_ATTEMPTS
    assert "cannot read" in failure_of(lambda: list(bucket.read("f/a")))


def test_server_that_hangs_fails_the_request_and_not_the_next(server, bucket, monkeypatch):
    server.before = lambda _: server.stopped.wait() and refusal(409, "Conflict")
    with monkeypatch.context() as patch:
        patch.setattr(s3, "REQUEST_SECONDS", 0.1)
        assert "no answer within" in failure_of(lambda: bucket.names("f"))
    server.before = lambda _: None
    assert not list(bucket.names("f"))


def test_concurrent_downloads_reuse_their_connections(server, bucket):
    def meet(request):
        connections.add(request.client_address)
        together.wait(30)

    connections, together = set(), Barrier(4)
    server.objects["one/f/a"], server.before = SMALL, meet
    with ThreadPoolExecutor(4) as threads:
        assert set(threads.map(lambda _: b"".join(bucket.read("f/a")), range(12))) == {SMALL}
    assert len(connections) == 4


@pytest.mark.slow
def test_upload_outlasts_a_server_that_stops_reading(server, bucket, monkeypatch):
    content = bytes(15 << 20)  # more than the sockets buffer
    monkeypatch.setattr(s3, "PART_BYTES", len(content) + 1)
    server.pause_seconds = 4
    bucket.create("f/a", [content])
    assert (len(server.requests), len(server.objects["one/f/a"])) == (1, len(content))


@pytest.mark.parametrize(
    ("answer", "kind"),
    [
        ((502, b"Bad Gateway", {}), TransientError),
        (refusal(503, "SlowDown"), TransientError),
        ((200, b"cut", {"Content-Length": 100}), TransientError),
        (refusal(403, "AccessDenied"), ArchiveError),
        (refusal(501, "NotImplemented"), ArchiveError),
    ],
)
def test_only_a_failure_that_may_pass_is_transient(server, bucket, answer, kind):
    server.before = lambda request: answer

    with pytest.raises(ArchiveError) as caught:
        list(bucket.read("f/a"))

    assert caught.type is kind


def test_a_server_that_is_down_is_transient(server, bucket):
    server.shutdown()
    server.server_close()

    with pytest.raises(TransientError, match="EndpointConnectionError"):
        bucket.names("f")
