"""Large requests on one connection are queued by flow control instead of being refused."""

from __future__ import annotations

from tests.support.api.wire import ECHO, LATER, Wire
from trouped.net.grpc.connection import Limits
from trouped.net.http.uploads import RETRY_SECONDS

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
    stalled = wire.open(LATER)
    wire.client.send_data(stalled, b"\0" + len(MESSAGE).to_bytes(4) + b"x")
    wire.exchange()
    send_large(wire, 1)

    assert wire.call(ECHO, b"small").messages == [b"small"]
    assert not wire.service.waiting

    wire.client.reset_stream(stalled)
    wire.exchange()
    assert len(wire.service.waiting) == 1


def test_large_requests_wait_while_the_server_is_congested() -> None:
    congested = [True]
    wire = Wire(is_congested=lambda: congested[0])
    send_large(wire, 2)
    wire.exchange()
    assert not wire.service.waiting

    congested[0] = False
    assert wire.server.wake_at == wire.clock.now + RETRY_SECONDS
    wire.server.wake(wire.server.wake_at)
    wire.exchange()

    assert len(wire.service.waiting) == 2
