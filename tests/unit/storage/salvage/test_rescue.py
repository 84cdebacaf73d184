"""What salvage recovers after particular kinds of damage."""

import errno
import os
import shutil

import pytest

from tests.support.durability.damage import overwrite
from tests.support.storage.salvaging import check_complete, check_honest, salvage
from tests.support.storage.stopped_member import MemberFiles, content_of
from trouped.etcdpb import rpc_pb2 as rpc
from trouped.kv.cluster import Member
from trouped.kv.v2.request import V2Request, Verb
from trouped.storage.db.database import PAGE_BYTES
from trouped.storage.salvage.report import Fate

pytestmark = pytest.mark.thorough

DATABASE = "member/db/db.0-0"


@pytest.fixture
def files(tmp_path):
    """A running member whose Raft log no longer has the keys."""
    files = MemberFiles(tmp_path / "running")
    files.enable_auth()
    files.propose(rpc.LeaseGrantRequest(ID=7, TTL=100))
    files.put(b"leased", lease=7)
    put_all(files, b"old")
    put_all(files, b"new")
    files.release_log()
    return files


def put_all(files, word):
    puts = (rpc.PutRequest(key=b"k/%03d" % n, value=b"%b-%03d" % (word, n)) for n in range(150))
    files.propose(*puts)


def root_offset(files, table):
    root = files.store.execute("SELECT rootpage FROM sqlite_schema WHERE name = ?", (table,)).get
    return ((root or 1) - 1) * PAGE_BYTES


def spoil(path, text):
    assert text in path.read_bytes()
    path.write_bytes(path.read_bytes().replace(text, b"?" + text[1:]))


def last_segment(data_dir):
    return max(data_dir.glob("member/wal/*.wal"))


@pytest.mark.parametrize(
    "table",
    ["sqlite_schema", "history", "key", "history_checksums", "progress", "session_results"],
)
def test_lost_root_page_costs_nothing(files, tmp_path, table):
    retried = files.put(b"retried")
    files.checkpoint()
    copy = files.copy(tmp_path / "copy", "db")
    (copy / f"{DATABASE}-wal").unlink()
    overwrite(copy / DATABASE, root_offset(files, table))
    files.append(retried)
    files.put(b"only in the Raft log")
    truth = files.stop()
    check_complete(salvage(files.copy(copy, "wal")), truth)


def test_keys_survive_the_loss_of_all_root_pages(files):
    end = root_offset(files, "history_zero_tail")
    truth = files.stop()
    overwrite(files.data_dir / DATABASE, 0, bytes(end))
    result = salvage(files.data_dir)
    check_honest(result, truth)
    assert result.content.keys_at() == truth.keys_at()


def test_lost_value_is_not_replaced_by_the_one_before(files):
    truth = files.stop()
    spoil(files.data_dir / DATABASE, b"new-070")
    result = salvage(files.data_dir)
    check_honest(result, truth)
    assert result.named == {b"k/070": Fate.LOST}
    assert result.revisions == [(223, 223)]
    assert result.content.compact_revision > 223


def test_lost_value_is_found_in_the_raft_log(files):
    files.put(b"k/070", b"recent")
    truth = files.stop()
    spoil(files.data_dir / DATABASE, b"recent")
    check_complete(salvage(files.data_dir), truth)


@pytest.mark.parametrize("next_key", [b"short", b"long"])
@pytest.mark.parametrize("checksum_page", ["zeroed", "stale"])
@pytest.mark.parametrize("progress_page", ["intact", "altered", "zeroed"])
def test_long_value_without_its_checksum_is_doubted(
    tmp_path, progress_page, checksum_page, next_key
):
    files = MemberFiles(tmp_path / "member")
    path, checksums = files.data_dir / DATABASE, root_offset(files, "history_checksums")
    progress = root_offset(files, "progress")
    files.put(b"long", b"o" * (PAGE_BYTES + 500))
    files.checkpoint()
    earlier = path.read_bytes()
    files.put(b"long")
    files.compact(3)
    files.put(b"long", b"n" * (PAGE_BYTES + 500))  # reuses the overflow page
    files.put(next_key)
    files.release_log()
    files.stop()
    overflow = earlier.rindex(b"o" * 1000) // PAGE_BYTES * PAGE_BYTES
    assert b"n" * 1000 in path.read_bytes()[overflow:][:PAGE_BYTES]
    for offset in (overflow, checksums):
        overwrite(path, offset, earlier[offset:][:PAGE_BYTES])
    if checksum_page == "zeroed":
        overwrite(path, checksums)
    if progress_page == "altered":
        overwrite(path, progress + 100, b"unused space")
    elif progress_page == "zeroed":
        overwrite(path, progress)
    result = salvage(files.data_dir)
    assert (result.is_complete, result.named) == (False, {b"long": Fate.DOUBTFUL})


def test_long_value_is_confirmed_without_the_root_page_of_the_checksums(files):
    files.put(b"long", b"v" * 3 * PAGE_BYTES)
    files.release_log()
    root = root_offset(files, "history_checksums")
    truth = files.stop()
    overwrite(files.data_dir / DATABASE, root)
    check_complete(salvage(files.data_dir), truth)


def test_txn_that_compares_a_lost_value_is_unconfirmed(files, tmp_path):
    copy = files.copy(tmp_path / "copy", "db")
    (copy / f"{DATABASE}-wal").unlink()
    spoil(copy / DATABASE, b"new-070")
    files.put(b"independent")
    put = rpc.RequestOp(request_put=rpc.PutRequest(key=b"k/001", value=b"won"))
    compare = rpc.Compare(key=b"k/070", target="VALUE", value=b"new-070")
    files.propose(rpc.TxnRequest(compare=[compare], success=[put]))
    truth = files.stop()
    result = salvage(files.copy(copy, "wal"))
    check_honest(result, truth)
    assert result.named == {b"k/070": Fate.LOST, b"k/001": Fate.UNCONFIRMED}


def test_bad_sector_costs_only_its_rows(files, monkeypatch):
    truth, path, pread = files.stop(), files.data_dir / DATABASE, os.pread
    bad = path.read_bytes().index(b"new-070")

    def failing(descriptor, length, offset):
        if os.path.samestat(os.fstat(descriptor), path.stat()) and offset <= bad < offset + length:
            raise OSError(errno.EIO, "Input/output error")
        return pread(descriptor, length, offset)

    monkeypatch.setattr(os, "pread", failing)
    result = salvage(files.data_dir)
    check_honest(result, truth)
    assert b"k/070" in result.named
    assert len(result.values()) > 75


@pytest.mark.parametrize("older", ["db.0-0", "db.0-0-wal", "first pages"])
def test_files_copied_at_different_times_lose_nothing(files, tmp_path, older):
    first = files.copy(tmp_path / "first") / "member/db"
    put_all(files, b"newer")
    files.checkpoint()
    files.put(b"k/149", b"newest")
    copy = files.copy(tmp_path / "copy")
    if older == "first pages":
        overwrite(copy / DATABASE, 0, (first / "db.0-0").read_bytes()[: 8 * PAGE_BYTES])
    else:
        shutil.copy(first / older, copy / "member/db")
    check_complete(salvage(copy), files.stop())


def test_real_state_is_preferred_to_a_newer_mix(files, tmp_path):
    copy, copied = files.copy(tmp_path / "copy"), content_of(files.store)
    files.put(b"k/000", b"long" * 1000)
    files.checkpoint()
    files.put(b"k/001")
    shutil.copy(files.data_dir / f"{DATABASE}-wal", copy / "member/db")
    result = salvage(copy)
    check_honest(result, files.stop())
    assert result.content.keys_at() == copied.keys_at()
    assert {b"k/000", b"k/001"} <= set(result.named)


@pytest.mark.parametrize("lost", [b"first", b"last"])
def test_applied_entry_is_not_needed(files, lost):
    files.put(b"first")
    files.put(b"last")
    truth = files.stop()
    spoil(last_segment(files.data_dir), lost)
    check_complete(salvage(files.data_dir), truth)


@pytest.mark.parametrize("lost", [b"first", b"last"])
def test_lost_entry_is_reported_and_the_others_are_applied(files, tmp_path, lost):
    copy = files.copy(tmp_path / "copy", "db")
    for key in (b"first", b"second", b"last"):
        files.put(key)
    truth = files.stop()
    spoil(last_segment(files.copy(copy, "wal")), lost)
    result = salvage(copy)
    check_honest(result, truth)
    assert set(truth.keys_at()) - set(result.values()) == {lost}
    assert result.content.revision >= truth.revision


def test_write_after_a_lost_entry_gets_an_unused_revision(files, tmp_path):
    copy = files.copy(tmp_path / "copy", "db")
    files.put(b"before")
    files.put(b"k/000", b"spoiled")
    files.put(b"k/000", b"later")
    files.put(b"created", lease=7)
    files.propose(rpc.DeleteRangeRequest(key=b"k/001"))
    truth = files.stop()
    spoil(last_segment(files.copy(copy, "wal")), b"spoiled")
    result = salvage(copy)
    found, right = result.content.keys_at(), truth.keys_at()
    changed, created = found[b"k/000"], found[b"created"]
    assert result.values() == {key: row.value for key, row in right.items()}
    assert truth.revision < changed.revision < created.revision
    assert changed.create_revision == right[b"k/000"].create_revision
    assert (created.create_revision, created.lease) == (created.revision, 7)
    assert found[b"before"] == right[b"before"]


def test_uncommitted_entry_of_a_cluster_is_unconfirmed(files, tmp_path):
    files.add_member(Member(2, "other", ("http://localhost:2",)))
    copy = files.copy(tmp_path / "copy", "db")
    files.put(b"committed")
    files.put(b"in flight")
    result = salvage(files.copy(copy, "wal"))
    assert result.content == files.stop()
    assert result.named == {b"in flight": Fate.UNCONFIRMED}


def test_raft_log_in_another_directory(files, tmp_path):
    truth = files.stop()
    (files.data_dir / "member/wal").rename(tmp_path / "wal")
    result = salvage(files.data_dir)
    assert (result.content, result.is_complete) == (truth, False)
    assert "--wal-dir" in result.text
    check_complete(salvage(files.data_dir, tmp_path / "wal"), truth)


def test_raft_log_of_another_cluster_is_not_applied(files, tmp_path):
    truth, other = files.stop(), MemberFiles(tmp_path / "other", session=99)
    for _ in range(30):
        other.put(b"foreign")
    other.stop()
    result = salvage(files.data_dir, other.data_dir / "member/wal")
    assert (result.content, result.is_complete) == (truth, False)
    assert "belongs to another database" in result.text


def test_lost_lease_is_created_again(files):
    offset, truth = root_offset(files, "leases"), files.stop()
    overwrite(files.data_dir / DATABASE, offset)
    result = salvage(files.data_dir)
    check_honest(result, truth)
    assert result.content.leases == {7: 3600}


@pytest.mark.parametrize("marker", ["diverged", "dispute", "rolled-back", "damaged"])
def test_only_the_marker_of_damage_can_be_refuted(files, marker):
    truth = files.stop()
    (files.data_dir / "member" / marker).touch()
    result = salvage(files.data_dir)
    assert (result.content, result.is_complete) == (truth, marker == "damaged")


@pytest.mark.parametrize("current", ["db.0-0", "db.2-9", "nonsense"])
def test_newest_database_is_used(files, tmp_path, current):
    copy = files.copy(tmp_path / "copy", "db")
    files.put(b"later")
    files.release_log()
    truth = files.stop()
    shutil.copy(files.data_dir / DATABASE, copy / "member/db/db.2-9")
    (copy / "member/db/CURRENT").write_text(current)
    set_aside = (files.copy(copy, "wal") / "member").rename(tmp_path / "set-aside-1")
    check_complete(salvage(set_aside), truth)


@pytest.mark.parametrize("page_bytes", [4096, 16384])
def test_page_size_is_found_without_the_header(tmp_path, monkeypatch, page_bytes):
    monkeypatch.setattr("trouped.storage.db.database.PAGE_BYTES", page_bytes)
    files = MemberFiles(tmp_path / "member")
    assert files.store.page_bytes == page_bytes
    files.put(b"long" * 1500, b"value" * 4000)
    files.release_log()
    truth = files.stop()
    overwrite(files.data_dir / DATABASE, 0)
    check_complete(salvage(files.data_dir), truth)


def set_v2(files, path, value, expires=0):
    files.propose(V2Request(Verb.SET, path, value=value, expires=expires, unguarded=True))


def test_v2_keys_come_from_the_database_and_the_raft_log(files, tmp_path):
    set_v2(files, b"/d/stored", b"long" * 5000, expires=1 << 62)
    set_v2(files, b"/d/_hidden/empty", b"")
    files.release_log()
    copy = files.copy(tmp_path / "copy", "db")
    set_v2(files, b"/logged", b"v")
    truth = files.stop()
    assert len(truth.v2[1]) == 5
    check_complete(salvage(files.copy(copy, "wal")), truth)


@pytest.mark.parametrize("table", ["v2_node", "v2_state"])
def test_damaged_v2_table_is_reported(files, table):
    set_v2(files, b"/d/key", b"v")
    files.release_log()
    files.propose(rpc.DeleteRangeRequest(key=b"absent"))
    offset = root_offset(files, table)
    truth = files.stop()
    overwrite(files.data_dir / DATABASE, offset)
    for segment in files.data_dir.glob("member/wal/*.wal"):
        segment.unlink()
    result = salvage(files.data_dir)
    assert "v2 keys may be lost" in result.text
    assert result.content.v2[0] == truth.v2[0]
