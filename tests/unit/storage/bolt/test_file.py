"""bbolt files: byte compatibility with etcd, trees of every shape, and corruption."""

import random
import subprocess
from collections.abc import Iterator
from pathlib import Path

import apsw
import pytest

from tests.support.storage.bolt_file import Buckets, rows, written
from trouped.etcdpb.kv_pb2 import KeyValue
from trouped.pytest_trouped.member import distro_binary
from trouped.storage.bolt.pages import BRANCH_PAGE, HEADER, LEAF, BoltError
from trouped.storage.bolt.reader import BoltFile
from trouped.storage.bolt.records import (
    change_lengths_sql,
    decode_changes,
    encode_changes,
    revision_key,
)
from trouped.storage.bolt.status import status_of
from trouped.storage.bolt.writer import PAGE_BYTES

pytestmark = pytest.mark.thorough

ETCDUTL = distro_binary("etcdutl")
ONE_PER_LEAF = 3900  # the size of a value that nearly fills a page


def read(path: Path) -> Buckets:
    with BoltFile(path) as file:
        file.check_sha()
        return [(name, list(file.entries(name))) for name in file.buckets]


def pages(path: Path) -> Iterator[tuple[int, int, int]]:
    """Yield (number, kind, elements) of each page."""
    data = path.read_bytes()
    place = 0
    while place + PAGE_BYTES <= len(data):
        number, kind, count, overflow = HEADER.unpack_from(data, place)
        assert number * PAGE_BYTES == place
        yield number, kind, count
        place += (overflow + 1) * PAGE_BYTES


def test_pages_are_bytes_for_byte_what_bbolt_writes(tmp_path: Path) -> None:
    path = written(tmp_path / "db", [(b"key", []), (b"meta", [(b"a", b"xy"), (b"bc", b"")])])

    data = path.read_bytes()
    assert len(data) == 5 * PAGE_BYTES + 32
    assert data[72:80].hex() == "46c0965654f94ffd"
    leaf = data[4 * PAGE_BYTES :]
    assert leaf[:16].hex() == "04000000000000000200020000000000"
    assert leaf[16:48] == b"".join(
        number.to_bytes(4, "little") for number in (0, 32, 1, 2, 0, 19, 2, 0)
    )
    assert leaf[48:56] == b"axybc\0\0\0"


def test_a_change_is_byte_for_byte_what_etcd_writes() -> None:
    revision, sub = 3, 1

    put, deleted = encode_changes(
        [(revision << 24 | sub, b"a", 2, 2, 300, b"x"), (revision << 24 | sub, b"a", 0, 0, 0, b"")]
    )

    assert put[1].hex() == "0a01611002180320022a017830ac02"
    assert deleted == (bytes.fromhex("00000000000000035f000000000000000174"), b"\n\x01a")


def test_sql_predicts_the_lengths_of_encoded_changes() -> None:
    edges = [(1 << bits) + step for bits in range(0, 63, 7) for step in (-1, 0)]
    changes = [(2 << 24, b"k", n, n, n, b"") for n in (*edges, -1, -(1 << 63), (1 << 63) - 1)]
    changes += [(n << 24 | 1, bytes(n), 1, 1, 0, bytes(n)) for n in edges[:8]]
    database = apsw.Connection(":memory:")
    database.execute("CREATE TABLE history (id, key, create_revision, version, lease, value)")
    database.executemany("INSERT INTO history VALUES (?, ?, ?, ?, ?, ?)", changes)

    lengths = database.execute(f"SELECT {change_lengths_sql()} FROM history").fetchall()

    entries = list(encode_changes(changes))
    assert lengths == [(len(key), len(value)) for key, value in entries]


def test_no_field_of_a_change_leaks_into_the_next() -> None:
    changes = [
        (2 << 24, b"a", 2, 1, 300, b"x"),
        (3 << 24, b"a", 2, 2, 0, b""),
        (3 << 24 | 1, b"b", 3, 1, -1, bytes(100_000)),
        (4 << 24, b"b", 0, 0, 0, b""),
    ]

    decoded = decode_changes([*encode_changes(changes), (revision_key(9), b"")])

    assert list(decoded) == [*changes, (9 << 24, b"", 0, 1, 0, b"")]


def test_no_message_keeps_the_values_of_many_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    """A protobuf message frees its old values only when it is dropped."""
    made = []
    monkeypatch.setattr(
        "trouped.storage.bolt.records.KeyValue", lambda: made.append(KeyValue()) or made[-1]
    )

    entries = list(encode_changes((n << 24, b"k", 2, 1, 0, bytes(1000)) for n in range(1000)))

    assert 10 < len(entries) / len(made) < 100


def test_the_hash_of_an_empty_store_is_etcds(tmp_path: Path) -> None:
    with BoltFile(written(tmp_path / "db", [(b"key", []), (b"meta", [])])) as file:
        assert status_of(file).hash == 0xD102F6EC


@pytest.mark.e2e
@pytest.mark.parametrize(
    "buckets",
    [
        [(b"key", []), (b"meta", [])],
        [(b"key", rows(1, 3 * PAGE_BYTES)), (b"meta", [(b"a", b"")])],
        [(b"key", rows(1, PAGE_BYTES - 16 - 16 - 17 - 15)), (b"meta", [])],
        [(b"key", rows(5000)), (b"lease", rows(3)), (b"meta", [])],
        [(b"key", rows(250, ONE_PER_LEAF)), (b"meta", [])],
        [(b"key", rows(50, PAGE_BYTES)), (b"meta", [])],
    ],
    ids=["empty", "overflow", "full page", "one level of branches", "two levels", "shared leaves"],
)
def test_what_is_written_is_read_again(buckets: Buckets, tmp_path: Path) -> None:
    path = written(tmp_path / "db", buckets)

    assert read(path) == buckets
    assert all(count > 1 for _, kind, count in pages(path) if kind == BRANCH_PAGE)
    if ETCDUTL is not None:
        status = subprocess.run(
            [ETCDUTL, "snapshot", "status", path], capture_output=True, text=True, check=True
        )
        with BoltFile(path) as file:
            assert status.stdout.startswith(f"{status_of(file).hash:x}, ")


@pytest.mark.long
def test_no_branch_has_a_single_child_however_many_leaves_there_are(tmp_path: Path) -> None:
    for count in range(118, 245):  # around one and two full branches
        path = written(tmp_path / "db", [(b"key", rows(count, ONE_PER_LEAF))])

        assert all(count > 1 for _, kind, count in pages(path) if kind == BRANCH_PAGE)
    assert len(read(path)[0][1]) == 244


@pytest.mark.parametrize("size", [256, 2100, 4096, 10_000, 70_000])
def test_values_of_any_size_leave_little_padding(size: int, tmp_path: Path) -> None:
    entries = rows(2_000_000 // size, size)

    path = written(tmp_path / "db", [(b"key", entries)])

    assert path.stat().st_size < 1.1 * sum(LEAF.size + len(k) + len(v) for k, v in entries)


def test_large_keys_share_a_branch_that_outgrows_its_page(tmp_path: Path) -> None:
    buckets = [(b"users", [(b"%05d" % number + b"k" * 5000, b"") for number in range(7)])]

    path = written(tmp_path / "db", buckets)

    assert read(path) == buckets
    assert all(count > 1 for _, kind, count in pages(path) if kind == BRANCH_PAGE)


def test_damage_gives_a_one_line_error_or_a_sha_mismatch(tmp_path: Path) -> None:
    path = written(tmp_path / "db", [(b"key", rows(300)), (b"meta", [(b"a", b"b")])])
    whole = path.read_bytes()
    chance = random.Random(7)

    for _ in range(300):
        damaged = bytearray(whole)
        damaged[chance.randrange(len(whole))] ^= 1 << chance.randrange(8)
        path.write_bytes(damaged)

        with pytest.raises(BoltError, match=r"^[^\n]+$"):
            read(path)


@pytest.mark.parametrize("size", [0, 1, 31, 4095, 4096, 8192, 12_288, 20_000])
def test_truncated_file_gives_a_one_line_error(size: int, tmp_path: Path) -> None:
    path = written(tmp_path / "db", [(b"key", rows(300))])
    path.write_bytes(path.read_bytes()[:size])

    with pytest.raises(BoltError, match=r"^(not a snapshot|snapshot file corrupted): [^\n]+$"):
        read(path)


def test_a_tree_that_leads_back_to_itself_is_an_error(tmp_path: Path) -> None:
    path = written(tmp_path / "db", [(b"key", rows(300))])
    data = bytearray(path.read_bytes())
    (branch,) = (number for number, kind, _ in pages(path) if kind == BRANCH_PAGE)
    data[branch * PAGE_BYTES + 16 + 8] = branch
    path.write_bytes(data)

    with BoltFile(path) as file, pytest.raises(BoltError, match="used twice"):
        list(file.entries(b"key"))


def test_second_meta_page_is_used_if_the_first_is_bad(tmp_path: Path) -> None:
    path = written(tmp_path / "db", [(b"key", rows(3))])
    path.write_bytes(bytes(PAGE_BYTES) + path.read_bytes()[PAGE_BYTES:])

    with BoltFile(path) as file:
        assert list(file.entries(b"key")) == rows(3)
