"""What a unary call costs the server, measured in one process against an ngh2 client."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable

import pytest
from ngh2 import Configuration, Connection, Role

from tests.support.api.wire import ECHO, frame
from trouped.net.grpc.connection import GrpcConnection, Limits, Method

HEADERS = (
    (b":method", b"POST"),
    (b":scheme", b"http"),
    (b":path", ECHO),
    (b":authority", b"localhost:2379"),
    (b"content-type", b"application/grpc"),
    (b"user-agent", b"grpc-go/1.60"),
    (b"te", b"trailers"),
    (b"grpc-timeout", b"4999m"),
)
BYTECODES_MAX = {1: 680, 10: 530, 100: 515}
"""By the size of a batch. Time is only printed, because it depends on the machine."""


def cost_per_call(batch: int, calls: int, meter: Callable[[], float]) -> float:
    """Return how far `meter` advances while the server handles a call."""
    method = Method.unary(lambda call, message: call.reply(b"y" * 26))
    server = GrpcConnection({ECHO: method}, Limits(), time.monotonic)
    client = Connection(Role.CLIENT, Configuration(peer_max_concurrent_streams=1000))
    client.initiate_connection()
    body = frame(b"x" * 288)
    spent = 0.0
    for _ in range(calls // batch):
        for _ in range(batch):
            client.send_data(client.send_request(HEADERS), body, end_stream=True)
        up = client.data_to_send()
        started = meter()
        server.receive(up)
        down = server.data_to_send(256 * 1024)
        spent += meter() - started
        client.receive_data(down)
        client.events()
    assert method.handled[0] == calls
    return spent / calls


def bytecodes_per_call(batch: int) -> float:
    count = 0

    def trace(running, event, _):
        nonlocal count
        running.f_trace_opcodes = running.f_code.co_filename != __file__
        count += event == "opcode"
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        return cost_per_call(batch, 2000, lambda: count)
    finally:
        sys.settrace(previous)


@pytest.mark.slow
@pytest.mark.skipif(sys.version_info[:2] != (3, 11), reason="the budgets count 3.11's bytecodes")
@pytest.mark.parametrize("batch", BYTECODES_MAX)
def test_a_unary_call_stays_within_its_budget(batch: int) -> None:
    seconds = cost_per_call(batch, 20_000, time.perf_counter)
    bytecodes = bytecodes_per_call(batch)

    print(f"{seconds * 1e6:.1f} microseconds and {bytecodes:.0f} bytecodes a call")  # noqa: T201
    assert 0 < bytecodes <= BYTECODES_MAX[batch]
