"""DirectoryBucket on a file system that fails, hangs, fills or is unmounted."""

import errno
import os
import threading

import pytest

from trouped.storage.archive import directory
from trouped.storage.archive.errors import ArchiveError, NameTakenError
from trouped.storage.fs import timed_calls

OPERATIONS = {
    "create": lambda bucket: bucket.create("f/b", [b"b"]),
    "read": lambda bucket: list(bucket.read("f/a")),
    "names": lambda bucket: bucket.names("f"),
    "delete": lambda bucket: bucket.delete(["f/a"]),
}


@pytest.fixture
def root(tmp_path, bucket):
    bucket.create("f/a", [b"a"])
    return tmp_path / "archive"


def files_in(root):
    return sorted(str(path.relative_to(root)) for path in root.rglob("*") if path.is_file())


@pytest.mark.parametrize("operation", OPERATIONS)
def test_unmounted_volume_is_not_taken_for_an_empty_one(bucket, root, operation):
    root.rename(root.with_name("volume"))
    root.mkdir()
    with pytest.raises(ArchiveError, match="unmounted") as caught:
        OPERATIONS[operation](bucket)
    assert caught.type is ArchiveError
    assert not list(root.iterdir())


def test_volume_that_is_replaced_during_an_upload_fails_it(bucket, root):
    def chunks():
        yield b"b"
        root.rename(root.with_name("volume"))
        root.mkdir()

    with pytest.raises(ArchiveError, match="unmounted"):
        bucket.create("f/b", chunks())


@pytest.mark.parametrize(
    ("call", "code", "reason"),
    [
        ("fsync", errno.EIO, "input/output error"),
        ("link", errno.EROFS, "read-only file system"),
        ("link", errno.EPERM, "must support hard links"),
    ],
)
def test_failed_upload_leaves_nothing(bucket, root, monkeypatch, call, code, reason):
    def fail(*_):
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(os, call, fail)
    with pytest.raises(ArchiveError, match=f"cannot write .*f/b: .*{reason}"):
        bucket.create("f/b", [b"b"])
    assert files_in(root) == ["f/a"]


def test_failure_of_the_source_is_not_blamed_on_the_destination(bucket, root):
    def chunks():
        yield b"b"
        raise OSError("the source failed")

    with pytest.raises(OSError, match="the source failed"):
        bucket.create("f/b", chunks())
    assert files_in(root) == ["f/a"]


def test_link_that_nfs_repeats_is_a_success(bucket, root, monkeypatch):
    link = os.link
    monkeypatch.setattr(os, "link", lambda *paths: (link(*paths), link(*paths)))
    bucket.create("f/b", [b"b"])
    with pytest.raises(NameTakenError):
        bucket.create("f/b", [b"b"])


def test_abandoned_files_make_room_on_a_full_disk(bucket, root, monkeypatch):
    old, recent = root / "partial/old", root / "partial/recent"
    old.touch()
    recent.touch()
    os.utime(old, (0, 0))
    monkeypatch.setattr(directory.OsFiles, "free_bytes", lambda *_: 0 if old.exists() else 1 << 40)
    bucket.create("f/b", [b"b"])
    assert files_in(root) == ["f/a", "f/b", "partial/recent"]
    old.touch()
    with pytest.raises(ArchiveError, match="nearly full"):
        bucket.create("f/c", [b"c"])


def test_calls_that_hang_fail_and_their_number_is_bounded(bucket, root, monkeypatch):
    monkeypatch.setattr(timed_calls, "_abandoned", set())
    monkeypatch.setattr(timed_calls, "ABANDONED_MAX", len(OPERATIONS))
    released, identity = threading.Event(), bucket._identity
    with monkeypatch.context() as patch:
        patch.setattr(directory, "CALL_SECONDS", 0.02)
        patch.setattr(bucket, "_identity", lambda: released.wait() and identity())
        for operation in OPERATIONS.values():
            with pytest.raises(ArchiveError, match="no answer within"):
                operation(bucket)
        with pytest.raises(ArchiveError, match="4 earlier calls still hang"):
            bucket.identity()
    threads = list(timed_calls._abandoned)
    released.set()
    for thread in threads:
        thread.join()
    assert not list((root / "partial").iterdir())
    bucket.create("f/b", [b"b"])
