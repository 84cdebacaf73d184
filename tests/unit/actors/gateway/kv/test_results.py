"""A gateway drops large write responses that a client does not read."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.actors.gateway_parts import open_gate
from tests.support.api.wire import LATER, Wire
from trouped.actors.gateway import dispatcher
from trouped.actors.gateway.dispatcher import UNREAD, LocalDispatcher
from trouped.kv.errors import Code
from trouped.net.grpc.connection import Limits

PIECE = 50_000


def written(size: int, count: int) -> Wire:
    """Answer `count` writes of a client that reads nothing with results of `size` bytes."""
    wire = Wire(limits=Limits(connection_queue_bytes=10 * PIECE), reads=False)
    gateway: Any = SimpleNamespace(header=lambda revision: b"", _gate=open_gate())
    for _ in range(count):
        wire.call(LATER, b"")
        call, _ = wire.service.waiting.pop()
        LocalDispatcher.deliver(gateway, call, 7, b"x" * size)
        wire.exchange()
    return wire


def test_large_results_are_dropped_when_too_many_are_unread(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The limit is above the connection's queue size, so pipelining alone loses no result."""
    monkeypatch.setattr(dispatcher, "UNREAD_BYTES_MAX", 40 * PIECE)
    wire = written(PIECE, 100)

    dropped = [each for each in wire.answers.values() if b"grpc-status" in each.headers]
    assert 39 * PIECE < wire.server.http2.queued_body_size() < 44 * PIECE
    assert {(each.code, each.text) for each in dropped} == {(Code.RESOURCE_EXHAUSTED, UNREAD)}


def test_small_results_are_not_dropped() -> None:
    wire = written(1000, 100)

    assert not [each for each in wire.answers.values() if b"grpc-status" in each.headers]
