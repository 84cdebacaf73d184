"""The raft node's memory is bounded, whatever the applier, the checkpoints and the peers do."""

import pytest

from tests.support.actors.raft_node_cluster import CONFIG, Bench, Node
from trouped.actors.messages import AppliedTo, Apply, Durable, Propose, SendSnapshot, SnapshotStatus
from trouped.actors.raft_node import apply_queue, log, recovery
from trouped.actors.raft_node.batching import proposals
from trouped.actors.runtime import free_memory
from trouped.raft.evicted import memory_size
from trouped.raft.leader import WAITING_READS_MAX
from trouped.raft.messages import MsgReadIndex
from trouped.storage.fs.failures import LogMismatchError
from trouped.storage.fs.files import SCALE_VARIABLE, OsFiles
from trouped.transport.local.mailbox import Flush

ENTRY_BYTES = 16 << 10
BOUND = 8 * ENTRY_BYTES


@pytest.fixture
def bench(tmp_path, monkeypatch):
    monkeypatch.setenv(SCALE_VARIABLE, "64")  # segments of 64 KiB
    for module in (log, recovery, proposals):
        monkeypatch.setattr(module, "MEMORY_BYTES_MAX", BOUND)
    bench = Bench(tmp_path)
    nodes = bench.nodes.copy()
    yield bench
    for node in (nodes | bench.nodes).values():
        node.kill()


def values(count):
    return [bytes([number]) * ENTRY_BYTES for number in range(count)]


def held(node):
    return memory_size(node.log._entries[1:])


def write(bench, node, count):
    for value in values(count):
        node.actor.propose(Propose(1, 1, 1, value))
        bench.settle()
        assert max(map(held, bench.nodes.values())) <= BOUND


def feed(node, have):
    """Return the data that an applier gets which starts with this applied index."""
    node.take(Apply)
    node.actor.welcome("applier", have)
    datas = []
    while have < node.log.committed:
        node.actor.flush(Flush())
        for apply in node.take(Apply):
            assert apply.first_index == have + 1
            have += len(apply.datas)
            datas += [data for data in apply.datas if len(data) == ENTRY_BYTES]
        node.actor.applied_to(AppliedTo(have))
    return datas


def reconnect(bench, leader, *followers):
    for follower in followers:
        bench.nodes[follower.id] = follower
        leader.actor._sender.broken(follower.id)
    for _ in range(20):
        bench.tick(leader)


def restart(bench, old):
    bench.nodes.pop(old.id).kill()
    old.actor._shm_slots[old.applied_word] = 0
    new = bench.nodes[old.id] = Node(old.folder, old.name, 2)
    return new


def test_entries_leave_the_memory_without_a_checkpoint_and_a_new_applier_gets_them(bench):
    leader = bench.elect()
    write(bench, leader, 60)

    for node in bench.nodes.values():
        assert node.disk.wal.first_index >= node.log.evicted_index > 50
        assert feed(node, have=3) == values(60)


def test_entries_leave_the_memory_although_the_appliers_are_stalled(bench):
    leader = bench.elect()
    for node in bench.nodes.values():
        node.apply = lambda: None
    write(bench, leader, 60)

    assert feed(leader, have=leader.applied_index) == values(60)


def test_a_long_backlog_is_read_back_in_several_turns(bench, monkeypatch):
    monkeypatch.setattr(apply_queue, "READ_BACK_ENTRIES_MAX", 10)
    leader = bench.elect()
    write(bench, leader, 60)
    queue, wake_ups = leader.actor._apply_queue, []
    queue._wake_at = wake_ups.append
    queue.start(3)

    queue.send_due(leader.log.committed, 5.0)

    assert (queue.sent_index, wake_ups) == (13, [5.0])
    assert feed(leader, have=3) == values(60)


def test_a_restart_loads_only_the_newest_entries_and_applies_all(bench):
    leader = bench.elect()
    write(bench, leader, 60)
    old = bench.others(leader)[0]

    new = restart(bench, old)

    assert held(new) <= BOUND
    assert len(new.disk.wal._state.index._firsts) <= 8
    assert [*map(new.log.term, range(70))] == [*map(old.log.term, range(70))]
    reconnect(bench, leader, new)
    assert feed(new, have=0) == values(60)
    assert len(new.actor._raft.tracker.config.voters) == 3, "evicted changes take effect"


def test_a_restart_compares_the_term_of_an_evicted_entry_with_the_database(bench, monkeypatch):
    leader = bench.elect()
    write(bench, leader, 60)
    database = 10, leader.log.term(10) + 1, leader.log.snapshot.metadata.conf_state
    monkeypatch.setattr(recovery, "_applied", lambda *_: database)

    with pytest.raises(LogMismatchError, match="entry 10"):
        recovery.recover(leader.actor.context, leader.actor.log)


@pytest.mark.parametrize("forwards", [False, True])
def test_proposals_wait_while_the_memory_is_full_of_uncommitted_entries(bench, forwards):
    leader = bench.elect()
    followers = bench.others(leader)
    proposer = followers[0] if forwards else leader
    bench.nodes = {leader.id: leader}
    for value in values(60):
        proposer.actor.propose(Propose(1, 1, 1, value))
        bench.carry(proposer)
        bench.settle()

    assert BOUND < held(leader) < BOUND + 2 * ENTRY_BYTES
    assert sum(map(len, leader.actor._proposals._batches)) == BOUND
    reconnect(bench, leader, *followers)
    assert feed(followers[1], have=3) == values(16)


def test_reads_that_wait_for_the_first_commit_are_bounded(bench):
    leader = bench.elect()
    raft, follower = leader.actor._raft, bench.others(leader)[0]
    raft.term += 1
    for number in range(WAITING_READS_MAX + 1):
        leader.actor._node.step(MsgReadIndex(leader.id, follower.id, 0, b"%d" % number))

    assert len(raft.pending_read_index_messages) == WAITING_READS_MAX


@pytest.fixture
def short_log(monkeypatch):
    monkeypatch.setitem(CONFIG, "snapshot_catchup_entries", 1)
    monkeypatch.setitem(CONFIG, "snapshot_count", 0)
    monkeypatch.setitem(CONFIG, "max_wals", 1)


def checkpoint(node):
    node.actor.durable(Durable(node.applied_index, node.log.term(node.applied_index)))


def test_a_short_raft_log_serves_evicted_entries_until_it_is_compacted(short_log, bench):
    leader = bench.elect()
    absent = bench.nodes.pop(bench.others(leader)[0].id)
    write(bench, leader, 60)

    reconnect(bench, leader, absent)

    assert not leader.take(SendSnapshot)
    assert feed(absent, have=3) == values(60)


@pytest.mark.parametrize("free_bytes", [1 << 40, 1 << 19])
def test_entries_after_a_snapshot_in_flight_stay_on_a_disk_that_has_room(
    short_log, bench, monkeypatch, free_bytes
):
    leader = bench.elect()
    absent = bench.nodes.pop(bench.others(leader)[0].id)
    write(bench, leader, 10)
    checkpoint(leader)
    reconnect(bench, leader, absent)
    assert leader.take(SendSnapshot)
    index = leader.log.snapshot.metadata.index
    monkeypatch.setattr(OsFiles, "free_bytes", lambda *_: free_bytes)

    write(bench, leader, 60)
    checkpoint(leader)
    leader.actor.snapshot_status(SnapshotStatus(absent.id, index, True))

    if free_bytes > 60 * ENTRY_BYTES:
        assert feed(leader, have=index) == values(60)
    else:
        assert leader.log.compacted_index > index + 50


def test_memory_of_evicted_entries_is_kept_until_the_writes_end(bench, monkeypatch):
    kept = []
    monkeypatch.setattr(free_memory, "_keep_free", kept.append)
    monkeypatch.setattr(free_memory, "PERIOD_SECONDS", 0.0)
    leader = bench.elect()

    write(bench, leader, 12)
    assert set(kept) == {free_memory.KEPT_IN_USE_BYTES}
    for _ in range(40):
        bench.tick(leader)

    assert kept[-1] == free_memory.KEPT_AT_REST_BYTES
