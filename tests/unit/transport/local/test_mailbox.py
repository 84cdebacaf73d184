"""An actor's mailbox: ordering, batches, Flush, Tick and wake-ups."""

from __future__ import annotations

import itertools
import os
import select
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import zmq
from pykka._envelope import Envelope

from trouped.transport.local.mailbox import BATCH_MAX, QUEUE_MAX, Flush, Mailbox, Tick
from trouped.transport.local.streams import has_more
from trouped.transport.shm.table import Cell, SharedTable

SENDER = "gateway-0"
DATAGRAM = b"hello"


class Links:
    """Fake streams whose frames are plain text; `hello` is a datagram that yields no message."""

    def __init__(self, address: str) -> None:
        self.socket: zmq.Socket[bytes] = zmq.Context.instance().socket(zmq.PULL)
        self.socket.bind(address)
        self.peer: zmq.Socket[bytes] = zmq.Context.instance().socket(zmq.PUSH)
        self.peer.setsockopt(zmq.SNDHWM, 0)
        self.peer.connect(address)
        self.handled_count = 0
        self.ticks = 0
        self.reports_pending = True

    def accept(self, frame: bytes) -> tuple[str, Any, int] | None:
        return None if frame == DATAGRAM else (SENDER, frame.decode(), 2)

    def handled(self, sender: str) -> None:
        assert sender == SENDER
        self.handled_count += 1

    def has_pending(self) -> bool:
        return self.reports_pending and has_more(self.socket)

    def tick(self, now: float) -> None:
        self.ticks += 1

    def next_hello(self) -> float | None:
        return None


class Harness:
    def __init__(self, folder: Path, tick_seconds: float) -> None:
        self.shm = SharedTable(folder / "board", create=["root", "applier"])
        self.links = Links(f"inproc://{folder}")
        links: Any = self.links
        self.mailbox = Mailbox(links, self.shm, "applier", tick_seconds=tick_seconds)
        assert type(self.take()) is Tick  # the first message is always a Tick
        assert type(self.take()) is Flush

    def post(self, *texts: str) -> None:
        for text in texts:
            self.links.peer.send(text.encode())

    def take(self) -> Any:
        return self.mailbox.get().message

    def take_until(self, kind: type) -> list[Any]:
        found = [self.take()]
        while type(found[-1]) is not kind:
            found.append(self.take())
        return found

    def close(self) -> None:
        self.links.socket.close(linger=0)
        self.links.peer.close(linger=0)


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[Harness]:
    """A mailbox whose ticks are an hour apart."""
    made = Harness(tmp_path, 3600.0)
    yield made
    made.close()


def test_flush_follows_the_last_queued_message(harness: Harness) -> None:
    harness.post("a", "b", "c")

    assert harness.take_until(Flush) == ["a", "b", "c", Flush()]


def test_there_is_no_second_flush_before_the_next_message(harness: Harness) -> None:
    harness.post("a")
    harness.take_until(Flush)
    threading.Timer(0.05, harness.post, ["b"]).start()

    assert harness.take() == "b"


def test_a_full_inbox_is_flushed_after_every_batch(harness: Harness) -> None:
    texts = [str(number) for number in range(BATCH_MAX + 10)]
    harness.post(*texts)

    first = harness.take_until(Flush)
    second = harness.take_until(Flush)

    assert [*first[:-1], *second[:-1]] == texts
    assert len(first) == BATCH_MAX + 1


def test_no_more_is_drained_than_the_queue_holds(harness: Harness) -> None:
    harness.post(*["x"] * (QUEUE_MAX + 100))

    harness.take()

    assert len(harness.mailbox.peek()) == QUEUE_MAX - 1


def test_frames_not_counted_in_shared_memory_arrive_after_the_flush(harness: Harness) -> None:
    harness.links.reports_pending = False
    harness.post("a")
    assert harness.take() == "a"
    harness.post("b", "c")

    assert harness.take_until(Flush) == [Flush()]
    assert harness.take_until(Flush) == ["b", Flush()]
    assert harness.take_until(Flush) == ["c", Flush()]


def test_peek_returns_queued_messages_without_removing_them(harness: Harness) -> None:
    harness.post("a", "b")
    harness.take()

    assert [received[:2] for received in harness.mailbox.peek()] == [(SENDER, "b")]
    assert harness.take() == "b"


def test_delivered_messages_are_counted(harness: Harness) -> None:
    harness.post("a", "b")
    batches = harness.shm.get("applier", Cell.BATCHES)

    harness.take_until(Flush)

    assert harness.links.handled_count == 2
    assert harness.shm.get("applier", Cell.ITEMS) == 4
    assert harness.shm.get("applier", Cell.BATCHES) == batches + 1


def test_a_stream_that_opens_is_followed_by_a_flush(harness: Harness) -> None:
    harness.links.peer.send(DATAGRAM)

    assert harness.take() == Flush()


def test_ticks_come_under_load_too(tmp_path: Path) -> None:
    harness = Harness(tmp_path, 0.01)
    taken: list[Any] = []

    while sum(type(message) is Tick for message in taken) < 3:
        harness.post("x")
        taken.append(harness.take())

    assert harness.links.ticks >= 3
    assert Flush() in taken
    harness.close()


def test_idle_actor_ticks_and_counts_loop_iterations(tmp_path: Path) -> None:
    harness = Harness(tmp_path, 0.01)
    loops = harness.shm.get("applier", Cell.LOOPS)

    taken = [harness.take() for _ in range(4)]

    assert [type(message) for message in taken] == [Tick, Flush, Tick, Flush]
    assert harness.shm.get("applier", Cell.LOOPS) >= loops + 2
    harness.close()


def test_wake_at_brings_the_next_tick_forward(harness: Harness) -> None:
    harness.mailbox.wake_at(0.0)

    assert type(harness.take()) is Tick


def test_local_message_wakes_the_mailbox_and_takes_priority(harness: Harness) -> None:
    threading.Timer(0.05, harness.mailbox.put, [Envelope("stop")]).start()
    woken = harness.take()
    harness.post("a")
    harness.mailbox.put(Envelope("stop"))

    assert woken == "stop"
    assert harness.take() == "stop"
    assert harness.mailbox.empty()
    assert harness.take() == "a"


def test_overdue_ticks_do_not_starve_messages(harness: Harness) -> None:
    harness.post("one")
    select.select(
        [int(harness.links.socket.getsockopt(zmq.FD))], [], [], 1.0
    )  # does not query ZeroMQ
    taken: list[Any] = []
    while len(taken) < 6:
        harness.mailbox.wake_at(0.0)  # like an actor whose Tick handler outlasts its interval
        taken.append(harness.take())

    assert [type(message) for message in taken[:1]] == [Tick]
    assert any(type(message) is not Tick and type(message) is not Flush for message in taken)
    assert not any(type(a) is type(b) is Tick for a, b in itertools.pairwise(taken))


def test_watched_socket_callback_runs_until_the_socket_is_empty(harness: Harness) -> None:
    context: zmq.Context[zmq.Socket[bytes]] = zmq.Context.instance()
    inside, outside = context.socket(zmq.PULL), context.socket(zmq.PUSH)
    inside.bind("inproc://watched")
    outside.connect("inproc://watched")
    found: list[bytes] = []
    harness.mailbox.watch(inside, lambda: found.append(inside.recv(zmq.NOBLOCK)))
    for text in (b"a", b"b", b"c"):
        outside.send(text)

    harness.post("x", "y")
    taken = harness.take_until(Flush)
    while len(found) < 3:
        assert harness.take() == Flush()

    assert taken == ["x", "y", Flush()]
    assert found == [b"a", b"b", b"c"]
    harness.mailbox.unwatch(inside)
    outside.send(b"d")
    harness.post("z")
    assert harness.take_until(Flush) == ["z", Flush()]
    assert len(found) == 3
    inside.close(linger=0)
    outside.close(linger=0)


def test_a_callback_may_unwatch_another_source(harness: Harness) -> None:
    first, second = os.eventfd(1), os.eventfd(1)
    called: list[int] = []

    def only(own: int, other: int) -> None:
        called.append(own)
        harness.mailbox.unwatch(other)
        os.eventfd_read(own)

    harness.mailbox.watch(first, lambda: only(first, second))
    harness.mailbox.watch(second, lambda: only(second, first))

    assert harness.take() == Flush()
    assert len(called) == 1
    for descriptor in (first, second):
        os.close(descriptor)
