"""Who is told of which change by the v2 API, over a real database and without a server."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.kv.v2_driver import TreeDriver
from trouped.actors.gateway.v2 import watches
from trouped.actors.gateway.v2.watches import V2Watches
from trouped.api.v2.form import Parameters
from trouped.kv.v2.errors import V2Error
from trouped.kv.v2.request import V2Request, Verb
from trouped.kv.v2.rows import EVENTS_KEPT


class Poll:
    """A request that is answered line by line."""

    def __init__(self) -> None:
        self.lines: list[Any] = []
        self.closed = False
        self.writable = True
        self.on_close = self.on_drain = None

    def begin(self, response: Any) -> None:
        assert response.status == 200

    def write(self, line: bytes) -> None:
        assert not self.closed
        self.lines.append(json.loads(line))

    def end(self) -> None:
        self.closed = True

    @property
    def told(self) -> list[str]:
        return [f"{line['action']} {line['node']['key']}" for line in self.lines]


class Stage:
    """A store, and the watches of one gateway over it."""

    def __init__(self, folder: Path) -> None:
        self.tree = TreeDriver("sqlite", folder)
        self.reader = self.tree.driver.reader  # type: ignore[attr-defined]
        self.shut = False
        self.watches = V2Watches(self.reader, lambda: self.tree.index, lambda: self.shut)

    def watch(self, path: str, **parameters: Any) -> Poll:
        poll: Any = Poll()
        with self.reader.view() as view:
            self.watches.add(poll, view, path.encode(), Parameters(**parameters), b"")
        found: Poll = poll
        return found


@pytest.fixture
def stage(tmp_path: Path) -> Iterator[Stage]:
    made = Stage(tmp_path)
    yield made
    made.tree.driver.close()


@pytest.mark.parametrize(
    ("path", "recursive", "told"),
    [
        ("/d", False, ["delete /d"]),
        ("/d", True, ["set /d/a", "set /d/a/b", "update /d/a/b", "delete /d"]),
        ("/d/a/b", False, ["set /d/a/b", "update /d/a/b", "delete /d"]),
        ("/d/_h", True, ["set /d/_h/x", "delete /d"]),
        ("/d/_h/x", False, ["set /d/_h/x", "delete /d"]),
        ("/dd", True, []),
        ("", False, []),
    ],
)
def test_a_watch_hears_of_what_it_is_about(
    stage: Stage, path: str, recursive: bool, told: list[str]
) -> None:
    first = stage.tree.index + 1
    live = stage.watch(path, recursive=recursive, stream=True)

    stage.tree.set("/d/a", is_dir=True)
    stage.tree.set("/d/a/b")
    stage.watches.poll()
    stage.tree.set("/d/_h/x")
    stage.tree.update("/d/a/b", ttl=9)
    stage.tree.update("/d/a/b", ttl=9, refresh=True)
    stage.tree.delete("/d", recursive=True)
    stage.watches.poll()

    assert live.told == told
    assert stage.watch(path, recursive=recursive, stream=True, wait_index=first).told == told


def test_a_poll_ends_with_its_first_event(stage: Stage) -> None:
    polls = [stage.watch("/a"), stage.watch("/a", wait_index=stage.tree.index + 2)]

    for _ in range(3):
        stage.tree.set("/a")
    stage.watches.poll()

    assert [poll.lines[0]["node"]["modifiedIndex"] for poll in polls] == [4, 5]
    assert all(poll.closed and len(poll.lines) == 1 for poll in polls)
    assert len(stage.watches) == 0


def test_who_may_have_missed_an_event_is_asked_to_come_again(stage: Stage) -> None:
    waits, early = stage.watch("/a"), stage.watch("/a", wait_index=EVENTS_KEPT + 10)

    stage.tree.entry(*[V2Request(Verb.SET, b"/b")] * (EVENTS_KEPT + 1))
    stage.watches.poll()

    assert (waits.closed, waits.lines, early.closed) == (True, [], False)


def test_a_stream_that_nobody_reads_ends(stage: Stage) -> None:
    stream = stage.watch("/a", stream=True)
    stream.writable = False

    stage.tree.set("/a")
    stage.watches.poll()

    assert (stream.closed, stream.lines) == (True, [])


def test_nobody_is_told_anything_once_it_is_shut(stage: Stage) -> None:
    stream = stage.watch("/a", stream=True)

    stage.tree.set("/a")
    stage.shut = True
    stage.watches.poll()

    assert (stream.closed, stream.lines) == (True, [])


def test_what_is_forgotten_is_refused(stage: Stage) -> None:
    stage.tree.entry(*[V2Request(Verb.SET, b"/b")] * 1001)

    with pytest.raises(V2Error, match=r"cleared \[5/4\]"):
        stage.watch("/b", wait_index=4)
    assert stage.watch("/b", wait_index=5).lines[0]["node"]["modifiedIndex"] == 5


def test_many_directories_expire_at_once_beside_many_watches(stage: Stage) -> None:
    """A gateway stood still for 15 s when a thousand did beside ten thousand watches."""
    dirs = [V2Request(Verb.SET, b"/t/%d" % i, 1, expires=5, is_dir=True) for i in range(500)]
    stage.tree.entry(*dirs)
    beside = [stage.watch(f"/w/{number}") for number in range(3000)]
    below = [stage.watch(f"/t/{number}/x") for number in (7, 7, 70)]
    stage.tree.entry(V2Request(Verb.SYNC, now=9))

    began = time.process_time()
    stage.watches.poll()

    assert time.process_time() - began < 0.5
    assert [poll.told for poll in below] == [["expire /t/7"], ["expire /t/7"], ["expire /t/70"]]
    assert not any(poll.told for poll in beside)
    assert len(stage.watches) == len(beside)


def test_a_stream_that_is_read_hears_of_many_changes_at_once(
    stage: Stage, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What is written waits until the look is over: that there is much says nothing of readers."""
    live = stage.watch("", recursive=True, stream=True)
    sets = [V2Request(Verb.SET, b"/%d" % number, value=b"1") for number in range(50)]

    def write(self: Poll, line: bytes) -> None:
        self.lines.append(json.loads(line))
        self.writable = False

    monkeypatch.setattr(Poll, "write", write)
    stage.tree.entry(*sets)
    stage.watches.poll()
    late = stage.watch("", recursive=True, stream=True, wait_index=4)
    assert (len(live.lines), len(late.lines)) == (50, 50)

    monkeypatch.setattr(watches, "BURST_BYTES", 1000)
    live.writable = True
    stage.tree.entry(*sets)
    stage.watches.poll()

    assert live.closed
    assert 50 < len(live.lines) < 70
    assert late.closed  # nobody has read it since
    assert len(late.lines) == 50
