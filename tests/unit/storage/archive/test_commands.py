"""`troupectl backup` on intact and damaged archives, and with bad input."""

import json

import pytest

from tests.support.backup.key_pairs import PLAIN, key_pair
from tests.support.backup.source import Source, state_of
from tests.support.member.backup import TROUPECTL
from tests.support.terminal import on_terminal
from trouped.base.redaction import redact_arguments
from trouped.cli.troupectl import run
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.batch import Op
from trouped.storage.archive.catalog import list_chains
from trouped.storage.archive.snapshots import list_snapshots
from trouped.storage.archive.urls import open_bucket
from trouped.storage.archive.v2 import TreeReplay
from trouped.storage.archive.verify import problems_of
from trouped.storage.bolt.reader import BoltFile
from trouped.storage.bolt.status import status_of
from trouped.storage.db.bump import bump_revision

pytestmark = pytest.mark.thorough

also_encrypted = pytest.mark.parametrize("keys", ["plain", "encrypted"], indirect=True)
DAMAGES = {
    "missing": lambda path: path.unlink(),
    "truncated": lambda path: path.write_bytes(path.read_bytes()[:-40]),
    "altered": lambda path: path.write_bytes(flipped(path.read_bytes())),
    "replaced": lambda path: path.write_bytes(max(path.parent.iterdir()).read_bytes()),
}


def flipped(data):
    middle = len(data) // 2
    return data[:middle] + bytes([data[middle] ^ 1]) + data[middle + 1 :]


@pytest.fixture
def keys(request, tmp_path):
    return key_pair(tmp_path / "key") if getattr(request, "param", "") == "encrypted" else PLAIN


@pytest.fixture
def source(tmp_path, bucket, keys):
    source = Source(tmp_path / "db", bucket, recipients=keys.recipients)
    source.snapshot()
    yield source
    source.store.close()


@pytest.fixture
def backup(source, keys, tmp_path, capfd):
    """Runs a command on an archive with one segment for each of the revisions 2 to 5."""
    for key in (b"a/1", b"a/2", b"b"):
        source.put(key, b"value of " + key)
        source.archive()
    source.apply(Op.DELETE_RANGE, pb.DeleteRangeRequest(key=b"a/", range_end=b"a0"))
    source.archive()

    def command(name, *flags, url=f"file://{tmp_path}/archive"):
        identity = keys.reader_flags if name != "list" else []
        code = run(["backup", name, url, *identity, *map(str, flags)])
        return code, *capfd.readouterr()

    return command


@also_encrypted
def test_list_and_verify(backup):
    assert "chain 1: revisions 1 to 5, " in backup("list")[1]
    assert json.loads(backup("list", "-w", "json")[1])[0]["last_revision"] == 5
    code, output, _ = backup("verify")
    assert (code, output[-5:]) == (0, ": OK\n")


@pytest.mark.e2e
@pytest.mark.parametrize(
    ("arguments", "drawn", "printed"),
    [
        ("verify", b"of 1 snapshots", b"chain 1: revisions 1 to 5"),
        ("restore --data-dir={}/new", b"4 of 4 segments", b"Restored revision 5"),
        ("restore --output={}/new", b"syncing", b"Restored revision 5"),
        ("export --to-revision=3", b"2 of 2 revisions", b"a/1\n"),
    ],
)
def test_terminal_gets_a_bar(backup, tmp_path, arguments, drawn, printed):
    words = arguments.format(tmp_path).split()
    code, output, screen = on_terminal(TROUPECTL, "backup", *words, tmp_path / "archive")
    assert (code, output[: len(printed)]) == (0, printed)
    assert drawn in screen
    assert b"loading the snapshot of revision 1\r\n" in screen


@pytest.mark.e2e
def test_missing_segment_is_reported_on_a_terminal(backup, tmp_path):
    sorted((tmp_path / "archive" / "segments").iterdir())[2].unlink()
    assert on_terminal(TROUPECTL, "backup", "verify", tmp_path / "archive")[:2] == (
        1,
        backup("verify")[1].encode(),
    )


def test_download_is_measured_against_the_size_of_the_object(backup, tmp_path):
    bucket, steps = open_bucket(f"file://{tmp_path}/archive"), []
    problems_of(bucket, list_chains(bucket)[0], tmp_path, print, lambda *step: steps.append(step))
    (size,) = [path.stat().st_size for path in (tmp_path / "archive" / "snapshots").iterdir()]
    assert steps[0] == ("downloading", size, size, "bytes")


@also_encrypted
def test_export_prints_deleted_keys(backup):
    assert backup("export", "--prefix=a/")[:2] == (0, "")
    _, output, _ = backup("export", "--prefix=a/", "--to-revision=4")
    assert output == "a/1\nvalue of a/1\na/2\nvalue of a/2\n"


@also_encrypted
@pytest.mark.parametrize(("flags", "restored"), [(["--to-revision=3"], 3), ([], 6)])
def test_restore_passes_the_revisions_of_a_forced_start(backup, source, tmp_path, flags, restored):
    source.store.begin()
    bump_revision(source.store, source.machine.progress, 10**9)
    source.machine.flush()
    source.store.commit()
    source.put()
    source.archive()
    source.snapshot()

    assert (
        f"as revision {2 * 10**9 + restored};"
        in backup("restore", *flags, "--data-dir", tmp_path / "new")[1]
    )
    assert backup("restore", *flags, "--output", tmp_path / "file")[0] == 0
    with BoltFile(tmp_path / "file") as file:
        assert status_of(file).revision == 10**9 + restored  # its restore adds the other billion


def test_a_restore_without_all_v2_keys_needs_consent(backup, tmp_path, monkeypatch):
    monkeypatch.setattr(TreeReplay, "apply", lambda tree, *_: setattr(tree, "is_incomplete", True))

    for flag in (f"--data-dir={tmp_path}/new", f"--output={tmp_path}/file"):
        code, _, errors = backup("restore", flag)
        assert (code, "add --allow-missing-v2-keys" in errors) == (1, True)
        assert backup("restore", flag, "--allow-missing-v2-keys")[0] == 0
    assert (backup("export")[0], backup("verify")[0]) == (0, 0)


@also_encrypted
def test_restore_to_a_snapshot_file_with_a_bump(backup, tmp_path):
    path = tmp_path / "out.db"
    flags = ("--to-revision=3", "--bump-revision=1000", "--mark-compacted", "--output", path)
    assert backup("restore", *flags)[0] == 0
    with BoltFile(path) as file:
        file.check_sha()
        assert status_of(file).revision == 1003
    assert "exists" in backup("restore", *flags)[2]


@pytest.mark.parametrize("damage", DAMAGES)
@also_encrypted
def test_damaged_segment_names_the_last_restorable_revision(backup, tmp_path, damage):
    DAMAGES[damage](tmp_path / "archive/segments/000000000004")
    before = set(tmp_path.iterdir())
    for flags in (("--data-dir", tmp_path / "a/b/new"), ("--output", tmp_path / "new")):
        code, _, errors = backup("restore", *flags)
        assert code == 1
        assert "Error: segments/000000000004 " in errors
        assert "the last restorable revision before it is 3\n" in errors
        assert set(tmp_path.iterdir()) == before
    code, output, _ = backup("verify")
    assert (code, "DAMAGED" in output) == (1, True)
    assert backup("restore", "--to-revision=3", "--data-dir", tmp_path / "new")[0] == 0
    assert [kv[0] for kv in state_of(tmp_path / "new/member/db")[0]] == [b"a/1", b"a/2"]


@pytest.mark.parametrize("damage", ["missing", "truncated", "altered"])
@also_encrypted
def test_damaged_snapshot_is_replaced_by_an_older_one(backup, source, tmp_path, damage):
    source.snapshot()
    older, newer = [tmp_path / "archive" / one.name for one in list_snapshots(source.bucket)]
    DAMAGES[damage](newer)
    assert backup("export")[:2] == (0, "b\nvalue of b\n")
    assert backup("verify")[0] == (damage != "missing")
    DAMAGES[damage](older)
    code, _, errors = backup("restore", "--data-dir", tmp_path / "new")
    assert (code, "revision is restorable" in errors) == (1, True)
    assert not (tmp_path / "new").exists()


@pytest.mark.parametrize(
    ("flags", "text"),
    [
        (["--to-revision=6"], "last restorable revision before that point is 5"),
        (["--to-revision=0"], "must be between 1 and"),
        (["--to-time=yesterday"], "not a time with a zone"),
        (["--to-time=2026-01-01T00:00:00"], "not a time with a zone"),
        (["--to-time=2001-01-01t00:00:00z"], "first restorable revision is 1"),
        (["--to-time=2001-01-01T00:00:00Z"], "first restorable revision is 1"),
        (["--to-time=2001-01-01T00:00:00Z", "--to-revision=2"], "choose one"),
        (["--mark-compacted=false", "--bump-revision=5"], "--mark-compacted contradicts"),
        (["--output=file"], "excludes --data-dir"),
    ],
)
def test_bad_flags_create_nothing(backup, tmp_path, flags, text):
    code, _, errors = backup("restore", "--data-dir", tmp_path / "new", *flags)
    assert code
    assert text in errors
    assert not (tmp_path / "new").exists()


def test_wal_dir_that_is_the_data_dir_is_refused(backup, tmp_path):
    code, _, errors = backup(
        "restore", "--data-dir", tmp_path / "new", "--wal-dir", tmp_path / "new"
    )
    assert (code, "must not be or contain" in errors, list(tmp_path.glob("new*"))) == (1, True, [])


def test_plain_path_works_and_a_missing_directory_is_named(backup, tmp_path):
    assert backup("verify", url=f"{tmp_path}/archive/")[0] == 0
    assert "is not a directory" in backup("list", url=f"file://{tmp_path}/nope")[2]


def test_directory_may_have_an_at_sign(backup, tmp_path):
    (tmp_path / "archive").rename(tmp_path / "a@b")
    assert backup("verify", url=f"file://{tmp_path}/a@b")[0] == 0


@pytest.mark.parametrize(
    "url",
    ["s3://id:se/hunter2@bucket/x", "s3://bucket/x?key=hunter2", "ftp://hunter2", "file://hunter2"],
)
def test_bad_url_is_refused_without_being_shown(backup, url):
    code, _, errors = backup("list", url=url)
    assert (code, "a backup URL" in errors, "hunter2" in errors) == (1, True, False)
    if url.startswith("s3"):
        assert "hunter2" not in str(redact_arguments(["--backup-url", url, f"--backup-url={url}"]))
