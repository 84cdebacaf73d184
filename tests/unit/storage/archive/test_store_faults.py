"""Restores and `verify` on a store that lists badly, fails, or expires some objects."""

from threading import Event

import pytest

from tests.support.backup.fakes import MemoryBucket
from tests.support.backup.source import restored
from trouped.cli import troupectl
from trouped.cli.tools import backup
from trouped.storage.archive import patient_bucket
from trouped.storage.archive.catalog import list_chains
from trouped.storage.archive.errors import ArchiveError, TransientError
from trouped.storage.archive.retention import Retention, expire
from trouped.storage.archive.segment import segment_name
from trouped.storage.archive.snapshots import list_snapshots


@pytest.fixture
def bucket():
    return MemoryBucket()


@pytest.fixture
def states(source):
    """The state at each revision. Each has its own segment, and revision 6 a second snapshot."""
    states = {}
    for number in range(9):
        revision = source.put(value=b"%d" % number)
        states[revision] = source.state()
        source.archive()
        if revision == 6:
            source.snapshot()
    return states


@pytest.fixture
def command(bucket, monkeypatch, capfd):
    monkeypatch.setattr(backup, "open_bucket", lambda _: bucket)

    def run(name, *flags):
        return troupectl.run(["backup", name, "/", *flags]), *capfd.readouterr()

    return run


@pytest.mark.parametrize("unlisted", [[], [8], [7, 8, 9, 10]])
def test_listing_may_be_unsorted_and_incomplete(source, states, bucket, tmp_path, unlisted):
    bucket.unlisted = set(map(segment_name, unlisted))
    assert restored(bucket, tmp_path) == states[10]
    source.put()
    assert source.archive().head.sequence == 11


def test_verify_finds_damage_in_an_unlisted_segment(states, bucket, command):
    bucket.unlisted = {segment_name(10)}
    bucket.objects[segment_name(10)] = b"damaged"
    code, output, _ = command("verify")
    assert (code, segment_name(10) in output) == (1, True)


def test_verify_loads_every_snapshot(states, bucket, command):
    older, newer = (snapshot.name for snapshot in list_snapshots(bucket))
    bucket.objects[newer] = bucket.objects[older]
    code, output, _ = command("verify")
    assert (code, f"{newer} holds revision 1" in output) == (1, True)


def test_unreadable_object_blocks_only_what_needs_it(states, bucket, tmp_path, command):
    bucket.unreadable = {bucket.newest("snapshots"), segment_name(10)}
    assert restored(bucket, tmp_path, revision=9) == states[9]
    with pytest.raises(ArchiveError, match="error; the last restorable revision before it is 9"):
        restored(bucket, tmp_path)
    code, output, _ = command("verify")
    assert (code, output.count("input/output error")) == (1, 2)


def test_many_unreadable_segments_block_only_what_needs_them(
    source, states, bucket, tmp_path, command
):
    bucket.unreadable = set(map(segment_name, range(5, 11)))
    assert restored(bucket, tmp_path, revision=4) == states[4]
    with pytest.raises(ArchiveError, match="error; the last restorable revision before it is 6"):
        restored(bucket, tmp_path)

    unreadable, bucket.unreadable = bucket.unreadable, set()
    source.put()
    source.put()
    source.compact()
    assert source.archive().gap
    source.snapshot()
    bucket.unreadable = unreadable
    assert restored(bucket, tmp_path) == source.state()
    assert command("verify")[0] == 1


def test_unreadable_snapshot_that_is_ahead_of_the_segments_is_missed(source, bucket, tmp_path):
    source.put()
    bucket.unreadable = {source.snapshot().name}
    with pytest.raises(ArchiveError, match="last restorable revision before it is 1"):
        restored(bucket, tmp_path)


@pytest.fixture
def outage(bucket, monkeypatch):
    """`outage(first, count)` fails that many calls, from the given one on. It returns all calls."""
    monkeypatch.setattr(patient_bucket, "PAUSE_SECONDS", 0)
    monkeypatch.setattr("trouped.storage.archive.segment.PREFETCHED_SEGMENTS", 1)
    read, names = bucket.read, bucket.names

    def begin(first, count, kind=TransientError):
        calls = []

        def check():
            calls.append(None)
            if first <= len(calls) < first + count:
                raise kind("the server answered HTTP 502")

        def failing_read(name):
            data = b"".join(read(name))
            for half in (data[: len(data) // 2], data[len(data) // 2 :]):
                check()
                yield half

        bucket.read, bucket.names = failing_read, lambda *where: check() or names(*where)
        return calls

    return begin


@pytest.mark.parametrize("name", ["list", "verify", "export"])
def test_a_short_outage_at_any_moment_changes_no_result(states, command, outage, name):
    calls = outage(0, 0)
    expected = command(name)[:2]

    for first in range(1, len(calls) + 1, 1 if name == "list" else 4):
        outage(first, 6)
        code, output, errors = command(name)
        assert (code, output) == expected
        assert errors.count("trying again for 30 s") == 1


@pytest.mark.parametrize("kind", [TransientError, ArchiveError], ids=["down", "refusing"])
@pytest.mark.parametrize(("name", "exit_code"), [("list", 1), ("verify", 3), ("export", 1)])
def test_a_lasting_outage_is_not_damage(
    states, command, outage, monkeypatch, name, exit_code, kind
):
    monkeypatch.setattr(patient_bucket, "PATIENCE_SECONDS", 0)
    calls = outage(0, 0)
    command(name)

    for first in range(1, len(calls) - 4, 1 if name == "list" else 4):
        outage(first, 1 << 30, kind)
        code, output, errors = command(name)
        assert (code, output) == (exit_code, "")
        assert errors.endswith("destination is unavailable: the server answered HTTP 502\n")


def test_an_outage_that_ends_at_the_last_moment_is_not_damage(states, command, outage, monkeypatch):
    monkeypatch.setattr(patient_bucket, "PATIENCE_SECONDS", 0)
    calls = outage(0, 0)
    expected = command("verify")[:2]

    outage(len(calls) - 4, 1)

    assert command("verify")[:2] == expected


def test_an_outage_before_an_objects_first_byte_is_not_damage(states, bucket, outage):
    name = next(iter(bucket.names(patient_bucket.SNAPSHOTS)))
    outage(1, 1 << 30, ArchiveError)

    with pytest.raises(patient_bucket.OutageError):
        list(patient_bucket.PatientBucket(bucket, pytest.fail).read(name))


def test_restore_does_not_wait_for_a_download_that_it_does_not_need(states, bucket, tmp_path):
    read, released = bucket.read, Event()

    def hanging(name):
        if name == segment_name(5):
            released.wait()
        return read(name)

    bucket.read = hanging
    try:
        assert restored(bucket, tmp_path, revision=2) == states[2]
    finally:
        released.set()


@pytest.mark.parametrize("name", ["verify", "export"])
def test_objects_that_expire_during_a_command_are_not_damage(source, states, bucket, command, name):
    read = bucket.read

    def racing(wanted):
        if wanted.startswith("snapshots/"):
            bucket.read = read
            expire(bucket, Retention(1, 1), source.snapshot(), age_ms=1)
        return read(wanted)

    bucket.read = racing
    code, _, errors = command(name)
    assert (code, "expired meanwhile" in errors) == (0, True)


def test_interrupted_expiry_leaves_a_sound_backup(states, bucket, command):
    def delete_one(names):
        if names:
            del bucket.objects[names[0]]
            raise ArchiveError("interrupted")

    bucket.delete = delete_one
    for _ in range(3):
        with pytest.raises(ArchiveError, match="interrupted"):
            expire(bucket, Retention(1, 1), list_snapshots(bucket)[-1], age_ms=1)
        assert (command("verify")[0], list_chains(bucket)[0].start[0]) == (0, 6)
