"""A raft node's log on a volume with little space."""

import errno

import pytest

from tests.support.actors.raft_node_cluster import Bench
from trouped.actors.messages import Durable, Propose
from trouped.actors.raft_node import recovery
from trouped.environment import env
from trouped.raft.evicted import ENTRY_OVERHEAD_BYTES
from trouped.storage.fs.files import SCALE_VARIABLE, OsFiles

ENTRY = bytes(16 << 10)


class SmallVolumes(OsFiles):
    """A directory has no space for more than `segments_max` segments."""

    free = 1 << 40
    segments_max = 1000

    def free_bytes(self, path):
        return self.free

    def rename(self, old, new):
        if new.suffix == ".wal" and len(list(new.parent.glob("*.wal"))) >= self.segments_max:
            raise OSError(errno.ENOSPC, "full")
        super().rename(old, new)


@pytest.fixture
def files(monkeypatch):
    files = SmallVolumes()
    monkeypatch.setattr(recovery, "default_files", lambda: files)
    monkeypatch.setenv(SCALE_VARIABLE, "64")  # segments of 64 KiB
    return files


@pytest.fixture
def bench(files, tmp_path):
    bench = Bench(tmp_path)
    yield bench
    for node in bench.nodes.values():
        node.kill()


def write(bench, leader, count):
    for _ in range(count):
        leader.actor.propose(Propose(1, 1, 1, ENTRY))
        bench.settle()
        bench.tick(leader)


def make_durable(bench):
    for node in bench.nodes.values():
        index = node.applied_index
        node.actor.durable(Durable(index, node.log.term(index)))


def test_log_is_compacted_when_it_takes_more_than_the_disk_has_left(bench, files):
    leader = bench.elect()
    write(bench, leader, 8)
    files.free = 4 * len(ENTRY)

    make_durable(bench)

    assert leader.log.size_bytes <= 3 * (len(ENTRY) + ENTRY_OVERHEAD_BYTES)


def test_full_disk_releases_the_segments_that_max_wals_would_keep(bench, files, monkeypatch):
    pauses = iter(range(100))
    monkeypatch.setattr(env, "sleep", lambda _: next(pauses))
    leader = bench.elect()
    write(bench, leader, 30)
    files.free = 0
    make_durable(bench)
    files.segments_max = min(len(node.disk.wal.segments) for node in bench.nodes.values())
    index = leader.applied_index

    write(bench, leader, 8)

    assert leader.applied_index == index + 8
