"""Pruning and writes make way for a reset of the SQLite WAL."""

from types import SimpleNamespace

import pytest

from trouped.actors.shared.sqlite_wal_reset import LOG_BYTES_MAX, PAUSE_SECONDS, WalReset
from trouped.environment import env


class Store:
    size = LOG_BYTES_MAX

    def wal_bytes(self):
        return self.size

    def restart_wal(self):
        self.size = 0
        return True


def test_pruning_waits_for_a_fresh_checkpoint_and_the_reset(monkeypatch):
    monkeypatch.setattr(env, "monotonic", lambda: 5.0)
    store, requests = Store(), []
    reset = WalReset(SimpleNamespace(long_reads_rest_until_ns=0), lambda: requests.append(1))

    for checkpoints in (1, 2):
        assert reset.delays_pruning(store)
        assert len(requests) == checkpoints
        reset.bytes_left = 0
        reset.go_on(store)

    assert store.size == 0
    assert not reset.delays_pruning(store)


def test_pruning_goes_on_if_a_reader_prevents_the_reset(monkeypatch):
    now = 5.0
    monkeypatch.setattr(env, "monotonic", lambda: now)
    reset = WalReset(SimpleNamespace(), lambda: None)
    assert reset.delays_pruning(Store())

    for _ in range(10):
        now += PAUSE_SECONDS
        assert not reset.delays_pruning(Store())


@pytest.mark.parametrize(
    ("room_bytes", "busy_seconds", "waited_seconds"),
    [(100, 0.5, 0), (10, 0.5, 0.5), (10, 60, PAUSE_SECONDS)],
    ids=["ample room", "slow checkpoint", "backup"],
)
def test_writes_wait_once_before_the_wal_fills_the_volume(
    monkeypatch, room_bytes, busy_seconds, waited_seconds
):
    passed = []
    monkeypatch.setattr(env, "monotonic", lambda: sum(passed))
    monkeypatch.setattr(env, "sleep", passed.append)
    store = SimpleNamespace(wal_bytes=lambda: 60, restart_wal=lambda: sum(passed) >= busy_seconds)
    reset = WalReset(SimpleNamespace(room_bytes=room_bytes), lambda: None)

    for _ in range(3):
        assert reset.fit(store, 40, 60) == (waited_seconds == busy_seconds)

    assert sum(passed) == pytest.approx(waited_seconds, abs=0.05)
