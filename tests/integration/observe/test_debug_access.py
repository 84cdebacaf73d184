"""Access control for `/debug/*` when authentication or client certificates are required."""

import json
import shutil
import ssl
import subprocess
import time
from base64 import b64encode
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection, HTTPResponse, HTTPSConnection
from pathlib import Path
from typing import Any

import pytest

from tests.support.certificates import Authority, Pair
from tests.support.observe.chromium import Browser, chromium
from tests.support.observe.page import count, shows, sign_in, texts
from trouped import __version__
from trouped.actors.gateway.json_routes import PAGE_CALLS
from trouped.actors.runtime.tap import TAPS_MAX
from trouped.faults import injector
from trouped.observe import tap
from trouped.pytest_trouped.member import Member, free_port

pytestmark = pytest.mark.e2e
needs_browser = pytest.mark.skipif(
    not (chromium() and shutil.which("pk12util")), reason="needs Chromium and libnss3-tools"
)
PATIENCE = 60.0
PAGE = "/debug/actors"
TREE = f"{PAGE}/tree.json"
EVENTS = f"{PAGE}/events?stream"
ROUTES = (
    TREE,
    EVENTS,
    f"{PAGE}/",
    f"{PAGE}/faults",
    f"{PAGE}/cluster.json",
    f"{PAGE}/traces.json?perfetto",
    f"{PAGE}/web/unknown.js",
    f"{PAGE}/state/lessor.json",
    f"{PAGE}/tap/applier?stream",
    "/debug/%61ctors/tree.json",
    "/debug/vars",
    "/debug/pprof/",
    "/debug/unknown",
)
Headers = dict[str, str]


def basic(login: str) -> Headers:
    return {"Authorization": f"Basic {b64encode(login.encode()).decode()}"}


ROOT = basic("root:pä:ss")


@contextmanager
def opened(
    port: int,
    path: str,
    headers: Headers | None = None,
    tls: ssl.SSLContext | None = None,
    body: Any = None,
) -> Iterator[HTTPResponse]:
    link = (
        HTTPConnection("127.0.0.1", port, PATIENCE)
        if tls is None
        else HTTPSConnection("127.0.0.1", port, timeout=PATIENCE, context=tls)
    )
    with closing(link):
        data = None if body is None else json.dumps(body)
        link.request("GET" if body is None else "POST", path, data, headers or {})
        with link.getresponse() as response:
            yield response


def status(*arguments: Any, **more: Any) -> int:
    with opened(*arguments, **more) as response:
        return response.status


class Site(Member):
    """A member with a plaintext client port and a plaintext metrics port."""

    def __init__(self, folder: Path, *flags: str) -> None:
        self.metrics_port = free_port()
        metrics = f"--listen-metrics-urls=http://127.0.0.1:{self.metrics_port}"
        super().__init__(folder, flags=[metrics, "--bcrypt-cost=4", *flags])
        self._admin: Headers = {}

    def call(self, method: str, **request: Any) -> dict[str, Any]:
        """Call a method of the Auth service as root."""
        with opened(self.client_port, f"/v3/auth/{method}", self._admin, body=request) as response:
            answer: dict[str, Any] = json.load(response)
            assert response.status == 200, answer
        return answer

    def add_user(self, name: str, password: str = "secret", *, is_admin: bool = True) -> None:
        self.call("user/add", name=name, password=password)
        if is_admin:
            self.call("user/grant", user=name, role="root")

    def enable_auth(self) -> None:
        self.add_user("root", "pä:ss")
        self.call("enable")
        self._admin = {"Authorization": self.token("root", "pä:ss")}

    def token(self, name: str, password: str = "secret") -> str:
        return str(self.call("authenticate", name=name, password=password)["token"])


class TlsSite(Site):
    """Also has a TLS port that requires client certificates."""

    def __init__(self, folder: Path, *flags: str) -> None:
        self.authority = Authority(folder / "certificates")
        self.tls_port = free_port()
        pair = self.authority.issue("server")
        files = (f"--cert-file={pair.cert}", f"--key-file={pair.key}")
        super().__init__(folder, *files, f"--trusted-ca-file={self.authority.path}", *flags)

    def command(self) -> list[str]:
        listen = f"--listen-client-urls={self.url},https://127.0.0.1:{self.tls_port}"
        return [*super().command(), listen]

    def context(self, pair: Pair) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self.authority.path)
        context.load_cert_chain(pair.cert, pair.key)
        return context


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """A member with authentication; `alice` is not an administrator."""
    with Site(tmp_path_factory.mktemp("auth"), "--enable-faults") as member:
        member.enable_auth()
        member.add_user("alice", is_admin=False)
        member.call("user/add", name="passwordless", options={"no_password": True})
        member.call("user/grant", user="passwordless", role="root")
        yield member


def test_every_route_needs_credentials_except_the_empty_page(site: Site) -> None:
    assert {path: status(site.client_port, path) for path in ROUTES} == dict.fromkeys(ROUTES, 401)
    assert status(site.client_port, PAGE) == 200
    assert status(site.client_port, "/metrics") == status(site.client_port, "/health") == 200


def test_administrator_is_served_by_password_or_token(site: Site) -> None:
    token = site.token("root", "pä:ss")
    ways = (ROOT, {"Authorization": token}, {"Authorization": f"Bearer {token}"}, {"Token": token})

    assert [status(site.client_port, TREE, headers) for headers in ways] == [200] * 4


def test_other_credentials_are_refused(site: Site) -> None:
    invalid = (
        basic("root:wrong"),
        basic("root"),
        basic("nobody:secret"),
        basic("alice:wrong"),
        basic("passwordless:"),
        basic("root:" + "\0" * 500),
        {"Authorization": "Basic \xff!"},
        {"Authorization": "Basic /w=="},
        {"Authorization": ""},
        {"Authorization": "Bearer abcdefghijklmnop.1"},
        {"Authorization": "Bearer abcdefghijklmnop.99999999"},
    )
    unprivileged = (basic("alice:secret"), {"Authorization": site.token("alice")})

    assert {status(site.client_port, TREE, headers) for headers in invalid} == {401}
    assert {status(site.client_port, TREE, headers) for headers in unprivileged} == {403}


def test_metrics_listener_serves_only_metrics_and_health(site: Site) -> None:
    assert {status(site.metrics_port, path, ROOT) for path in (PAGE, *ROUTES)} == {404}
    probes = ("/metrics", "/health", "/livez", "/readyz")
    assert {status(site.metrics_port, path) for path in probes} == {200}


def test_faults_need_an_administrator_and_the_key(site: Site) -> None:
    key = {"Fault-Key": injector.key(site.view.run_dir)}
    order = {"verb": "slow", "target": "compactor", "ms": 1, "for": 0.1}
    ways = (key, ROOT, ROOT | key)

    statuses = [status(site.client_port, f"{PAGE}/faults", way, body=order) for way in ways]

    assert statuses == [401, 403, 200]


def test_password_is_checked_without_the_raft_node(site: Site) -> None:
    site.add_user("oncall")
    injector.inject(site.view, "freeze", "raft-node")
    try:
        assert status(site.client_port, TREE, basic("oncall:secret")) == 200
    finally:
        injector.inject(site.view, "resume", "raft-node")


@pytest.mark.parametrize("by_token", [False, True])
@pytest.mark.parametrize("change", ["revoke", "changepw", "delete"])
def test_stream_ends_when_its_credentials_lose_their_right(
    site: Site, change: str, by_token: bool
) -> None:
    name = f"{change}-{by_token}"
    site.add_user(name)
    headers = {"Authorization": site.token(name)} if by_token else basic(f"{name}:secret")
    more = {"revoke": {"role": "root"}, "changepw": {"password": "new"}}.get(change, {})
    with opened(site.client_port, EVENTS, headers) as stream:
        assert stream.status == 200

        site.call(f"user/{change}", name=name, **more)

        assert_ends(stream)
    assert status(site.client_port, EVENTS, headers) in (401, 403)


def assert_ends(stream: HTTPResponse) -> None:
    """An open stream sends two keep-alive events a second."""
    deadline = time.monotonic() + PATIENCE
    for _ in stream:
        assert time.monotonic() < deadline, "the stream is still open"


def test_http_taps_do_not_lock_out_troupectl(site: Site) -> None:
    path = f"{PAGE}/tap/compactor?stream"
    with ExitStack() as stack:
        streams = [
            stack.enter_context(opened(site.client_port, path, ROOT)) for _ in range(TAPS_MAX + 1)
        ]
        events = [next(line for line in one if line.startswith(b"data:")) for one in streams]

        assert sum(b"taps are open already" in event for event in events) == 1
        assert tap.tap(site.view, "compactor", lambda _: None, seconds=0.01)["dropped"] == 0


def test_streams_end_when_authentication_is_turned_on(tmp_path: Path) -> None:
    with Site(tmp_path) as member, ExitStack() as stack:
        assert [status(port, TREE) for port in (member.client_port, member.metrics_port)] == [
            200,
            404,
        ]
        stream = stack.enter_context(opened(member.client_port, EVENTS))

        member.enable_auth()

        assert_ends(stream)
        assert status(member.client_port, TREE) == 401
        member.call("disable")
        assert status(member.client_port, TREE) == 200


def test_certificate_admits_any_client_until_there_are_users(tmp_path: Path) -> None:
    with TlsSite(tmp_path, "--client-cert-auth") as member:
        root, alice = (member.context(member.authority.issue(name)) for name in ("root", "alice"))
        assert status(member.tls_port, TREE, tls=alice) == 200
        assert {status(member.client_port, path) for path in (PAGE, *ROUTES)} == {403}
        assert status(member.metrics_port, TREE) == 404
        assert f'"url":"https://127.0.0.1:{member.tls_port}{PAGE}"' in member.log

        member.enable_auth()
        member.add_user("alice", is_admin=False)

        assert status(member.tls_port, TREE, tls=root) == 200
        assert status(member.tls_port, TREE, tls=alice) == 403
        assert status(member.tls_port, TREE, ROOT, tls=alice) == 200
        assert status(member.client_port, TREE) == 401


def site_with_keys(folder: Path, *flags: str) -> Iterator[TlsSite]:
    """A member with mTLS, users, and the keys `a` and `b`. `alice` may read only `a`."""
    with TlsSite(folder, "--client-cert-auth", *flags) as member:
        for key in ("YQ==", "Yg=="):
            assert (
                status(member.client_port, "/v3/kv/put", body={"key": key, "value": "Zm91bmQ="})
                == 200
            )
        member.enable_auth()
        member.add_user("alice", is_admin=False)
        member.call("role/add", name="reader")
        member.call("role/grant", name="reader", perm={"key": "YQ=="})
        member.call("user/grant", user="alice", role="reader")
        yield member


@pytest.fixture(scope="module")
def with_keys(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TlsSite]:
    yield from site_with_keys(tmp_path_factory.mktemp("keys"), "--key-browser-cert-auth")


@pytest.fixture(scope="module")
def by_default(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TlsSite]:
    yield from site_with_keys(tmp_path_factory.mktemp("tokens"), "--enable-v2")


def test_key_browser_needs_a_token_by_default(by_default: TlsSite) -> None:
    root, marked = by_default.context(by_default.authority.issue("root")), {"Trouped-Page": "1"}
    key = {"key": "YQ=="}
    bodies = {
        "kv/range": key,
        "lease/timetolive": {"ID": 1, "keys": True},
        "auth/user/get": {"name": "root"},
        "auth/role/get": {"role": "reader"},
    }
    assert {*bodies, "watch", "auth/authenticate"} == set(PAGE_CALLS)

    def post(call: str, body: Any, **headers: str) -> Any:
        with opened(by_default.tls_port, f"/v3/page/{call}", marked | headers, root, body) as found:
            return json.loads(found.readline())

    for call, body in bodies.items():
        assert "--key-browser-cert-auth" in post(call, body)["message"], call
    assert post("watch", {"create_request": key})["result"]["canceled"]
    for wrong in ("", "Bearer ", "wrong"):
        assert "kvs" not in post("kv/range", key, Authorization=wrong)
    token = post("auth/authenticate", {"name": "alice", "password": "secret"})["token"]
    assert "kvs" in post("kv/range", key, Authorization=token)


def test_roots_certificate_opens_neither_json_nor_websocket_nor_v2(by_default: TlsSite) -> None:
    root, port = by_default.context(by_default.authority.issue("root")), by_default.tls_port
    marked = {"Trouped-Page": "1"}
    upgrade = marked | {
        "Connection": "Upgrade",
        "Upgrade": "websocket",
        "Sec-WebSocket-Version": "13",
        "Sec-WebSocket-Key": b64encode(bytes(16)).decode(),
    }
    others = [f"/v3/page/{call}" for call in ("kv/txn", "election/leader", "maintenance/snapshot")]
    for path in ("/v3/kv/range", "/v3/watch", "/v3beta/page/kv/range", *others):
        with opened(port, path, marked, root, {}) as response:
            assert response.read().startswith(b"CommonName of client"), path
    watches = ("/v3/watch", "/v3beta/watch", "/v3/page/watch")
    assert [status(port, path, upgrade, root) for path in watches] == [400, 400, 405]
    for query in ("recursive=true", "quorum=true", "wait=true&recursive=true&waitIndex=1"):
        assert status(port, f"/v2/keys/?{query}", tls=root) == 401


def test_certificate_counts_only_for_the_key_browsers_reads(with_keys: TlsSite) -> None:
    def post(user: str, path: str, headers: Headers, key: str = "YQ==") -> int:
        tls = with_keys.context(with_keys.authority.issue(user))
        return status(with_keys.tls_port, path, headers, tls, {"key": key})

    read, marked = "/v3/page/kv/range", {"Trouped-Page": "1"}
    as_alice = marked | {"Authorization": with_keys.token("alice")}

    assert post("alice", read, marked) == 200
    assert post("alice", read, marked, "Yg==") == post("root", read, as_alice, "Yg==") == 403
    assert post("root", read, {}) == post("stranger", read, marked) == 403
    assert post("root", read, marked | {"X-Forwarded-For": "127.0.0.1"}) == 401
    assert post("root", "/v3/kv/range", marked) == 400
    assert post("root", "/v3/page/kv/put", marked) == 400
    assert status(with_keys.metrics_port, read, marked, body={}) == 404


@pytest.mark.slow
@needs_browser
@pytest.mark.parametrize("user", ["root", "alice"])
def test_key_browser_names_the_flag_and_offers_to_sign_in(by_default: TlsSite, user: str) -> None:
    pair = by_default.authority.issue(user)
    with Browser().with_certificate(by_default.authority.path, pair.cert, pair.key) as browser:
        browser.begin()
        browser.open(f"https://127.0.0.1:{by_default.tls_port}{PAGE}#keys")
        if user == "alice":
            browser.until(shows("#use-certificate", "alice"))
            browser.click("#use-certificate")
        browser.until(shows("#key-summary", "--key-browser-cert-auth"))

        browser.click("#key-sign-in")
        sign_in(browser, user="alice", password="secret")

        browser.click("#key-rows button")
        browser.until(shows("#key-detail", "found"))


@pytest.mark.long
@needs_browser
def test_the_certificate_is_offered_although_a_refusal_was_cut_off(with_keys: TlsSite) -> None:
    pair = with_keys.authority.issue("alice")
    with Browser().with_certificate(with_keys.authority.path, pair.cert, pair.key) as browser:
        browser.preload("""const real = fetch, seen = new Set();
        self.fetch = async (url, options) => {
            const answer = await real(url, options);
            if (answer.status !== 403 || seen.has(url)) return answer;
            seen.add(url);
            return new Response(new ReadableStream({start: body => body.error()}), {status: 403});
        }""")

        browser.open(f"https://127.0.0.1:{with_keys.tls_port}{PAGE}")

        browser.until(shows("#use-certificate", "alice"))


@pytest.mark.long
@needs_browser
def test_the_page_repeats_a_read_whose_connection_closed(with_keys: TlsSite) -> None:
    pair = with_keys.authority.issue("root")
    with Browser().with_certificate(with_keys.authority.path, pair.cert, pair.key) as browser:
        browser.preload("""const real = fetch, seen = new Set();
        self.fetch = async (url, options) => {
            if (seen.has(url + options.body)) return real(url, options);
            seen.add(url + options.body);
            throw new TypeError("Failed to fetch");
        }""")

        browser.open(f"https://127.0.0.1:{with_keys.tls_port}{PAGE}#keys")
        browser.click("#key-rows button")

        browser.until(shows("#key-detail", "found"))
        browser.until(count("#key-activity dl"))


@needs_browser
@pytest.mark.parametrize(
    "user",
    [
        pytest.param("root", marks=pytest.mark.long),
        pytest.param("alice", marks=pytest.mark.long),
        pytest.param("stranger", marks=pytest.mark.slow),
    ],
)
def test_key_browser_works_with_a_certificate(with_keys: TlsSite, user: str) -> None:
    pair, page = with_keys.authority.issue(user), f"https://127.0.0.1:{with_keys.tls_port}{PAGE}"
    with Browser().with_certificate(with_keys.authority.path, pair.cert, pair.key) as browser:
        browser.begin()
        browser.open(f"{page}#keys")
        if user == "alice":
            browser.until(shows("#use-certificate", "alice"))
            browser.click("#use-certificate")
        elif user == "stranger":
            sign_in(browser, user="alice", password="secret")
        browser.click("#key-rows button")
        browser.until(shows("#key-detail", "found"))
        assert browser.evaluate(texts("#key-rows button")) == (
            ["a", "b"] if user == "root" else ["a"]
        )
        if user == "root":
            browser.until(count("#member-rows tr"))
        else:
            assert browser.evaluate(texts("#member-rows tr")) == []

        browser.open(f"{with_keys.url}/version")  # another origin, without a security policy
        browser.until("location.pathname === '/version'")
        options = {"method": "POST", "credentials": "include", "headers": {"Trouped-Page": "1"}}
        request = f"fetch('{page.removesuffix(PAGE)}/v3/page/kv/range', {json.dumps(options)})"
        browser.evaluate(f"{request}.catch(() => 0).then(one => self.ended = [one]), 0")
        browser.until("self.ended")
        assert browser.evaluate("self.ended") == [0]
        assert "preflight" in str(browser.problems)


def test_trusted_ca_alone_protects_and_the_flag_exempts_metrics_urls(tmp_path: Path) -> None:
    with TlsSite(tmp_path, "--unsafe-debug-on-metrics-urls") as member:
        root = member.context(member.authority.issue("root"))
        assert status(member.tls_port, TREE, tls=root) == 200
        assert status(member.client_port, TREE) == 403
        assert status(member.metrics_port, TREE) == 200

        member.enable_auth()

        assert status(member.tls_port, TREE, tls=root) == 401  # names need --client-cert-auth
        assert status(member.metrics_port, TREE) == 200
        assert f'"url":"http://127.0.0.1:{member.metrics_port}{PAGE}"' in member.log


@pytest.mark.long
@pytest.mark.skipif(shutil.which("curl") is None, reason="needs curl")
def test_certificates_count_over_http2_too(tmp_path: Path) -> None:
    with TlsSite(tmp_path, "--client-cert-auth") as member:

        def curl(url: str, name: str = "root") -> str:
            pair = member.authority.issue(name)
            tls = ["--cert", pair.cert, "--key", pair.key, "--cacert", member.authority.path]
            shown = ["-o", "/dev/null", "-w", "%{http_version} %{http_code}"]
            command = ["curl", "-s", "-m60", "--http2-prior-knowledge", *tls, *shown, url + TREE]
            return subprocess.run(command, capture_output=True, text=True, check=False).stdout

        secure = f"https://127.0.0.1:{member.tls_port}"
        assert (curl(secure, "alice"), curl(member.url)) == ("2 200", "2 403")
        member.enable_auth()
        assert (curl(secure), curl(secure, "alice")) == ("2 200", "2 401")


@pytest.mark.slow
@pytest.mark.skipif(chromium() is None, reason="needs Chromium")
def test_page_asks_for_credentials(site: Site, browser: Browser) -> None:
    asks = "document.getElementById('sign-in')?.hidden === false"
    refusal = "document.getElementById('refusal').textContent.includes('{}')".format
    rows = "document.querySelectorAll('#rows tr').length"
    site.add_user("bob", "sécret")
    browser.open(f"{site.url}{PAGE}")
    browser.until(asks)

    sign_in(browser, user="bob", password="wrong")
    browser.until(refusal("authentication failed"))
    sign_in(browser, user="alice", password="secret")
    browser.until("!document.getElementById('keys-only').hidden")
    assert browser.evaluate(rows) == 0
    browser.click("#sign-out")

    sign_in(browser, user="bob", password="sécret")
    browser.until(f"{rows} >= 7")
    browser.until("document.querySelectorAll('#events li').length > 0")
    assert browser.evaluate("document.getElementById('version').textContent").endswith(__version__)
    assert browser.evaluate("localStorage.length + sessionStorage.length") == 0

    site.call("user/revoke", name="bob", role="root")
    browser.until(f"{asks} && {rows} === 0")

    sign_in(browser, token=site.token("root", "pä:ss"))
    browser.until(f"{rows} >= 7")
    assert [text for text in browser.problems if "status of 40" not in text] == []
