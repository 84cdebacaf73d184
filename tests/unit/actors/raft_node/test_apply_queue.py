"""Which entries the apply queue sends to the applier."""

from __future__ import annotations

from math import inf

from trouped.actors.messages import Apply, InstallSnapshot
from trouped.actors.raft_node.apply_queue import (
    ApplyQueue,
)
from trouped.actors.runtime.batching import LAZY_SECONDS
from trouped.raft.messages import LOCAL_APPLY_THREAD, MsgStorageApply, MsgStorageApplyResp
from trouped.raft.state import ConfState, Entry, Snapshot, SnapshotMetadata
from trouped.raft.storage import MemoryStorage


class Applier:
    """Catches what is sent."""

    def __init__(self) -> None:
        self.sent: list[object] = []
        self.open = True

    def send(self, message: object, items: int) -> bool:
        """Take a message."""
        self.sent.append(message)
        return True

    def indexes(self) -> list[int]:
        """Return the indexes of all entries sent."""
        return [
            apply.first_index + place
            for apply in self.sent
            if isinstance(apply, Apply)
            for place in range(len(apply.datas))
        ]


def log_of(count: int) -> MemoryStorage:
    """Return a log of `count` entries of term 1."""
    storage = MemoryStorage()
    storage.append([Entry(1, index, b"x") for index in range(1, count + 1)])
    return storage


def queue_of(storage: MemoryStorage) -> tuple[ApplyQueue, Applier]:
    """Return an apply queue whose stream is open at index 0."""
    applier = Applier()
    queue = ApplyQueue(storage, applier.send, lambda: applier.open)
    queue.start(0)
    return queue, applier


def order(storage: MemoryStorage, first: int, last: int) -> MsgStorageApply:
    """Return the MsgStorageApply for entries [first, last]."""
    entries = storage.entries(first, last + 1, 1 << 30)
    response = MsgStorageApplyResp(1, LOCAL_APPLY_THREAD, 0, entries)
    return MsgStorageApply(LOCAL_APPLY_THREAD, 1, 0, entries, (response,))


def test_only_what_may_be_applied_is_sent_and_once() -> None:
    storage = log_of(5)
    queue, applier = queue_of(storage)

    queue.allow(order(storage, 1, 3))
    queue.pull(0.0, hurry=True)
    queue.pull(0.0, hurry=True)

    assert applier.indexes() == [1, 2, 3]


def test_raft_is_answered_once_the_last_entry_of_a_request_is_applied() -> None:
    storage = log_of(5)
    queue, _ = queue_of(storage)
    first, second = order(storage, 1, 3), order(storage, 4, 5)
    queue.allow(first)
    queue.allow(second)

    assert queue.applied(2) == []
    assert queue.applied(4) == list(first.responses)
    assert queue.applied(5) == list(second.responses)


def test_a_new_stream_gets_the_entries_after_what_the_applier_has() -> None:
    storage = log_of(5)
    queue, applier = queue_of(storage)
    queue.allow(order(storage, 1, 5))
    queue.pull(0.0, hurry=True)
    applier.sent.clear()

    queue.start(2)
    queue.pull(0.0, hurry=True)

    assert applier.indexes() == [3, 4, 5]


def test_an_applier_behind_the_log_installs_the_snapshot_first() -> None:
    storage = log_of(0)
    metadata = SnapshotMetadata(100, 7, ConfState((1, 2, 3)))
    storage.apply_snapshot(Snapshot(b"", metadata))
    storage.append([Entry(7, 101, b"x")])
    queue, applier = queue_of(storage)
    queue.allow(order(storage, 101, 101))

    queue.pull(0.0, hurry=True)

    assert applier.sent[0] == InstallSnapshot(100, 7)
    assert applier.indexes() == [101]


def test_nothing_is_sent_while_the_stream_is_closed() -> None:
    storage = log_of(3)
    queue, applier = queue_of(storage)
    applier.open = False
    queue.allow(order(storage, 1, 3))

    queue.pull(0.0, hurry=True)

    assert applier.sent == []


def test_a_retry_of_an_entry_in_flight_reveals_a_lost_message() -> None:
    storage = log_of(2)
    queue, applier = queue_of(storage)
    queue.remind()
    assert applier.sent == []

    queue.allow(order(storage, 1, 2))
    queue.pull(0.0, hurry=True)
    queue.remind()
    assert applier.sent[1:] == [Apply(2, 3, [], [], [])]

    queue.applied(2)
    queue.remind()
    assert len(applier.sent) == 2


def test_entries_are_batched_when_no_client_waits() -> None:
    storage = log_of(5)
    queue, applier = queue_of(storage)
    queue.allow(order(storage, 1, 1))
    assert queue.pull(10.0, hurry=False) == inf  # the first after a rest
    queue.allow(order(storage, 2, 2))
    queue.allow(order(storage, 3, 3))

    due = queue.pull(10.001, hurry=False)

    assert due == 10.0 + LAZY_SECONDS
    assert applier.indexes() == [1]
    queue.pull(due, hurry=False)
    assert applier.indexes() == [1, 2, 3]
    assert len(applier.sent) == 2


def test_while_entries_keep_coming_they_go_in_larger_batches_and_not_much_later() -> None:
    storage = log_of(100)
    queue, applier = queue_of(storage)

    for index in range(1, 101):
        queue.allow(order(storage, index, index))
        now = 10.0 + index * 0.003
        due = queue.pull(now, hurry=False)
        assert due == inf or due <= now + LAZY_SECONDS
        assert (index - applier.indexes()[-1]) * 0.003 < LAZY_SECONDS

    assert len(applier.sent) == 15


def test_entries_up_to_an_awaited_index_go_at_once() -> None:
    storage = log_of(5)
    queue, applier = queue_of(storage)
    for index in (1, 2):
        queue.allow(order(storage, index, index))
        queue.pull(10.0, hurry=False)

    queue.awaited(2)
    queue.pull(10.0, hurry=False)

    assert applier.indexes() == [1, 2]


def test_entries_that_come_seldom_go_at_once() -> None:
    storage = log_of(5)
    queue, applier = queue_of(storage)

    for index in range(1, 6):
        queue.allow(order(storage, index, index))
        assert queue.pull(10.0 + index * 1.5 * LAZY_SECONDS, hurry=False) == inf

    assert len(applier.sent) == 5


def test_entries_are_sent_at_once_when_a_client_waits() -> None:
    storage = log_of(5)
    queue, applier = queue_of(storage)
    queue.allow(order(storage, 1, 1))
    queue.pull(10.0, hurry=False)
    queue.allow(order(storage, 2, 2))

    queue.pull(10.001, hurry=True)

    assert applier.indexes() == [1, 2]
