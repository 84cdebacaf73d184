"""Large requests are queued by flow control instead of being refused."""

from __future__ import annotations

from math import inf

import pytest

from tests.support.api.connections import uncongested_budget
from tests.support.api.wire import ECHO, LATER, Wire
from trouped.net.grpc.connection import Limits
from trouped.net.http.upload_budget import RESERVED_SECONDS, RETRY_SECONDS, UploadBudget

MESSAGE = bytes(1_000_000)


def send_large(wire: Wire, count: int) -> list[int]:
    streams = [wire.open(LATER) for _ in range(count)]
    for stream_id in streams:
        wire.send(stream_id, MESSAGE, end=True)
    return streams


def test_far_more_than_fits_in_memory_is_received() -> None:
    wire = Wire(limits=Limits(upload_bytes_max=3_000_000, assembly_bytes_max=6_000_000))

    send_large(wire, 40)
    wire.exchange()

    assert [message for _, message in wire.service.waiting] == [MESSAGE] * 40


def test_a_request_larger_than_the_budget_is_received_alone() -> None:
    wire = Wire(limits=Limits(upload_bytes_max=1000))

    send_large(wire, 3)
    wire.exchange()

    assert len(wire.service.waiting) == 3


def test_a_stalled_upload_holds_up_no_small_request_and_gives_way_when_cancelled() -> None:
    wire = Wire(limits=Limits(upload_bytes_max=1_500_000))
    stalled = stall(wire)
    send_large(wire, 1)

    assert wire.call(ECHO, b"small").messages == [b"small"]
    assert not wire.service.waiting

    wire.client.reset_stream(stalled)
    wire.exchange()
    assert len(wire.service.waiting) == 1


def test_large_requests_wait_while_the_server_is_congested() -> None:
    congested = [True]
    wire = Wire(upload_budget=UploadBudget(inf, lambda: congested[0]))
    send_large(wire, 2)
    wire.exchange()
    assert not wire.service.waiting

    congested[0] = False
    assert wire.server.wake_at == wire.clock.now + RETRY_SECONDS
    wire.server.wake(wire.server.wake_at)
    wire.exchange()

    assert len(wire.service.waiting) == 2


def stall(wire: Wire) -> int:
    """Begin a large request, and send no more of it."""
    stream_id = wire.open(LATER)
    wire.client.send_data(stream_id, b"\0" + len(MESSAGE).to_bytes(4) + b"x")
    wire.exchange()
    return stream_id


def retry(wire: Wire) -> None:
    wire.clock.now = wire.server.wake_at
    wire.server.wake(wire.clock.now)
    wire.exchange()


@pytest.mark.parametrize("end", ["cancelled", "disconnected", "expired"])
def test_connections_share_the_budget(end: str) -> None:
    budget = uncongested_budget(1_500_000)
    first, second = Wire(upload_budget=budget), Wire(upload_budget=budget)
    stalled = stall(first)
    send_large(second, 1)
    second.exchange()
    retry(second)
    assert not second.service.waiting

    if end == "cancelled":
        first.client.reset_stream(stalled)
        first.exchange()
    elif end == "disconnected":
        first.server.lost()
    else:
        second.clock.now += RESERVED_SECONDS
    second.server.wake(max(second.clock.now, second.server.wake_at))
    second.exchange()

    assert len(second.service.waiting) == 1


def test_a_busy_connection_lets_a_waiting_one_have_its_turn() -> None:
    budget, limits = uncongested_budget(1_500_000), Limits(upload_bytes_max=1_500_000)
    busy, other = Wire(limits=limits, upload_budget=budget), Wire(upload_budget=budget)
    stalled = stall(busy)
    stall(busy)
    send_large(other, 1)
    other.exchange()

    busy.client.reset_stream(stalled)
    busy.exchange()
    assert other.server.wake_at < busy.server.wake_at
    retry(other)

    assert len(other.service.waiting) == 1
