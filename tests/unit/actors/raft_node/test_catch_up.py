"""Raft nodes retain segments for a member that is away, and catch it up from them."""

import pytest

from tests.support.actors.config import actor_config
from tests.support.actors.raft_node_cluster import CONFIG, Bench, Node
from trouped.actors.messages import Durable, Propose, SendSnapshot
from trouped.actors.raft_node import catch_up, log, recovery, retention
from trouped.storage.fs.files import SCALE_VARIABLE, OsFiles

ENTRY_BYTES = 16 << 10


class Absence:
    """A cluster with a follower that is cut off."""

    def __init__(self, folder):
        self.bench = bench = Bench(folder)
        self.leader = bench.elect()
        self.follower, self.absent = bench.others(self.leader)
        del bench.nodes[self.absent.id]
        self.written = []

    def write(self, count=100):
        for number in range(count):
            self.written.append(bytes([number]) * ENTRY_BYTES)
            self.leader.actor.propose(Propose(1, 1, 1, self.written[-1]))
            self.bench.settle()
            for node in self.bench.nodes.values():
                index = node.applied_index
                node.actor.durable(Durable(index, node.log.term(index)))

    def end(self):
        """Bring the follower back; return whether it has caught up without a snapshot."""
        self.bench.nodes[self.absent.id] = self.absent
        for _ in range(60):
            self.bench.tick(self.leader)
        is_current = [*filter(None, self.absent.datas())] == self.written
        assert is_current != bool(self.leader.take(SendSnapshot))
        return is_current


@pytest.fixture
def absence(tmp_path, monkeypatch):
    monkeypatch.setenv(SCALE_VARIABLE, "64")  # segments of 64 KiB
    monkeypatch.setattr(log, "MEMORY_BYTES_MAX", 4 * ENTRY_BYTES)
    monkeypatch.setattr(catch_up, "BUSY_SECONDS", 0.0)
    monkeypatch.setattr(retention, "database_file_bytes", lambda _: 200 * ENTRY_BYTES)
    monkeypatch.setattr(OsFiles, "free_bytes", lambda *_: 1 << 40)
    absence = Absence(tmp_path)
    absence.write()
    assert absence.leader.disk.wal.retained
    yield absence
    for node in {*absence.bench.nodes.values(), absence.absent}:
        node.kill()


def test_segments_are_retained_until_the_follower_has_caught_up(absence):
    assert absence.end()
    assert not absence.leader.disk.wal.retained


def test_the_leader_holds_only_a_step_of_the_entries_that_it_reads_back(absence, monkeypatch):
    monkeypatch.setattr(catch_up, "STEP_BYTES", 2 * ENTRY_BYTES)  # less than a segment
    read, held = catch_up.Cursor.read, []

    def measured(cursor, index, wanted):
        entries = read(cursor, index, wanted)
        held.append(sum(len(entry.data) for entry in entries))
        return entries

    monkeypatch.setattr(catch_up.Cursor, "read", measured)

    assert absence.end()
    assert sum(held) >= 80 * ENTRY_BYTES
    assert max(held) <= 3 * ENTRY_BYTES


def test_a_restarted_follower_serves_its_retained_segments_as_leader(absence, monkeypatch):
    bench, old = absence.bench, absence.follower
    index = old.applied_index
    database = index, old.log.term(index), old.log.snapshot.metadata.conf_state
    monkeypatch.setattr(recovery, "_applied", lambda *_: database)
    bench.nodes.pop(old.id).kill()
    new = bench.nodes[old.id] = Node(old.folder, old.name, 2)
    absence.leader.actor._node.transfer_leader(new.id)
    bench.tick(absence.leader, new)
    absence.leader = new

    assert new.log.size_bytes < 10 * ENTRY_BYTES
    assert absence.end()


def test_nothing_is_retained_once_a_snapshot_is_cheaper(absence):
    absence.write()
    for _ in range(30):
        absence.bench.tick(absence.leader)

    assert not absence.leader.disk.wal.retained
    assert not absence.end()


def test_segments_go_before_a_write_if_space_is_short(absence, monkeypatch):
    monkeypatch.setattr(OsFiles, "free_bytes", lambda *_: retention.SPARE_BYTES)

    absence.write(2)

    assert not absence.leader.disk.wal.retained
    assert not absence.end()


@pytest.mark.parametrize("offset", [None, 20, 20_000], ids=["deleted", "header", "entry"])
def test_a_damaged_segment_leads_to_a_snapshot(absence, offset):
    path = absence.leader.disk.wal.retained.path(2)
    if offset is None:
        path.unlink()
    else:
        content = bytearray(path.read_bytes())
        content[offset] ^= 1
        path.write_bytes(content)

    assert not absence.end()
    received = [*filter(None, absence.absent.datas())]
    assert received == absence.written[: len(received)]
    absence.write(30)


@pytest.mark.parametrize("flag", ["max_wals", "snapshot_catchup_entries"])
def test_a_flag_below_its_default_turns_retention_off(flag):
    assert retention.is_enabled(actor_config())
    assert not retention.is_enabled(actor_config(**{flag: CONFIG[flag] - 1}))
