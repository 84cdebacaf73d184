"""The Raft log after a power loss at any point: synced records survive, torn ones do not."""

import random
import shutil
import zlib
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from tests.support import effort, seeds
from tests.support.seeds import some
from tests.support.storage.power import Disk
from tests.support.storage.recording import (
    JOURNAL_NAME,
    Kind,
    RecordingFiles,
    open_journal,
    read_journal,
)
from tests.support.storage.wal_power import FailingFiles, read_all_back
from trouped.raft.state import ConfState, Entry, HardState, SnapshotMetadata
from trouped.storage.fs.files import OsFiles
from trouped.storage.wal import log
from trouped.storage.wal.errors import WalError, WalMissingError, WalSyncError
from trouped.storage.wal.log import Wal

pytestmark = pytest.mark.thorough

SEGMENT_BYTES = 16 << 10
Seen = tuple[HardState, SnapshotMetadata, tuple[tuple[int, int, int], ...]]


class UnsyncedFiles(RecordingFiles):
    """A disk that forgets to sync."""

    def fdatasync(self, descriptor: int) -> None:
        pass


class HastyFiles(OsFiles):
    """Skips syncs when opening images, whose own durability is not being tested."""

    def fdatasync(self, descriptor: int) -> None:
        pass

    def sync_directory(self, path: Path) -> None:
        pass


def seen(hard_state: HardState, snapshot: SnapshotMetadata, entries: list[Entry]) -> Seen:
    return hard_state, snapshot, tuple((e.index, e.term, zlib.crc32(e.data)) for e in entries)


def checksum(entry: Entry) -> int:
    return zlib.crc32(b"%d %d " % (entry.index, entry.term) + entry.data)


@dataclass
class Load:
    """A random workload on a Raft log, with the expected content after each step."""

    wal: Wal
    files: RecordingFiles
    chance: random.Random
    hard_state: HardState = field(default_factory=HardState)
    snapshot: SnapshotMetadata = field(default_factory=SnapshotMetadata)
    entries: list[Entry] = field(default_factory=list)
    states: list[Seen] = field(default_factory=list)
    retained_max: int = 0

    def step(self) -> None:
        chance = self.chance.random()
        if chance < 0.75:
            self.append()
        elif chance < 0.80:
            self.save_snapshot()
        elif chance < 0.82:
            self.install_snapshot()
        elif chance < 0.85:
            self.wal.release(self.snapshot.index, keep=2, retain=True)
            self.wal.retained.drop(len(self.wal.retained) - self.retained_max)
        else:
            self.wal.prepare_slice(4 << 10)
        if self.chance.random() < 0.6:
            self.wal.sync()
            self.files.journal.acknowledge("synced", len(self.states) - 1)

    def append(self) -> None:
        term = self.hard_state.term
        count = self.chance.choice((0, 1, 1, 1, 2, 5))
        if count and self.entries and self.chance.random() < 0.1:
            del self.entries[self.chance.randrange(len(self.entries)) :]
            term += 1
        last = self.entries[-1].index if self.entries else self.snapshot.index
        new = [
            Entry(term, last + 1 + i, self.chance.randbytes(self.chance.randint(0, 1500)))
            for i in range(count)
        ]
        self.entries += new
        self.hard_state = HardState(term, 1, self.snapshot.index)
        self.begin()
        self.wal.append(new, self.hard_state)

    def save_snapshot(self) -> None:
        if self.entries:
            kept = self.chance.randrange(len(self.entries))
            covered = self.entries[kept]
            for entry in self.entries[: kept + 1]:
                self.files.journal.acknowledge("committed", checksum(entry))
            self.entries = self.entries[kept + 1 :]
            self.take_snapshot(SnapshotMetadata(covered.index, covered.term, ConfState((1, 2))))

    def install_snapshot(self) -> None:
        last = self.entries[-1].index if self.entries else self.snapshot.index
        jump = self.chance.choice((5, 50))
        if self.entries and self.chance.random() < 0.5:
            jump = 0
        self.entries = []
        self.take_snapshot(SnapshotMetadata(last + jump, self.hard_state.term + 1))
        self.hard_state = HardState(self.hard_state.term + 1, 0, self.snapshot.index)
        self.begin()
        self.wal.append([], self.hard_state)

    def take_snapshot(self, snapshot: SnapshotMetadata) -> None:
        self.snapshot = snapshot
        self.begin()
        now = self.chance.random() < 0.5
        self.wal.save_snapshot(snapshot, now=now)
        if now:
            self.files.journal.acknowledge("synced", len(self.states) - 1)

    def begin(self) -> None:
        self.states.append(seen(self.hard_state, self.snapshot, self.entries))
        self.files.journal.acknowledge("begun", len(self.states) - 1)


def run_load(
    folder: Path, files: RecordingFiles, steps: int, seed: int, retained_max: int = 0
) -> list[Seen]:
    wal = Wal.create(folder / "wal", b"me", files, segment_bytes=SEGMENT_BYTES)
    wal.outgrows = seed % 2 == 0
    files.journal.acknowledge("created", 0)
    load = Load(wal, files, random.Random(seed), retained_max=retained_max)
    load.states.append(seen(HardState(), SnapshotMetadata(), []))
    for _ in range(steps):
        load.step()
    wal.close()
    return load.states


def verdict(disk: Disk, states: list[Seen], cut: int, seed: int, image: Path) -> str:
    """Open one image; return what is wrong with it, or nothing."""
    shutil.rmtree(image, ignore_errors=True)
    image.mkdir()
    disk.write_image(cut, seed, image)
    marks = disk.acknowledged(cut)
    try:
        wal, replay = Wal.open(image / "wal", HastyFiles(), segment_bytes=SEGMENT_BYTES)
    except WalMissingError:
        return "created and missing" if marks else ""
    except WalError as error:
        return f"does not open: {error}"
    found = seen(replay.hard_state, replay.snapshot, replay.entries)
    promised = max((value for label, value in marks if label == "synced"), default=0)
    begun = max((value for label, value in marks if label == "begun"), default=0)
    if found not in states[promised : begun + 1]:
        wal.close()
        return f"holds none of the states {promised} to {begun}"
    index = wal.last_index + 1
    wal.append([Entry(99, index, b"after")], None)
    wal.sync()
    wal.close()
    wal, again = Wal.open(image / "wal", HastyFiles(), segment_bytes=SEGMENT_BYTES)
    wal.close()
    if again.entries != [*replay.entries, Entry(99, index, b"after")]:
        return "does not go on"
    return ""


def failures(folder: Path, states: list[Seen], images: int) -> list[str]:
    disk = Disk(read_journal(folder / JOURNAL_NAME), folder)
    verdicts = [
        (cut, number, verdict(disk, states, cut, number, folder / "image"))
        for number, cut in enumerate(disk.cuts(images, seed=7))
    ]
    return [f"cut {cut} seed {number}: {text}" for cut, number, text in verdicts if text]


@pytest.mark.long
@pytest.mark.parametrize("seed", some([3, 4], 1))  # with 4 segments outgrow their size
def test_every_image_of_a_loaded_log_opens_with_all_that_was_acknowledged(
    tmp_path: Path, seed: int
) -> None:
    files = RecordingFiles(open_journal(tmp_path))

    states = run_load(tmp_path, files, steps=400, seed=seed)

    assert len(set(states)) > 200
    assert failures(tmp_path, states, images=300) == []


@pytest.mark.parametrize("images", [40, pytest.param(300, marks=pytest.mark.slow)])
def test_segments_that_are_only_allocated_survive_a_power_loss(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, images: int
) -> None:
    monkeypatch.setattr(log, "LARGE_RECORD_BYTES", 900)
    monkeypatch.setattr(log, "FILL_AHEAD_BYTES", 2048)

    states = run_load(tmp_path, RecordingFiles(open_journal(tmp_path)), steps=200, seed=4)

    assert any(event[0] == Kind.TRUNCATE for event in read_journal(tmp_path / JOURNAL_NAME))
    assert failures(tmp_path, states, images) == []


@pytest.mark.parametrize("images", [20, pytest.param(300, marks=pytest.mark.slow)])
def test_only_committed_entries_are_read_back_from_any_image(tmp_path: Path, images: int) -> None:
    states = run_load(tmp_path, RecordingFiles(open_journal(tmp_path)), 400, 3, retained_max=5)
    disk, image = Disk(read_journal(tmp_path / JOURNAL_NAME), tmp_path), tmp_path / "image"
    retained = read = 0

    for seed, cut in enumerate(filter(disk.acknowledged, disk.cuts(images, seed=7))):
        assert verdict(disk, states, cut, seed, image) == ""
        shutil.rmtree(image)
        disk.write_image(cut, seed, image)
        committed = {value for label, value in disk.acknowledged(cut) if label == "committed"}
        wal, _ = Wal.open(image / "wal", HastyFiles(), segment_bytes=SEGMENT_BYTES, retain=True)
        with closing(wal):
            retained += len(wal.retained)
            for index in range(1 + seed % 7, wal.last_index, 7):
                entries = read_all_back(wal, index)
                assert set(map(checksum, entries)) <= committed, f"cut {cut}, from {index}"
                read += len(entries)

    assert min(retained, read) > images


def test_a_log_that_does_not_sync_is_caught(tmp_path: Path) -> None:
    files = UnsyncedFiles(open_journal(tmp_path))

    states = run_load(tmp_path, files, steps=100, seed=3)

    assert failures(tmp_path, states, images=60) != []


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds.fresh(effort.scaled(20)))
def test_many_workloads_and_many_images(tmp_path: Path, seed: int) -> None:
    files = RecordingFiles(open_journal(tmp_path))

    states = run_load(tmp_path, files, steps=500, seed=1000 + seed, retained_max=seed % 3 * 2)

    assert failures(tmp_path, states, images=500) == []


def test_second_power_loss_while_opening(tmp_path: Path) -> None:
    files = RecordingFiles(open_journal(tmp_path))
    states = run_load(tmp_path, files, steps=120, seed=5)
    disk = Disk(read_journal(tmp_path / JOURNAL_NAME), tmp_path)
    wrong = []

    for number, cut in enumerate(disk.cuts(25, seed=9)):
        if not disk.acknowledged(cut):
            continue
        life = tmp_path / f"life{number}"
        disk.write_image(cut, number, life)
        base = {f"wal/{p.name}": p.read_bytes() for p in (life / "wal").iterdir()}
        second = RecordingFiles(open_journal(tmp_path / f"journal{number}"))
        wal, replay = Wal.open(life / "wal", second, segment_bytes=SEGMENT_BYTES)
        second.journal.acknowledge("synced", 0)
        wal.close()
        again = Disk(read_journal(tmp_path / f"journal{number}" / JOURNAL_NAME), life, base)
        opened = seen(replay.hard_state, replay.snapshot, replay.entries)
        for moment in range(len(again.events) + 1):
            # Until open() completes, any state that the first power loss allowed is correct.
            marks = disk.acknowledged(cut)
            low = max((value for label, value in marks if label == "synced"), default=0)
            allowed = [opened] if again.acknowledged(moment) else states[low:]
            target = tmp_path / "image"
            shutil.rmtree(target, ignore_errors=True)
            again.write_image(moment, number, target)
            wal, replay = Wal.open(target / "wal", HastyFiles(), segment_bytes=SEGMENT_BYTES)
            wal.close()
            if seen(replay.hard_state, replay.snapshot, replay.entries) not in allowed:
                wrong.append((number, cut, moment))

    assert wrong == []


def test_after_a_failed_sync_the_doubtful_tail_is_written_again_elsewhere(tmp_path: Path) -> None:
    files = FailingFiles(open_journal(tmp_path))
    wal = Wal.create(tmp_path / "wal", b"me", files, segment_bytes=SEGMENT_BYTES)
    wal.append([Entry(1, 1, b"durable")], HardState(1, 1, 0))
    wal.sync()
    wal.append([Entry(1, 2, b"doubtful")], HardState(1, 1, 1))
    files.failing = True
    with pytest.raises(WalSyncError):
        wal.sync()
    with pytest.raises(WalSyncError):
        wal.append([Entry(1, 3, b"")], None)
    wal.close()
    before = wal.segments
    files.failing = False

    wal, replay = Wal.open(tmp_path / "wal", files, segment_bytes=SEGMENT_BYTES)

    assert [entry.data for entry in replay.entries] == [b"durable", b"doubtful"]
    assert replay.hard_state == HardState(1, 1, 1)
    assert wal.segments[:-1] == before
    assert not (tmp_path / "wal" / "sync-failed").exists()
    disk = Disk(read_journal(tmp_path / JOURNAL_NAME), tmp_path)
    for seed in range(20):
        shutil.rmtree(tmp_path / "image", ignore_errors=True)
        disk.write_image(len(disk.events), seed, tmp_path / "image")
        _, found = Wal.open(tmp_path / "image/wal", HastyFiles(), segment_bytes=SEGMENT_BYTES)
        assert (found.hard_state, found.entries) == (replay.hard_state, replay.entries)
