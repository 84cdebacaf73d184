"""Prefetching of Raft log and SQLite WAL pages that have left the page cache."""

import os
from pathlib import Path

import pytest

from tests.support.actors.applier import Bench, opening, put
from trouped.raft.state import Entry
from trouped.storage.fs.files import OsFiles
from trouped.storage.fs.read_ahead import (
    AHEAD_BYTES,
    AHEAD_BYTES_MAX,
    PIECE_BYTES,
    ReadAhead,
    begin_reading_at,
)
from trouped.storage.fs.write_behind import write_in_pieces
from trouped.storage.wal.log import Wal


def hints(offsets):
    given = []
    ahead = ReadAhead(lambda start, end: given.append((start, end)))
    for offset in offsets:
        ahead.advance(offset)
    return given


def bytes_read():
    """Return the bytes that this thread has read from disk."""
    words = Path("/proc/thread-self/io").read_text().split()
    return int(words[words.index("read_bytes:") + 1])


def evict(path):
    with path.open("rb") as file:
        file.read()  # pages on their way in would stay
        write_in_pieces(file.fileno())  # so would dirty ones, and tests have no fsync
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


@pytest.fixture
def disk(tmp_path):
    """A directory whose files can be evicted from the page cache."""
    if not Path("/proc/thread-self/io").exists():
        pytest.skip("this kernel does not count reads")
    probe = tmp_path / "probe"
    probe.write_bytes(bytes(AHEAD_BYTES))
    evict(probe)
    before = bytes_read()
    probe.read_bytes()
    if bytes_read() - before < AHEAD_BYTES:
        pytest.skip("this file system does not read through the page cache")
    return tmp_path


def test_small_writes_cost_few_hints_that_leave_no_gap():
    starts, ends = zip(*hints(range(0, 4 << 20, 300)), strict=True)

    assert starts == (0, *ends[:-1])
    assert ends[-1] >= (4 << 20) + AHEAD_BYTES - PIECE_BYTES
    assert len(starts) <= 1 + (4 << 20) // PIECE_BYTES


def test_hints_start_at_the_write_position_and_follow_a_reset():
    assert hints([200 << 20, 0, 0]) == [(200 << 20, (200 << 20) + AHEAD_BYTES), (0, AHEAD_BYTES)]


def test_large_writes_are_preceded_by_more_up_to_a_bound():
    assert hints([0, 2 << 20, 100 << 20])[1:] == [
        (2 << 20, (6 << 20) + AHEAD_BYTES),
        (100 << 20, (100 << 20) + AHEAD_BYTES_MAX),
    ]


def test_a_hint_makes_no_file(tmp_path):
    begin_reading_at(os.fsencode(tmp_path / "gone"), 0, PIECE_BYTES)

    assert not list(tmp_path.iterdir())


def test_appends_to_a_cold_segment_do_not_read_its_pages_one_by_one(disk):
    reads = []

    class Watched(OsFiles):
        def pwrite(self, descriptor, parts, offset):
            before = bytes_read()
            written = super().pwrite(descriptor, parts, offset)
            reads.append(bytes_read() - before)
            return written

    wal = Wal.create(disk / "wal", b"", Watched())
    evict(disk / "wal" / wal.segments[-1])
    reads.clear()

    for index in range(1, 1000):
        wal.append([Entry(1, index, bytes(3000))], None)
    wal.close()

    assert sum(map(bool, reads)) < 50  # of 730 pages


def test_commits_to_a_cold_sqlite_wal_do_not_read_pages_one_by_one(disk, monkeypatch):
    bench = Bench(disk)
    store = bench.actor._store
    bench.apply(opening())
    bench.apply(put(1, b"k", bytes(6 << 20)))
    assert store.restart_wal()
    evict(*disk.glob("data/member/db/*-wal"))
    reads = []

    def watched():
        before = bytes_read()
        store.commit()
        reads.append(bytes_read() - before)

    monkeypatch.setattr(bench.actor, "_commit", watched)

    for number in range(2, 102):
        bench.apply(put(number, b"k", bytes(30_000)))
    bench.reader.close()
    bench.actor.links.close()

    assert len(reads) == 100
    assert sum(reads) < store.wal_bytes() // 10
