"""gRPC and HTTP routes through HAProxy, Caddy and nginx, which reach the member by TLS."""

import json
import os
import shutil
import socket
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from tests.support.certificates import Authority
from tests.support.observe.chromium import Browser, chromium
from tests.support.supervisor.toys import eventually
from tests.support.watch.streams import Watches
from trouped.pytest_trouped.client import Client
from trouped.pytest_trouped.member import Member, free_port

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

# Each serves gRPC in plaintext on {grpc} and HTTP/1.1 on {http}. HAProxy and Caddy offer the member
# both protocols and send everything by the one that it chooses.
CONFIGURATIONS: Final = {
    "haproxy": """\
defaults
    mode http
    timeout connect 60s
    timeout client 60s
    timeout server 60s
listen etcd
    bind 127.0.0.1:{grpc} proto h2
    bind 127.0.0.1:{http}
    server m1 127.0.0.1:{member} ssl ca-file {ca} alpn h2,http/1.1
""",
    "caddy": """\
{{
    admin off
    auto_https off
    servers {{
        protocols h1 h2c
    }}
}}
http://:{grpc}, http://:{http} {{
    bind 127.0.0.1
    reverse_proxy https://127.0.0.1:{member} {{
        transport http {{
            tls_trusted_ca_certs {ca}
        }}
    }}
}}
""",
    "nginx": """\
daemon off;
master_process off;
pid nginx.pid;
events {{}}
http {{
    access_log off;
    client_max_body_size 0;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path fastcgi;
    uwsgi_temp_path uwsgi;
    scgi_temp_path scgi;
    server {{
        listen 127.0.0.1:{grpc} http2;
        location / {{ grpc_pass grpcs://127.0.0.1:{member}; }}
    }}
    server {{
        listen 127.0.0.1:{http};
        location / {{ proxy_pass https://127.0.0.1:{member}; proxy_buffering off; }}
    }}
}}
""",
}
ARGUMENTS: Final = {
    "haproxy": ["-db", "-f", "config"],
    "caddy": ["run", "--adapter", "caddyfile", "--config", "config"],
    "nginx": ["-p", ".", "-e", "stderr", "-c", "config"],
}


class TlsMember(Member):
    """A member that also listens for TLS, on `tls_port`."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.authority = Authority(folder / "certificates")
        self.pair = self.authority.issue("server")
        self.tls_port = free_port()

    def command(self) -> list[str]:
        return [
            *super().command(),
            f"--listen-client-urls={self.url},https://127.0.0.1:{self.tls_port}",
            f"--cert-file={self.pair.cert}",
            f"--key-file={self.pair.key}",
            "--enable-v2",
        ]


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TlsMember]:
    with TlsMember(tmp_path_factory.mktemp("member")) as running:
        yield running


def installed(name: str) -> str:
    program = shutil.which(name, path=f"{os.environ['PATH']}:/usr/sbin")
    if program is None:
        pytest.skip(f"{name} is not installed")
    return program


def listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.fixture(params=CONFIGURATIONS)
def proxy(
    request: pytest.FixtureRequest, member: TlsMember, tmp_path: Path
) -> Iterator[tuple[str, str]]:
    """Yield the gRPC endpoint and the HTTP URL of a running reverse proxy."""
    name, grpc, http = request.param, free_port(), free_port()
    command = [installed(name), *ARGUMENTS[name]]
    values = {"grpc": grpc, "http": http, "member": member.tls_port, "ca": member.authority.path}
    (tmp_path / "config").write_text(CONFIGURATIONS[name].format(**values))
    with subprocess.Popen(command, cwd=tmp_path, env={"HOME": str(tmp_path)}) as process:
        try:
            eventually(lambda: listens(grpc) and listens(http), f"{name} listens")
            yield f"127.0.0.1:{grpc}", f"http://127.0.0.1:{http}"
        finally:
            process.kill()


def fetch(url: str, body: bytes | None = None) -> bytes:
    with urllib.request.urlopen(url, body, timeout=60) as response:
        return response.read()


def test_calls_streams_and_routes_pass_through(proxy: tuple[str, str]) -> None:
    endpoint, url = proxy
    value = os.urandom(500_000)
    create = b'{"create_request":{"key":"YQ=="}}'
    with (
        Client(endpoint) as client,
        Watches(endpoint) as watches,
        urllib.request.urlopen(f"{url}/v3/watch", create, timeout=60) as json_watch,
    ):
        assert json.loads(json_watch.readline())["result"]["created"]
        watches.stream().watch(b"a")
        revision = client.put(b"a", value)

        event = json.loads(json_watch.readline())["result"]["events"][0]
        assert event["kv"]["mod_revision"] == str(revision)
        assert json.loads(fetch(f"{url}/v3/kv/range", b'{"key":"YQ=="}'))["kvs"] == [event["kv"]]
        assert client.get(b"a") == value
    assert json.loads(fetch(f"{url}/health"))["health"] == "true"
    assert b"etcd_server_has_leader 1" in fetch(f"{url}/metrics")
    assert json.loads(fetch(f"{url}/v2/keys/queue", b"value=1"))["node"]["value"] == "1"
    assert fetch(f"{url}/debug/actors").lower().startswith(b"<!doctype html>")


def curl(member: TlsMember, path: str) -> str:
    url = f"https://127.0.0.1:{member.tls_port}{path}"
    options = ["-sS", "-m60", "--noproxy", "*", "-w", " HTTP/%{http_version} %{http_code}"]
    command = [installed("curl"), *options, "--cacert", str(member.authority.path), url]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


def test_a_client_that_offers_both_protocols_gets_http2(member: TlsMember) -> None:
    assert curl(member, "/health") == '{"health":"true","reason":""} HTTP/2 200'


def test_routes_are_served_over_http2_while_grpc_waits_for_a_quorum(tmp_path: Path) -> None:
    member = TlsMember(tmp_path)
    member.client_port, member.peer_port = free_port(), free_port()
    peers = f"m1=http://127.0.0.1:{member.peer_port},m2=http://127.0.0.1:{free_port()}"
    member.flags.append(f"--initial-cluster={peers}")
    member.spawn()
    try:
        eventually(lambda: listens(member.tls_port), "the port is open")
        assert curl(member, "/health").endswith('"RAFT NO LEADER"}\n HTTP/2 503')
    finally:
        member.stop()


@pytest.mark.skipif(chromium() is None, reason="needs Chromium")
def test_status_page_lists_keys(member: TlsMember, proxy: tuple[str, str]) -> None:
    """The key browser's requests have an Origin, and nginx rewrites their Host."""
    with Client(member.endpoint) as client:
        client.put(b"behind-a-proxy", b"")

    with Browser() as browser:
        browser.open(f"{proxy[1]}/debug/actors#keys")

        browser.until("document.getElementById('key-list')?.textContent.includes('behind-a-proxy')")


@pytest.mark.skipif(chromium() is None, reason="needs Chromium")
@pytest.mark.parametrize("proxy", ["nginx"], indirect=True)
def test_status_page_names_the_remedy_if_its_origin_is_refused(proxy: tuple[str, str]) -> None:
    """Without TLS, browsers vouch only for localhost that a request is same-origin."""
    origin = proxy[1].replace("127.0.0.1", "status.example")
    remedy = json.dumps(f'add "{origin}" to --cors')

    with Browser() as browser:
        browser.open(f"{origin}/debug/actors")
        browser.until("document.body.innerText.includes('raft-node')")

        browser.open(f"{origin}/debug/actors#keys")
        browser.until(f"document.body.innerText.includes({remedy})")
