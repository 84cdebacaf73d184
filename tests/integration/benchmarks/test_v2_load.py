"""The v2 load generator, against a fake server that records its requests."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import pytest

from benchmarks.load import v2_load
from benchmarks.load.__main__ import parser
from benchmarks.load.latency import LoadResult

pytestmark = [pytest.mark.thorough, pytest.mark.slow]

NODE = b'{"action":"get"}\n'


class Site(ThreadingHTTPServer):
    """Gives every request the same response, but refuses every `refuses`-th one."""

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Answers)
        self.asked: Counter[tuple[str, str, bytes]] = Counter()
        self.clients: set[Any] = set()
        self.refuses = 0
        self.lock = threading.Lock()


class Answers(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Site

    def answer(self) -> None:
        site = self.server
        body = self.rfile.read(int(self.headers.get("Content-Length", "0")))
        with site.lock:
            site.asked[self.command, self.path, body] += 1
            site.clients.add(self.client_address)
            fails = site.refuses and site.asked.total() % site.refuses == 0
        self.send_response(500 if fails else 200)
        self.send_header("Content-Length", str(len(NODE)))
        self.end_headers()
        self.wfile.write(NODE[:5])
        self.wfile.flush()  # so it may come in two pieces
        self.wfile.write(NODE[5:])

    def do_GET(self) -> None:
        self.answer()

    def do_PUT(self) -> None:
        self.answer()

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def site() -> Iterator[Site]:
    with Site() as made:
        thread = threading.Thread(target=made.serve_forever)
        thread.start()
        yield made
        made.shutdown()
        thread.join()


def run(site: Site, *more: str) -> LoadResult:
    endpoint = f"127.0.0.1:{site.server_address[1]}"
    return v2_load.run(parser().parse_args(["--endpoint", endpoint, "--keys", "50", *more]))


def test_a_fill_puts_every_file_once(site: Site) -> None:
    result = run(site, "--op", "v2-fill", "--count", "50", "--in-flight", "4", "--value-bytes", "9")

    assert (result.ops, result.errors, len(site.clients)) == (50, {}, 4)
    assert {path for _, path, _ in site.asked} == {
        f"/v2/keys/benchmark/{number:010}" for number in range(50)
    }
    assert {(method, len(body)) for method, _, body in site.asked} == {("PUT", len("value=") + 9)}


def test_a_timed_load_counts_what_was_answered_in_its_window(site: Site) -> None:
    site.asked.clear()
    result = run(site, "--op", "v2-get", "--seconds", "0.2", "--warmup", "0.1", "--in-flight", "3")

    asked = site.asked.total()
    assert {method for method, _, _ in site.asked} <= {"GET"}
    assert result.all_ops == asked
    assert not result.ops or 0 < result.p50 <= result.max
    assert 0 < result.ops < result.all_ops


def test_a_refusal_is_an_error_with_its_text(site: Site) -> None:
    site.refuses = 10

    result = run(site, "--op", "v2-put", "--count", "100", "--in-flight", "1")

    assert result.ops == 90
    assert result.errors == {'HTTP/1.1 500 Internal Server Error {"action":"get"}': 10}
