"""Rewriting the database into a new file while it is being written."""

import json
import random
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import apsw
import pytest

from tests.support.storage.compaction import prune_all
from tests.support.storage.database_driver import Filled, filled
from tests.support.storage.power import Disk
from tests.support.storage.recording import JOURNAL_NAME, read_journal, recording
from trouped.daemon.log_sink import LogSink
from trouped.etcdpb.rpc_pb2 import LeaseGrantRequest, PutRequest
from trouped.kv.migration.state import MigrationState, Phase, encode_state
from trouped.kv.store import Lease
from trouped.kv.v2.node import Node
from trouped.storage.db import page_size
from trouped.storage.db.database import generation, open_reader, open_writer
from trouped.storage.db.row_checksums import lacks_row_checksums
from trouped.storage.db.store import SqliteStore
from trouped.storage.fs.files import FAULT_VARIABLE, OsFiles
from trouped.storage.maintenance import rewrite
from trouped.storage.maintenance.rewrite import FAILURES, Rewrite, begin_rewrite
from trouped.storage.maintenance.vacuum import sizes, vacuum_all
from trouped.supervisor.startup.defrag import defragment_at_start

pytestmark = pytest.mark.thorough

FILES = OsFiles()
PADDING = "CREATE TABLE padding AS SELECT zeroblob(100000);"
PURGE = """
import sys
from pathlib import Path
from trouped.storage.fs.files import OsFiles
from trouped.storage.maintenance.snapshot_purge import purge
purge(Path(sys.argv[1]), 1000, OsFiles(), own="")
"""


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(page_size, "DATABASE_BYTES_MIN", 100_000)
    monkeypatch.setattr(rewrite, "FREE_BYTES_MIN", 100_000)
    monkeypatch.setattr(rewrite, "SLICE_SECONDS", 0.0)
    monkeypatch.setattr(rewrite, "CHUNK_ROWS", 8)


def half_emptied(folder: Path) -> Filled:
    driver = filled(folder)
    driver.put(*(f"{number:03}" for number in range(400)), value=b"x" * 2500)
    driver.delete("100", "300")
    driver.put("last")
    driver.compact(driver.machine.revision)
    prune_all(driver, 1000)
    return driver


@pytest.fixture
def driver(tmp_path: Path) -> Iterator[Filled]:
    with closing(half_emptied(tmp_path)) as driver:
        yield driver


def begin(driver: Filled) -> Rewrite:
    begun = attempt(driver)
    assert begun is not None
    return begun


def contents(path: Path) -> dict[str, Any]:
    """Return the schema and all rows of a database file, after checking its integrity."""
    with closing(open_reader(path)) as connection:
        assert connection.pragma("integrity_check") == "ok"
        schema = connection.execute("SELECT type, name, sql FROM sqlite_schema").fetchall()
        tables = [name for kind, name, _ in schema if kind == "table"]
        found = {name: connection.execute(f"SELECT * FROM {name}").fetchall() for name in tables}
        modes = connection.pragma("journal_mode"), connection.pragma("auto_vacuum")
        return {"schema": sorted(schema, key=str), "modes": modes, **found}


def databases(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.glob("db.*[0-9]"))


@pytest.mark.parametrize("seed", range(3))
def test_the_new_file_has_every_write_made_during_the_rewrite(driver: Filled, seed: int) -> None:
    chance = random.Random(seed)
    driver.propose(LeaseGrantRequest(ID=7, TTL=60))
    slices = 0
    with closing(begin(driver)) as running:
        while not running.step():
            slices += 1
            first = chance.randrange(500)
            driver.put(f"{first:03}", f"{chance.randrange(500):03}")
            driver.propose(PutRequest(key=b"%03d" % chance.randrange(500), lease=7))
            driver.delete(f"{first:03}", f"{first + chance.randrange(4):03}")
            if slices == 5:  # tables that appear late are copied too
                driver.store.v2_rows(make=True)
                driver.compact(driver.machine.revision)
    new = driver.directory / generation(driver.directory)

    assert slices > 20
    assert new.name != "db.0-0"
    assert contents(new) == contents(driver.directory / "db.0-0")
    assert new.stat().st_size < 0.7 * driver.store.sizes()[0]


def test_a_rewrite_ends_although_more_is_written_than_a_slice_copies(driver: Filled) -> None:
    with closing(begin(driver)) as running:
        for round_ in range(20):
            driver.put(*(f"new/{round_}/{number}" for number in range(100)), value=b"x" * 2500)
            if running.step():
                return
    pytest.fail("the rewrite has not caught up")


def attempt(driver: Filled, *, defragments: bool = True) -> Rewrite | None:
    store = driver.store
    return begin_rewrite(driver.directory, store, FILES, -1, defragments=defragments, plain=False)


def without_row_checksums(folder: Path) -> Path:
    """Write small rows and free pages, as release 0.5 leaves them; return the directory."""
    with closing(filled(folder)) as driver:
        driver.put(*(f"{number:04}" for number in range(3000)), value=b"x")
        driver.put("freed", value=b"x" * 300_000)
        driver.put("freed")
        driver.compact(driver.machine.revision)
        prune_all(driver, 10_000)
        driver.store.execute("DELETE FROM history_checksums")
        driver.store.execute("UPDATE progress SET checksums_after = (SELECT max(id) FROM history)")
    return folder / "db"


@pytest.mark.parametrize(
    ("quota_ratio", "adds"), [(0, False), (0.5, False), (1.1, False), (1.3, False), (2, True)]
)
def test_row_checksums_are_added_only_well_below_the_quota(
    tmp_path: Path, quota_ratio: float, adds: bool
) -> None:
    directory = without_row_checksums(tmp_path)
    _, before = sizes(directory)
    config = SimpleNamespace(
        member_dir=tmp_path,
        bootstrap_defrag_threshold_megabytes=0,
        quota_backend_bytes=int(quota_ratio * before),
    )

    defragment_at_start(config, LogSink(level="error", log_format="json", outputs=("stderr",)))

    with closing(SqliteStore(open_writer(directory))) as store:
        assert lacks_row_checksums(store.execute) != adds
    assert (sizes(directory)[0] > before) == adds
    assert databases(directory) == [generation(directory)] != ["db.0-0"]


def test_a_copy_that_is_too_large_even_if_plain_is_discarded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    half_emptied(tmp_path).close()
    directory = tmp_path / "db"
    before, (_, in_use) = contents(directory / "db.0-0"), sizes(directory)
    monkeypatch.setattr(rewrite, "ROW_CHECKSUMS", rewrite.ROW_CHECKSUMS + PADDING)

    vacuum_all(directory, in_use)

    assert databases(directory) == ["db.0-0"]
    assert contents(directory / "db.0-0") == before
    assert sizes(directory)[0] <= in_use


def test_a_rewrite_needs_a_reason_and_room(driver: Filled, monkeypatch: pytest.MonkeyPatch) -> None:
    assert attempt(driver, defragments=False) is None

    monkeypatch.setattr(OsFiles, "free_bytes", lambda *_: driver.store.sizes()[1])

    assert attempt(driver, defragments=True) is None
    assert databases(driver.directory) == ["db.0-0"]


def test_a_change_of_page_size_leaves_room_for_both_files_to_double(
    driver: Filled, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "trouped.storage.maintenance.rewrite.choose_page_bytes", lambda *_, **__: 8192
    )
    monkeypatch.setattr(type(driver.store), "sizes", lambda _: (64 << 20, 64 << 20))
    monkeypatch.setattr(OsFiles, "free_bytes", lambda *_: 240 << 20)  # of a 384 MiB volume

    assert attempt(driver, defragments=False) is None


def test_no_rewrite_begins_while_a_migration_may_discard_its_copy(driver: Filled) -> None:
    driver.store.save_migration(encode_state(MigrationState(Phase.COPYING)))
    assert attempt(driver, defragments=True) is None

    driver.store.save_migration(encode_state(MigrationState(Phase.FOLLOWING)))
    begin(driver).close()


def test_a_full_disk_leaves_the_database_as_it_was(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    control = tmp_path / "faults.json"
    monkeypatch.setenv(FAULT_VARIABLE, str(control))
    with closing(half_emptied(tmp_path)) as driver:
        before = contents(driver.directory / "db.0-0")
        with closing(begin(driver)) as running:
            control.write_text(json.dumps({"growth_errno": 28}))
            with pytest.raises(FAILURES) as full:
                any(running.step() for _ in range(1000))
            control.write_text("{}")

        assert isinstance(full.value, apsw.FullError)
        assert databases(driver.directory) == [generation(driver.directory)] == ["db.0-0"]
        assert contents(driver.directory / "db.0-0") == before


@pytest.mark.e2e
def test_a_purge_spares_the_file_until_it_is_current(
    driver: Filled, monkeypatch: pytest.MonkeyPatch
) -> None:
    def purge_elsewhere() -> None:
        subprocess.run([sys.executable, "-c", PURGE, driver.directory], check=True)
        assert len(databases(driver.directory)) == 2

    def set_current(*arguments: Any, real: Any = rewrite.set_current) -> None:
        purge_elsewhere()
        real(*arguments)

    monkeypatch.setattr(rewrite, "set_current", set_current)
    with closing(begin(driver)) as running:
        purge_elsewhere()
        while not running.step():
            pass


def test_offline_defragmentation_leaves_only_the_new_file(tmp_path: Path) -> None:
    half_emptied(tmp_path).close()
    directory = tmp_path / "db"
    before, size = contents(directory / "db.0-0"), (directory / "db.0-0").stat().st_size
    (directory / "db.0-1").write_bytes(b"left by an interrupted rewrite")

    vacuum_all(directory, -1)

    (name,) = databases(directory)
    assert name == generation(directory)
    assert contents(directory / name) == before
    assert (directory / name).stat().st_size < 0.6 * size


def test_after_a_power_loss_current_names_a_complete_file(tmp_path: Path) -> None:
    root = tmp_path / "root"
    root.mkdir()
    half_emptied(root).close()
    expected = contents(root / "db" / "db.0-0")
    base = {f"db/{path.name}": path.read_bytes() for path in (root / "db").iterdir()}
    with recording(tmp_path / "journal"):
        vacuum_all(root / "db", -1)
    disk = Disk(read_journal(tmp_path / "journal" / JOURNAL_NAME), root, base)

    names = set()
    for seed, cut in enumerate([*disk.cuts(5, 1), *range(len(disk.events))[-25:]]):
        image = tmp_path / f"image-{seed}"
        disk.write_image(cut, seed, image)
        names.add(name := generation(image / "db"))
        assert contents(image / "db" / name) == expected, cut
    assert len(names) == 2


@pytest.mark.parametrize("seed", range(3))
def test_leases_and_v2_nodes_are_copied_in_steps_while_they_change(tmp_path: Path, seed) -> None:
    chance = random.Random(seed)

    def change(count: int) -> None:
        store.begin()
        tree = store.v2_rows(make=True)
        for _ in range(count):
            lease, number = chance.randrange(-100, 100), chance.randrange(1000)
            path = b"/%d" % lease
            if chance.random() < 0.6:
                store.save_lease(Lease(lease, number, 0, 1))
                tree.put(Node(path, False, b"%d" % number, 1, 1, number))
            elif node := tree.node(path):
                store.delete_lease(lease)
                tree.remove(node)
        tree.save(1, [])
        store.commit()

    with closing(filled(tmp_path)) as driver:
        store, steps = driver.store, 0
        change(500)
        with closing(Rewrite(driver.directory / "db.0-1", store, 2048, FILES, True, -1)) as copy:
            while not copy.step():
                change(20)
                steps += 1

        assert steps > 3
        assert contents(driver.directory / "db.0-1") == contents(store.path)
