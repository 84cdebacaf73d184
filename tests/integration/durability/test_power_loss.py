"""Power loss at any point in a member's run: every acknowledged write must survive.

One run under load is recorded (tests/support/durability/recorded.py). From it, disk images are
built for power losses at random points and right after each kind of event
(tests/support/storage/power). The member's recovery code runs on each image in this process
(image.py), and a whole member starts on a few of them. The same check must catch a disk that
ignores one kind of sync.
"""

import os
import re
import shutil
import tempfile
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support import effort, seeds
from tests.support.durability.image import States, Truth, revision_of, verdict
from tests.support.durability.recorded import FLAGS, SCALE, record_life
from tests.support.storage.power import Disk
from tests.support.storage.recording import (
    JOURNAL_NAME,
    Kind,
    read_journal,
    recording,
)
from trouped.etcdpb import rpc_pb2 as pb
from trouped.pytest_trouped.client import Client, paged
from trouped.pytest_trouped.member import Member
from trouped.storage.fs.files import SCALE_VARIABLE
from trouped.storage.maintenance.checkpoint import Checkpointer

pytestmark = pytest.mark.e2e

SECONDS, SECONDS_SLOW = 2.0, 5.0
IMAGES, IMAGES_SLOW = 200, effort.scaled(1500)
STARTS, STARTS_SLOW = 2, effort.scaled(10, least=3)
AGAIN, AGAIN_SLOW = 3, effort.scaled(20, least=4)
IMAGES_OF_A_BAD_DISK = 40


@dataclass(frozen=True)
class Life:
    """A recorded run: its disk operations and its acknowledged history."""

    disk: Disk
    truth: Truth

    def cuts(self, count: int, seed: int, disk: Disk | None = None) -> list[int]:
        """Return power-loss points: half random, half spread evenly over the kinds of event."""
        disk = disk or self.disk
        return sorted(disk.cuts(count // 2, seed) + disk.rare_cuts(count - count // 2, seed))


@pytest.fixture(scope="module")
def life(tmp_path_factory: pytest.TempPathFactory) -> Life:
    return record_run(tmp_path_factory.mktemp("life"), SECONDS, seed=1)


def record_run(folder: Path, seconds: float, seed: int) -> Life:
    """Record a run that lasts until every kind of event has happened."""
    disk = record_life(folder, seconds, seed, lambda so_far: not missing(so_far))
    return Life(disk, Truth(disk.acknowledged(len(disk.events))))


@pytest.fixture
def image(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A directory for disk images, in memory if possible, since they need not be durable."""
    monkeypatch.setenv(SCALE_VARIABLE, SCALE)
    memory = Path("/dev/shm")
    folder = Path(tempfile.mkdtemp(dir=memory if os.access(memory, os.W_OK) else None))
    yield folder / "image"
    shutil.rmtree(folder)


def write_image(disk: Disk, cut: int, seed: int, target: Path) -> Path:
    """Write an image in place of the last one; return its data directory."""
    shutil.rmtree(target, ignore_errors=True)
    target.mkdir()
    disk.write_image(cut, seed, target)
    return target / "m1.etcd"


def failures(life: Life, disk: Disk, cuts: Sequence[int], image: Path) -> Iterator[str]:
    """Recover from an image at each cut, and yield a description of each failure."""
    states = States()
    for seed, cut in enumerate(cuts):
        data_dir = write_image(disk, cut, seed, image)
        if text := verdict(data_dir, life.truth, disk.acknowledged(cut), states):
            yield f"cut {cut} seed {seed}: {text}"


def caught(life: Life, disk: Disk, image: Path) -> bool:
    """Return whether any image of a faulty disk fails the check, trying several sets of cuts."""
    tries = (life.cuts(IMAGES_OF_A_BAD_DISK, seed, disk) for seed in range(10))
    return any(True for cuts in tries for _ in failures(life, disk, cuts, image))


def events_of(disk: Disk, kind: Kind, pattern: str) -> list[int]:
    """Return the numbers of the events of a kind on files or folders whose path matches."""
    paths: dict[int, str] = {}
    found = []
    for number, event in enumerate(disk.events):
        subject = event[1]
        if event[0] == Kind.OPEN:
            paths[subject] = event[2]
        if event[0] == kind and re.search(pattern, str(paths.get(subject, subject))):
            found.append(number)
    return found


def missing(disk: Disk) -> dict[str, int]:
    """Return the kinds of file activity that the run has not exercised often enough."""
    labels = Counter(label for label, _ in disk.acknowledged(len(disk.events)))
    starts_of_log = [
        n for n in events_of(disk, Kind.WRITE, r"/db\.0-0-wal$") if disk.events[n][2] == 0
    ]
    happened = {
        **{label: (labels[label], 2) for label in ("put", "delete", "compact", "read")},
        "segments begun": (len(events_of(disk, Kind.RENAME, r"\.next$")), 5),
        "segments released": (len(events_of(disk, Kind.RENAME, r"\.wal$")), 2),
        "checkpoints": (len(events_of(disk, Kind.SYNC_END, r"/db\.0-0$")), 3),
        "SQLite WAL resets": (len(starts_of_log), 3),
    }
    return {what: often for what, (often, least) in happened.items() if often < least}


@pytest.mark.long
def test_every_image_starts_with_all_that_was_acknowledged(life: Life, image: Path) -> None:
    cuts = life.cuts(IMAGES, seed=1)

    wrong = list(failures(life, life.disk, cuts, image))

    assert missing(life.disk) == {}
    assert sum(bool(life.disk.acknowledged(cut)) for cut in cuts) >= IMAGES / 2
    assert wrong == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds.fresh(2))
def test_many_images_of_longer_runs(tmp_path: Path, image: Path, seed: int) -> None:
    life = record_run(tmp_path, SECONDS_SLOW, seed=100 + 10 * seed)

    wrong = list(failures(life, life.disk, life.cuts(IMAGES_SLOW, seed), image))

    writes = len(life.truth.writes)
    print(f"{IMAGES_SLOW} images of {writes} writes: {len(wrong)} wrong")  # noqa: T201
    assert missing(life.disk) == {}
    assert wrong == []


@pytest.mark.parametrize(
    ("kind", "pattern"),
    [
        (Kind.SYNC_END, "."),
        (Kind.SYNC_END, r"/wal[^/]*/"),
        (Kind.SYNC_END, r"/db\.0-0$"),
        (Kind.SYNC_END, r"/db\.0-0-wal$"),
        (Kind.DIRECTORY_END, r"/(wal|db)$"),
        (Kind.DIRECTORY_END, r"/m1\.etcd/member$"),
        (Kind.DIRECTORY_END, r"/m1\.etcd$"),
    ],
    ids=["any file", "Raft log", "database", "SQLite WAL", "files", "member dir", "data dir"],
)
def test_a_disk_that_forgets_a_kind_of_sync_is_caught(
    life: Life, image: Path, kind: Kind, pattern: str
) -> None:
    """Replays the journal as if this kind of sync had done nothing."""
    forgotten = set(events_of(life.disk, kind, pattern))
    events = [e for number, e in enumerate(life.disk.events) if number not in forgotten]
    disk = Disk(events, life.disk.root)

    assert forgotten
    assert caught(life, disk, image)


def test_acknowledgement_before_its_sync_is_caught(life: Life, image: Path) -> None:
    """Replays the journal as if each sync of the Raft log had finished some responses later."""
    late = set(events_of(life.disk, Kind.SYNC_END, r"/wal/"))
    order = sorted(range(len(life.disk.events)), key=lambda n: n + 100.5 if n in late else float(n))
    disk = Disk([life.disk.events[number] for number in order], life.disk.root)

    assert caught(life, disk, image)


def check_second_losses(life: Life, folder: Path, image: Path, lives: int) -> None:
    """Record the recovery from an image, and simulate a second power loss during it."""
    for number, cut in enumerate(life.cuts(lives, seed=5)):
        marks, states = life.disk.acknowledged(cut), States()
        first = folder / str(number)
        data_dir = write_image(life.disk, cut, number, first)
        base = {str(p.relative_to(first)): p.read_bytes() for p in first.rglob("*") if p.is_file()}
        with recording(folder / f"io{number}"):
            assert verdict(data_dir, life.truth, marks, states) == ""
            Checkpointer(data_dir / "member" / "db").run()
        again = Disk(read_journal(folder / f"io{number}" / JOURNAL_NAME), first, base)
        for moment in life.cuts(30, number, again):
            again_dir = write_image(again, moment, moment, image)
            text = verdict(again_dir, life.truth, marks, States())
            assert text == "", f"cut {cut} seed {number}, then cut {moment}"


def test_second_power_loss_during_recovery(life: Life, tmp_path: Path, image: Path) -> None:
    check_second_losses(life, tmp_path, image, AGAIN)


@pytest.mark.slow
def test_many_second_power_losses_during_recovery(life: Life, tmp_path: Path, image: Path) -> None:
    check_second_losses(life, tmp_path, image, AGAIN_SLOW)


def check_served(life: Life, cut: int, member: Member) -> None:
    """Read all surviving keys through the client API, then check that writes still work."""
    promised = [revision_of(*mark) for mark in life.disk.acknowledged(cut)]
    with Client(member.endpoint) as client:
        kept = {kv.key: kv for kv in paged(client, b"k", b"l")}
        revision = client.range(pb.RangeRequest(key=b"k")).header.revision
        expected = life.truth.state_at(revision)
        assert revision >= max(promised, default=1)
        assert {key: kv.value for key, kv in kept.items()} == {
            key: value for key, value in expected.items() if value is not None
        }
        for kv in kept.values():
            assert life.truth.writes[kv.mod_revision][kv.key] == kv.value
        assert client.put(b"later", b"on") == revision + 1
        assert client.get(b"later") == b"on"


def check_starts(life: Life, folder: Path, count: int) -> None:
    for seed, cut in enumerate(life.cuts(count, seed=3)):
        target = folder / str(seed)
        write_image(life.disk, cut, seed, target)
        with Member(target, flags=FLAGS, environ={SCALE_VARIABLE: SCALE}) as member:
            check_served(life, cut, member)
            assert member.terminate() == 0


@pytest.mark.long
def test_a_member_serves_what_an_image_holds(life: Life, tmp_path: Path) -> None:
    check_starts(life, tmp_path, STARTS)


@pytest.mark.slow
def test_members_serve_what_images_hold(life: Life, tmp_path: Path) -> None:
    check_starts(life, tmp_path, STARTS_SLOW)
