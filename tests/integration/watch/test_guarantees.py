"""etcd's watch guarantees hold for every watcher while actors are killed at random."""

import os
import random
import signal
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support import effort
from tests.support.actors.names import CHILDREN
from tests.support.cluster import Cluster
from tests.support.watch.history import PREFIX, Happened, read
from tests.support.watch.resuming import WatcherStreams
from trouped.etcdpb import rpc_pb2 as pb
from trouped.pytest_trouped.client import Answer, CallError, Client
from trouped.pytest_trouped.member import Member

pytestmark = pytest.mark.e2e
PROGRESS = "--watch-progress-notify-interval=200ms"
WRITERS = 4
WRITE_PAUSE_SECONDS = 0.02
KILLS_MIN = 4  # in a round, however slow the machine
WRITES_MIN = 60
COMPACT_CHANCE = 0.5  # per kill
ROUND_SECONDS = 15.0
SECONDS_SLOW = effort.scaled(600)


class Totals(NamedTuple):
    """The totals of one round. `cancelled` counts the watchers that a compaction overtook."""

    revisions: int
    events: int
    kills: int
    compactions: int
    cancelled: int


class Writers:
    """Threads that write at random. `acknowledged` lists (revision, key) of their writes."""

    def __init__(self, endpoints: Sequence[str], seed: int) -> None:
        self.acknowledged: list[tuple[int, bytes]] = []
        self._over = threading.Event()
        self._threads = [
            threading.Thread(target=self._write, args=(endpoints[n % len(endpoints)], seed + n))
            for n in range(WRITERS)
        ]
        for thread in self._threads:
            thread.start()

    def _write(self, endpoint: str, seed: int) -> None:
        chance = random.Random(seed)
        with Client(endpoint) as client:
            count = 0
            while not self._over.wait(WRITE_PAUSE_SECONDS):
                count += 1
                value = b"%d-%d" % (seed, count)
                keys = [PREFIX + b"%02d" % n for n in chance.sample(range(20), 3)]
                request = pb.TxnRequest()
                request.success.add(request_put=pb.PutRequest(key=keys[0], value=value))
                if chance.random() < 0.3:
                    request.success.add(request_put=pb.PutRequest(key=keys[1], value=value))
                    delete = pb.DeleteRangeRequest(key=keys[2])
                    request.success.add(request_delete_range=delete)
                answer = client.answer(request, timeout=20, wait=True)
                if answer.ok:
                    revision = answer.message.header.revision  # type: ignore[union-attr]
                    self.acknowledged.append((revision, keys[0]))

    def stop(self) -> None:
        self._over.set()
        for thread in self._threads:
            thread.join()


class HistoryReader:
    """Reads the history piece by piece, and compacts what it has read."""

    def __init__(self, client: Client, first: int) -> None:
        self.events: list[Happened] = []
        self.first = self.next = first
        self.compacted = 0
        self._client = client

    def to_end(self) -> int:
        """Read to the newest revision and return it. Raises CallError."""
        now = self._ask(pb.RangeRequest(key=b"x"))
        last: int = now.message.header.revision  # type: ignore[union-attr]
        if last >= self.next:
            self.events += read(self._client, self.next, last)
            self.next = last + 1
        return last

    def compact(self) -> None:
        """Compact up to the newest revision, which must cancel any watcher that is behind.

        Raises CallError if the gateway dies meanwhile. The compaction may still have been applied.
        """
        self.compacted = self.to_end()
        self._ask(pb.CompactionRequest(revision=self.compacted))

    def _ask(self, request: pb.RangeRequest | pb.CompactionRequest) -> Answer:
        answer = self._client.answer(request, timeout=20, wait=True)
        if not answer.ok:
            raise CallError(answer)
        return answer


def with_retries(read_all: Callable[[], int]) -> int:
    """Call `read_all`, retrying until the last killed gateway has been restarted."""
    for _ in range(10):
        try:
            return read_all()
        except CallError as error:
            if error.answer.code not in ("UNAVAILABLE", "DEADLINE_EXCEEDED"):
                raise
    return read_all()


def one_round(members: Sequence[Member], seed: int, seconds: float) -> Totals:
    """Kill actors at random while there are writes, compactions and watchers; check."""
    chance = random.Random(seed)
    endpoints = [member.endpoint for member in members]
    kills = 0
    compactions = 0
    with Client(endpoints[0]) as client:
        first = client.put(PREFIX + b"00", b"begin")
        watching = WatcherStreams(endpoints, seed)
        try:
            watching.wait_created()
            reader = HistoryReader(client, first)
            writers = Writers(endpoints, seed * 100)
            try:
                end = time.monotonic() + seconds
                while (
                    time.monotonic() < end
                    or kills < KILLS_MIN
                    or not compactions
                    or len(writers.acknowledged) < WRITES_MIN
                ):
                    time.sleep(chance.uniform(0.1, 0.6))
                    actors = chance.choice(members).actors()
                    actor = chance.choice(CHILDREN)
                    if actor in actors:
                        os.kill(actors[actor], signal.SIGKILL)
                        kills += 1
                    if chance.random() < COMPACT_CHANCE:
                        try:
                            reader.compact()
                        except CallError:  # the gateway was killed just now
                            continue
                        compactions += 1
                time.sleep(0.3)
            finally:
                writers.stop()
            last = with_retries(reader.to_end)
            there = {(event.revision, event.pair.key) for event in reader.events}
            assert there.issuperset(writers.acknowledged)
            watching.finish(reader.events, reader.compacted)
        finally:
            watching.close()
    watchers = watching.watchers
    events = sum(len(events) for f in watchers for _, events in f.received)
    assert events > 0
    assert sum(len(f.bookmarks) for f in watchers) > 0
    cancelled = sum(len(f.gaps) for f in watchers)
    return Totals(last - first, events, kills, compactions, cancelled)


@pytest.fixture
def member(tmp_path: Path) -> Member:
    return Member(tmp_path, flags=[PROGRESS, "--gateways=1"])


@pytest.mark.long
def test_all_guarantees_hold_while_actors_are_killed(member: Member) -> None:
    if not member.is_trouped:
        pytest.skip("only trouped has actors")
    with member:
        found = one_round([member], 1, 3.0)

    assert found.revisions >= WRITES_MIN
    assert found.events > found.revisions
    assert found.kills >= KILLS_MIN
    assert found.compactions > 0


def rounds(members: Sequence[Member], seconds: float) -> None:
    """Run rounds for `seconds` and print the totals."""
    total = [0] * len(Totals._fields)
    end = time.monotonic() + seconds
    seed = 0
    while time.monotonic() < end:
        seed += 1
        for position, count in enumerate(one_round(members, seed, ROUND_SECONDS)):
            total[position] += count
    totals = Totals._make(total)
    print(f"{seed} rounds: {totals}")  # noqa: T201


@pytest.mark.slow
def test_all_guarantees_hold_through_minutes_of_kills(member: Member) -> None:
    with member:
        rounds([member], SECONDS_SLOW)


@pytest.mark.slow
def test_all_guarantees_hold_on_three_members(tmp_path: Path) -> None:
    with Cluster(tmp_path, flags=[PROGRESS]) as cluster:
        rounds(cluster.members, SECONDS_SLOW / 4)
