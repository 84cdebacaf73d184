"""The load generator, against a fake server that records its requests."""

from __future__ import annotations

import argparse
import asyncio
import itertools
import ssl
from pathlib import Path

import pytest

from benchmarks.clients.payloads import (
    PUT_PATH,
    RANGE_PATH,
    put_body,
    range_body,
    requests,
)
from benchmarks.clients.unary import CallError, linearizable_range, put
from benchmarks.load.__main__ import connections_for, parser, run
from benchmarks.load.generator import GeneratorError, Options, load
from benchmarks.load.latency import LoadResult
from tests.support.benchmarks.tiny_server import TinyServer
from tests.support.certificates import Authority
from tests.support.figures import Figure
from trouped.etcdpb import rpc_pb2

pytestmark = [pytest.mark.thorough, pytest.mark.slow]


def options(server: TinyServer, *more: str) -> argparse.Namespace:
    return parser().parse_args(["--endpoint", server.endpoint, "--keys", "100", *more])


def run_here(server: TinyServer, *more: str) -> LoadResult:
    """Run a load in this process, without uvloop."""
    return asyncio.run(run(options(server, *more)))


def test_a_counted_load_sends_exactly_that_many() -> None:
    with TinyServer() as server:
        result = run_here(server, "--count", "1003", "--in-flight", "20", "--connections", "4")

        assert result.ops == result.all_ops == 1003
        assert server.paths == {PUT_PATH: 1003}
        assert server.connections == 4
        assert result.failed == 0
        assert result.response_bytes == 5 * 1003
        assert 0 < result.p50 <= result.p90 <= result.p99 <= result.max


def test_a_tls_load_presents_its_client_certificate(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    own, server_pair = authority.issue("bench"), authority.issue("server")
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=authority.path)
    tls.load_cert_chain(server_pair.cert, server_pair.key)
    tls.verify_mode = ssl.CERT_REQUIRED
    files = ["--cacert", str(authority.path), "--cert", str(own.cert), "--key", str(own.key)]

    with TinyServer(tls=tls) as server:
        result = run_here(server, "--count", "100", *files)

        assert result.ops == 100
        assert result.failed == 0


def test_a_timed_load_counts_what_was_answered_in_its_window() -> None:
    with TinyServer() as server:
        result = run_here(server, "--seconds", "0.3", "--warmup", "0.1", "--in-flight", "4")

        asked = server.paths[PUT_PATH]
        assert asked - 4 <= result.all_ops <= asked
        assert result.ops_per_second == pytest.approx(result.ops / result.seconds, rel=0.01)
        assert 0 < result.ops < asked


def test_a_fill_puts_every_key_once() -> None:
    with TinyServer() as server:
        run_here(server, "--op", "fill", "--count", "100", "--in-flight", "7")

        keys = {rpc_pb2.PutRequest.FromString(body[5:]).key for body in server.bodies}
        assert len(server.bodies) == 100
        assert keys == {b"/benchmark/%010d" % number for number in range(100)}


def test_a_mixed_load_sends_four_ranges_for_a_put() -> None:
    with TinyServer() as server:
        run_here(server, "--op", "mixed", "--count", "500")

        assert server.paths == {PUT_PATH: 100, RANGE_PATH: 400}


def test_prebuilt_bodies_are_the_ones_protobuf_makes() -> None:
    puts = requests("put", authority="x", keys=50, value_bytes=17)
    reads = requests("serializable", authority="x", keys=50)

    first = [body for _, body in itertools.islice(puts, 20)]
    assert set(first) <= {put_body(number, 17) for number in range(50)}
    assert len(set(first)) > 1
    head, body = next(reads)
    assert body in {range_body(number, serializable=True) for number in range(50)}
    assert (b":path", RANGE_PATH.encode()) in head


def test_answers_that_are_not_ok_are_errors_with_their_text() -> None:
    with TinyServer(fail_every=10) as server:
        result = run_here(server, "--count", "100", "--in-flight", "1")

        assert result.ops == 90
        assert result.errors == {"8 etcdserver: too many requests": 10}


def test_a_lost_connection_makes_its_open_calls_errors_and_ends_the_load() -> None:
    with TinyServer(cut_at=51) as server:
        result = run_here(server, "--count", "1000", "--in-flight", "1")

        assert result.ops == 50
        assert result.errors == {"connection lost": 1}


def test_a_stall_delays_every_put_that_was_due_in_it(figure: Figure) -> None:
    # A closed loop would see one slow put; the schedule sees all that were due meanwhile.
    with TinyServer(stall_at=20, stall_seconds=0.4) as server:
        result = run_here(
            server,
            *("--rate", "200", "--in-flight", "1", "--seconds", "1", "--warmup", "0"),
            *("--timeline", "0.1"),
        )

        assert result.failed == 0
        # The first may have been answered before the window began.
        shown = sum(count for _, count, _ in result.timeline)
        worst = max(result.timeline, key=lambda each: each[2])
        assert worst[2] == pytest.approx(result.max, abs=0.001)
        assert shown <= result.all_ops
        assert result.max >= 390
        assert result.p90 > 200  # 80 of 200 were due in the stall
        figure("p50, ms", result.p50, 200)
        due = 200 * result.seconds
        # None is left out because the server was slow. One may be due at each end.
        figure("puts off the schedule", abs(result.all_ops - due), 5)
        figure("puts before the window", result.all_ops - shown, 1)
        # The bin of the time it was due, not of its answer.
        figure("due time of the slowest put, s", worst[0], 0.3)


def test_a_closed_loop_sees_the_same_stall_once(figure: Figure) -> None:
    with TinyServer(stall_at=20, stall_seconds=0.3) as server:
        result = run_here(server, "--in-flight", "1", "--count", "500")

        assert result.max >= 290
        figure("p99, ms", result.p99, 100)


def test_an_open_loop_keeps_its_rate_and_its_bound(figure: Figure) -> None:
    with TinyServer() as server:
        result = run_here(server, "--rate", "500", "--seconds", "0.6", "--warmup", "0.1")

        assert result.failed == 0
        figure("puts off the schedule", abs(result.ops - result.seconds * 500), 30)


@pytest.mark.e2e
def test_the_generator_runs_as_a_process_and_gives_its_json_back() -> None:
    with TinyServer() as server:
        result = load(server.endpoint, Options(op="range", in_flight=10, count=300, keys=50))

        assert (result.op, result.ops, result.errors) == ("range", 300, {})
        assert server.paths == {RANGE_PATH: 300}
        assert result.client_us_per_op > 0


@pytest.mark.e2e
def test_a_run_with_errors_is_not_a_result() -> None:
    with (
        TinyServer(fail_every=100) as server,
        pytest.raises(GeneratorError, match="too many requests"),
    ):
        load(server.endpoint, Options(op="put", in_flight=10, count=300, keys=50))


@pytest.mark.e2e
def test_an_unreachable_endpoint_fails_the_generator() -> None:
    with TinyServer() as server:
        endpoint = server.endpoint

    with pytest.raises(GeneratorError, match="without a result"):
        load(endpoint, Options(op="put", in_flight=1, count=1))


def test_a_single_call_returns_the_message_or_raises_the_status() -> None:
    with TinyServer(fail_every=2) as server:
        assert put(server.endpoint) == 0
        with pytest.raises(CallError, match="too many requests") as caught:
            linearizable_range(server.endpoint)

        assert caught.value.code == 8


def test_ten_calls_share_a_connection_once_there_are_enough() -> None:
    assert [connections_for(number) for number in (1, 10, 100, 1000)] == [1, 1, 10, 100]
