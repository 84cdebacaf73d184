"""A standby gateway serves pages, metrics and new clients while the main gateway is stuck."""

import json
import os
import signal
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.support.answers import check_ok
from tests.support.figures import Figure
from tests.support.observe.chromium import Browser, chromium
from tests.support.supervisor.toys import eventually
from trouped.actors.shared.gateway_state import GatewayState
from trouped.etcdpb import rpc_pb2 as pb
from trouped.faults import injector
from trouped.observe.member_view import MemberView
from trouped.pytest_trouped.client import Answer, Client
from trouped.pytest_trouped.member import Member, free_port, freeze_all
from trouped.transport.shm.table import Cell

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
GATEWAY, STANDBY = "gateway-0", "gateway-1"
CORES = 2
"""A number of cores for which a member runs one gateway and a standby."""
ANSWER_SECONDS_MAX = 1.0
UPDATE_SECONDS_MAX = 2.5
SETTLED_SECONDS = 0.5
"""Long enough for the gateways to see each other's heartbeats in shared memory."""
PAGES = (
    "/metrics", "/health", "/debug/actors", "/debug/actors/top.json", "/debug/actors/tree.json",
    "/debug/actors/edges.json", "/debug/actors/events.json", "/debug/actors/crashes.json",
    "/debug/actors/explain.json", "/debug/actors/recorder/gateway-0.json",
    "/debug/actors/state/gateway-0.json", "/debug/actors/peek/gateway-0.json",
)  # fmt: skip


@contextmanager
def few_cores() -> Iterator[None]:
    """Limit this thread and its children to few enough cores that a member runs a standby."""
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, sorted(before)[:CORES])
    try:
        yield
    finally:
        os.sched_setaffinity(0, before)


@pytest.fixture(scope="module")
def metrics() -> str:
    return f"http://127.0.0.1:{free_port()}"


@pytest.fixture(scope="module")
def member(metrics: str) -> Iterator[Member]:
    """A member with the default number of gateways.

    Its data is in /dev/shm if possible, because these tests measure time and a shared disk can
    stall a sync for a second.
    """
    flags = [
        "--enable-faults",
        f"--listen-metrics-urls={metrics}",
        "--unsafe-debug-on-metrics-urls",
    ]
    memory = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
    with (
        TemporaryDirectory(dir=memory) as folder,
        few_cores(),
        Member(Path(folder), flags=flags) as made,
    ):
        yield made


@pytest.fixture
def view(member: Member) -> Iterator[MemberView]:
    """A view of the member once both gateways serve. No injected fault outlasts the test."""
    wait_settled(member.view)
    yield member.view
    injector.inject(member.view, "heal", "")


def wait_settled(view: MemberView) -> None:
    eventually(lambda: all_serve(view), "both serve")
    time.sleep(SETTLED_SECONDS)


def all_serve(view: MemberView) -> bool:
    ready = GatewayState.ready.cell
    return all(
        view.sample(name).state == "running" and view.shm.get(name, ready)
        for name in (GATEWAY, STANDBY)
    )


def stop(view: MemberView, name: str) -> None:
    freeze_all([view.sample(name).pid])


def hang(view: MemberView, name: str) -> None:
    injector.inject(view, "hang", name, **{"for": 120.0})


def fetch(url: str) -> tuple[bytes, float]:
    """Fetch a URL over a new connection; return the body and the seconds it took."""
    started = time.monotonic()
    with urllib.request.urlopen(url, timeout=30.0) as answer:
        return answer.read(), time.monotonic() - started


def put(member: Member) -> float:
    """Put as a new client; return the seconds it took."""
    started = time.monotonic()
    with Client(member.endpoint) as client:
        check_ok(client.answer(pb.PutRequest(key=b"a"), wait=True))
    return time.monotonic() - started


def clients_of(view: MemberView, name: str) -> int:
    return view.shm.get(name, Cell.CONNECTIONS)


@pytest.mark.parametrize("stick", [stop, hang])
def test_pages_and_new_clients_are_served_all_the_time_a_gateway_is_stuck(
    member: Member,
    view: MemberView,
    metrics: str,
    stick: Callable[[MemberView, str], None],
    figure: Figure,
) -> None:
    incarnation = view.shm.get(GATEWAY, Cell.INCARNATION)
    took: dict[str, list[float]] = {}
    states = set()

    stick(view, GATEWAY)
    while view.shm.get(GATEWAY, Cell.INCARNATION) == incarnation:
        for page in PAGES:
            for address in (metrics, member.url):
                found, seconds = fetch(address + page)
                took.setdefault(page, []).append(seconds)
                if page.endswith("/top.json"):
                    rows = {row["name"]: row["state"] for row in json.loads(found)["actors"]}
                    states.add(rows[GATEWAY])
                elif page == "/health":
                    assert json.loads(found)["health"] == "true"
        took.setdefault("put", []).append(put(member))

    longest = {page: round(max(seconds), 3) for page, seconds in took.items()}
    assert set(longest) == {*PAGES, "put"}
    assert states & {"frozen", "running"}
    figure("slowest response, s", max(longest.values()), ANSWER_SECONDS_MAX)


def test_suspended_gateway_is_bypassed_but_not_killed(
    member: Member, view: MemberView, metrics: str, figure: Figure
) -> None:
    incarnation = view.shm.get(GATEWAY, Cell.INCARNATION)
    injector.inject(view, "suspend", GATEWAY, **{"for": 120.0})
    began = time.monotonic()
    took = []
    while time.monotonic() - began < 5.0:  # longer than the watchdog's timeout
        took += [fetch(url + page)[1] for page in PAGES[:4] for url in (metrics, member.url)]
        took.append(put(member))

    assert view.shm.get(GATEWAY, Cell.INCARNATION) == incarnation
    figure("slowest response, s", max(took), ANSWER_SECONDS_MAX)


def test_standby_keeps_its_clients_and_new_ones_return_to_the_main_gateway(
    member: Member, view: MemberView
) -> None:
    put(member)
    eventually(lambda: clients_of(view, GATEWAY) == clients_of(view, STANDBY) == 0, "nobody")
    stop(view, GATEWAY)
    time.sleep(SETTLED_SECONDS)
    with Client(member.endpoint) as early, ExitStack() as clients:
        assert early.answer(pb.PutRequest(key=b"a"), wait=True).ok
        # A closed connection may still be counted for a moment.
        eventually(lambda: clients_of(view, STANDBY) == 1, "it is at the standby")
        os.kill(view.sample(GATEWAY).pid, signal.SIGCONT)
        time.sleep(SETTLED_SECONDS)

        late = [clients.enter_context(Client(member.endpoint)) for _ in range(5)]
        check_ok(*(one.answer(pb.PutRequest(key=b"b"), wait=True) for one in (*late, early)))

        def counts() -> tuple[int, int]:
            return clients_of(view, GATEWAY), clients_of(view, STANDBY)

        eventually(lambda: counts() == (len(late), 1), "the others are at the gateway")


def test_many_clients_are_served_and_counted_once(
    member: Member, view: MemberView, figure: Figure
) -> None:
    eventually(lambda: clients_of(view, GATEWAY) == clients_of(view, STANDBY) == 0, "nobody")
    crowd = 100

    def shares() -> list[int]:
        return [clients_of(view, name) for name in (GATEWAY, STANDBY)]

    with ExitStack() as clients:
        made = [clients.enter_context(Client(member.endpoint)) for _ in range(crowd)]
        started = time.monotonic()
        asked = [one.begin(pb.PutRequest(key=b"a"), wait=True) for one in made]
        answers = [answer().ok for answer in asked]
        took = time.monotonic() - started
        eventually(lambda: sum(shares()) == crowd, "all are counted, each once")

    assert all(answers)
    figure("all puts, s", took, ANSWER_SECONDS_MAX)


def test_scrapes_go_to_the_standby_and_clients_to_the_main_gateway(
    member: Member, view: MemberView, metrics: str, figure: Figure
) -> None:
    def work() -> list[int]:
        return [view.sample(name).handled_items for name in (GATEWAY, STANDBY)]

    with Client(member.endpoint) as client:
        assert client.answer(pb.PutRequest(key=b"a"), wait=True).ok
        before = work()
        for _ in range(20):
            assert client.answer(pb.PutRequest(key=b"a")).ok
        after = work()
        stop(view, GATEWAY)
        try:
            scraped = [fetch(metrics + "/metrics")[1] for _ in range(5)]  # none of them waits
        finally:
            os.kill(view.sample(GATEWAY).pid, signal.SIGCONT)

    assert after[0] - before[0] >= 20
    assert after[1] == before[1]  # the applier sends nothing to a standby without clients
    # Less than it takes to detect a stalled gateway.
    figure("slowest scrape, s", max(scraped), 0.25)


def test_killed_or_stopped_standby_does_not_affect_clients(
    member: Member, view: MemberView, metrics: str, figure: Figure
) -> None:
    took: list[float] = []
    answers: list[Answer] = []
    over = threading.Event()

    def write(client: Client) -> None:
        while not over.is_set():
            started = time.monotonic()
            answers.append(client.answer(pb.PutRequest(key=b"a")))
            took.append(time.monotonic() - started)

    with Client(member.endpoint) as client:
        assert client.answer(pb.PutRequest(key=b"a"), wait=True).ok
        eventually(lambda: clients_of(view, GATEWAY) == 1, "it is at the main gateway")
        writer = threading.Thread(target=write, args=(client,))
        writer.start()
        try:
            os.kill(view.sample(STANDBY).pid, signal.SIGKILL)
            killed = [fetch(url + page)[1] for page in PAGES for url in (metrics, member.url)]
            eventually(lambda: all_serve(view), "it is back")
            time.sleep(SETTLED_SECONDS)
            stop(view, STANDBY)
            stopped = [fetch(url + page)[1] for page in PAGES for url in (metrics, member.url)]
            new = put(member)
        finally:
            over.set()
            writer.join()

    check_ok(*answers)
    figure("slowest page after the kill, s", max(killed), ANSWER_SECONDS_MAX)
    figure("slowest page after the stop, s", max(stopped), ANSWER_SECONDS_MAX)
    figure("slowest put, s", max(new, *took), ANSWER_SECONDS_MAX)


@pytest.mark.skipif(chromium() is None, reason="no Chromium on this machine")
@pytest.mark.parametrize(
    ("where", "stick"),
    [
        ("client", stop),
        ("client", hang),
        ("metrics", stop),
        ("metrics", hang),
    ],
)
def test_open_page_fails_over_when_its_gateway_is_stuck(
    member: Member,
    view: MemberView,
    metrics: str,
    browser: Browser,
    where: str,
    stick: Callable[[MemberView, str], None],
    figure: Figure,
) -> None:
    url, own = {"client": (member.url, GATEWAY), "metrics": (metrics, STANDBY)}[where]
    compactor = view.sample("compactor")
    # Earlier tests may have filled the list of events, which then does not grow.
    words = f"compactor of {member.name} exited · incarnation {compactor.incarnation},"
    shows_kill = f"document.querySelector('#events').textContent.includes('{words}')"
    browser.open(f"{url}/debug/actors")
    browser.until("document.querySelectorAll('#rows tr').length >= 8")
    browser.until("document.querySelectorAll('#events li').length >= 8")
    assert not browser.evaluate(shows_kill)
    browser.evaluate("globalThis.shown = 0")
    browser.evaluate(
        "import('./actors/web/cluster.js').then(({ cluster, onChange }) => "
        "onChange(() => { if (!cluster.error) shown = performance.now(); })) && 0"
    )
    browser.until("shown > 0")

    stick(view, own)
    began = time.monotonic()
    longest, told = 0.0, None
    os.kill(compactor.pid, signal.SIGKILL)
    # The supervisor replaces the gateway after four seconds.
    while (passed := time.monotonic() - began) < 3.5 or told is None:
        assert passed < 60, "the page never shows the kill"
        longest = max(longest, browser.evaluate("performance.now() - shown") / 1000)
        if told is None and browser.evaluate(shows_kill):
            told = time.monotonic() - began
        time.sleep(0.02)

    figure("time to show the kill, s", told, UPDATE_SECONDS_MAX)
    figure("longest time without an update, s", longest, UPDATE_SECONDS_MAX)
