"""Compactors of three members that compare histories; their messages arrive at once."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Any

import pytest

from tests.support.kv.driver import SqliteDriver
from trouped.actors.compactor import hasher
from trouped.actors.compactor.corruption_check import CorruptionChecks
from trouped.base.actor_config import ActorConfig
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.cluster import Member

CONFIG = {
    "election_timeout_ms": 1000,
    "corrupt_check_time_seconds": 0.0,
    "compact_hash_check_time_seconds": 0.01,
    "feature_gates": {"CompactHashCheck": True},
}


class Log:
    """What a leader has logged: message and fields."""

    def __init__(self) -> None:
        self.lines: list[tuple[str, dict[str, Any]]] = []

    def info(self, msg: str, **fields: Any) -> None:
        self.lines.append((msg, fields))

    def write(self, level: str, msg: str, **fields: Any) -> None:
        self.lines.append((msg, fields))


class Three:
    """Members 1 to 3; 1 leads."""

    def __init__(self, folder: Path) -> None:
        self.drivers = {number: SqliteDriver(folder / f"{number}") for number in (1, 2, 3)}
        self.log = Log()
        self.accused: list[int] = []
        for driver in self.drivers.values():
            driver.store.begin()
            for number in self.drivers:
                driver.store.save_member(Member(number, f"m{number}", (), (), False))
            driver.store.commit()
        self.checks = {number: self._checks(number) for number in self.drivers}

    def _checks(self, number: int) -> CorruptionChecks:
        def send(to: int, payload: bytes) -> None:
            self.checks[to].receive([number], [payload])

        directory, log = self.drivers[number].directory, self.log if number == 1 else Log()
        return CorruptionChecks(
            ActorConfig(**CONFIG), directory, lambda: number, send, self.accused.append, log
        )

    def apply(self, *requests: Any, to: tuple[int, ...] = (1, 2, 3)) -> None:
        for number in to:
            self.drivers[number].propose(*requests)

    def check(self) -> list[tuple[str, dict[str, Any]]]:
        """Have the leader look once; return its lines."""
        self.log.lines.clear()
        patience = time.monotonic() + 60
        while "finished compaction hash check" not in dict(self.log.lines):
            assert time.monotonic() < patience, self.log.lines
            for number, checks in self.checks.items():
                checks.poll(time.monotonic(), leads=number == 1)
        return self.log.lines


@pytest.fixture
def three(tmp_path: Path) -> Three:
    return Three(tmp_path)


def compact(revision: int) -> pb.CompactionRequest:
    return pb.CompactionRequest(revision=revision)


def test_the_newest_revision_that_all_have_got_to_is_compared(
    three: Three, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hasher, "BEHIND_SECONDS", 0.05)
    puts = [pb.PutRequest(key=b"k", value=b"%d" % number) for number in range(5)]
    three.apply(*puts)
    three.apply(compact(3), to=(1, 2))
    assert not any(msg.startswith("successfully") for msg, _ in three.check())

    three.apply(compact(3), to=(3,))
    three.apply(compact(5), to=(1, 2))
    told = dict(three.check())

    whole = told["successfully checked hash on whole cluster"]
    assert (whole["revision"], whole["number-of-peers-checked"]) == (3, 2)
    assert told["finished compaction hash check"]["number-of-hashes-checked"] == 2
    assert three.accused == []


def test_who_differs_is_accused(three: Three) -> None:
    three.apply(pb.PutRequest(key=b"k", value=b"right"), to=(1, 2))
    three.apply(pb.PutRequest(key=b"k", value=b"wrong"), to=(3,))
    three.apply(compact(2))

    three.check()

    assert three.accused == [3]
