"""No crowd of clients gets a process killed in 512 MiB, or keeps a modest client from being served.

Each test is one round, which tests/support/flood/rounds.py draws from a seed. To run the round of
a seed, with TROUPED_TEST_BINARY if it is to flood another release:

    TROUPED_TEST_SEED=7 pytest -m '' -s 'tests/integration/member/test_floods.py::test_fresh[0]'
"""

import asyncio
import re
import resource
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from http.client import HTTPConnection
from itertools import count
from pathlib import Path
from random import Random
from threading import Event
from typing import Final

import pytest

from tests.support import effort
from tests.support.cgroups import NewCgroup, new_cgroup
from tests.support.flood.crowd import Crowd
from tests.support.flood.rounds import CONNECTIONS_MAX, FORM, LEASE, Round, draw, vary
from tests.support.proxy.process import Proxy
from tests.support.seeds import FRESH
from tests.support.supervisor.toys import eventually
from trouped.etcdpb import rpc_pb2 as pb
from trouped.pytest_trouped.client import Client
from trouped.pytest_trouped.member import Member, alive, trouped_binary
from trouped.transport.local.cgroup import Cgroup

pytestmark = [pytest.mark.e2e, pytest.mark.alone]  # a starved client would count as stalled
MEMORY_BYTES: Final = 512 << 20
SENDING_SECONDS: Final = 4.0
"""The writer starts when the crowd has sent its calls, or after this time."""
WRITING_SECONDS: Final = 2.0
TIMEOUT_SECONDS: Final = 20.0
POLL_SECONDS: Final = 0.05
STRIDE: Final = 10**9
CI_SEEDS: Final = (7, 17)
GATE_SEEDS: Final = (28, 276, 384, 2032, 35216194, 44085840, 44085880, 934016826)
"""Heavy rounds, across the APIs. A change to the draws gives them other meanings."""


@pytest.mark.long
@pytest.mark.parametrize(
    "seed", [*CI_SEEDS, *(pytest.param(seed, marks=pytest.mark.slow) for seed in GATE_SEEDS)]
)
def test_fixed(tmp_path: Path, seed: int) -> None:
    check_round(tmp_path, draw(seed))


@pytest.mark.slow
@pytest.mark.parametrize("offset", range(effort.scaled(1000)))
def test_fresh(tmp_path: Path, offset: int) -> None:
    """Faults cluster, so every second round sends the request of a fixed one with another crowd.

    Rounds that would fit into the memory whole are passed over.
    """
    known = draw(Random(FRESH + offset).choice(CI_SEEDS + GATE_SEEDS))
    rounds = map(partial(vary, known) if offset % 2 else draw, count(FRESH + offset, STRIDE))
    check_round(tmp_path, next(one for one in rounds if one.bytes_at_stake > MEMORY_BYTES))


@pytest.fixture(autouse=True)
def enough_descriptors() -> Iterator[None]:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard < 2 * CONNECTIONS_MAX:
        pytest.skip(f"needs {2 * CONNECTIONS_MAX} file descriptors, but the limit is {hard}")
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


class Servers:
    """A member, and a proxy if the round needs one, each in its own memory cgroup."""

    def __init__(self, stack: ExitStack, folder: Path, drawn: Round) -> None:
        self._groups: dict[str, NewCgroup] = {}

        def limited(name: str) -> str:
            self._groups[name] = stack.enter_context(new_cgroup(memory_bytes=MEMORY_BYTES))
            return self._groups[name].launcher(folder / name, trouped_binary())

        flags = ["--enable-v2", f"--quota-backend-bytes={8 << 30}"]
        self.member = stack.enter_context(Member(folder, limited("member"), flags))
        self.port = self.member.client_port
        self._pids = self.member.actors() | {"member": self.member.pid}
        if drawn.api == "proxy":
            upstream = f"--endpoints={self.member.endpoint}"
            proxy = Proxy(folder, "grpc-proxy", upstream, binary=limited("proxy"))
            self.port, self._pids["proxy"] = stack.enter_context(proxy).port, proxy.process.pid
        self.endpoint = f"127.0.0.1:{self.port}"
        self.peak_mib = dict.fromkeys(self._groups, 0)
        self._cgroups = {name: Cgroup(self._pids[name]) for name in self.peak_mib}

    def ended(self) -> list[str]:
        """Return the processes that have ended, and note the use of memory."""
        for name, cgroup in self._cgroups.items():
            usage = cgroup.read()
            if usage.memory_limit_bytes == MEMORY_BYTES:  # an exiting process is in the root cgroup
                self.peak_mib[name] = max(self.peak_mib[name], usage.memory_used_bytes >> 20)
        return [f"the {name} has ended" for name, pid in self._pids.items() if not alive(pid)]

    def kills(self) -> list[str]:
        """Also return the kills of processes that started after the crowd arrived."""
        found = self.ended() + re.findall(
            r'"actor":"[^"]*","reason":"killed[^"]*"', self.member.log
        )
        for name, group in self._groups.items():
            if number := group.oom_kills():
                found.append(f"OOM kills in the {name}'s cgroup: {number}")
        return found


def check_round(folder: Path, drawn: Round) -> None:
    print(f"\n{drawn}")  # noqa: T201
    with ExitStack() as stack:
        servers = Servers(stack, folder, drawn)
        modest = stack.enter_context(Client(servers.endpoint))
        modest.call(pb.LeaseGrantRequest(ID=LEASE, TTL=3600), pb.LeaseGrantResponse)
        write = stack.enter_context(writer(servers.member, drawn))
        assert all(write(number) for number in range(drawn.stored_keys))

        crowd, is_over = Crowd(drawn, servers.port), Event()
        with ThreadPoolExecutor(2) as threads:
            refusals = threads.submit(use_modestly, modest, is_over)
            try:
                asyncio.run(flood(crowd, servers, write, threads, is_over))
            finally:
                is_over.set()
        print(f"{crowd}; peaks in MiB: {servers.peak_mib}")  # noqa: T201
        if faults := servers.kills() + refusals.result():
            pytest.fail("\n".join([*faults, str(drawn)]), pytrace=False)

        with Client(servers.endpoint) as newcomer:
            large = pb.PutRequest(key=b"modest", value=bytes(1 << 20))
            eventually(lambda: newcomer.answer(large).ok, "the crowd's memory is free again")
        assert not servers.kills(), drawn
        servers.member.check()


async def flood(
    crowd: Crowd,
    servers: Servers,
    write: Callable[[int], bool],
    threads: ThreadPoolExecutor,
    is_over: Event,
) -> None:
    """Let the crowd send its calls, and then change the keys that they name."""

    async def last(seconds: float, goes_on: Callable[[], bool]) -> None:
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline and goes_on() and not servers.ended():
            await asyncio.sleep(POLL_SECONDS)

    def keep_writing() -> None:
        for number in count():
            write(number % crowd.round.stored_keys)
            if is_over.wait(POLL_SECONDS / 5):
                return

    async with asyncio.TaskGroup() as tasks:
        clients = tasks.create_task(crowd.run())
        await last(SENDING_SECONDS, lambda: crowd.sending > 0)
        writing: Future[None] = threads.submit(keep_writing)
        await last(WRITING_SECONDS, lambda: True)
        is_over.set()
        await asyncio.wrap_future(writing)
        clients.cancel()


def use_modestly(client: Client, is_over: Event) -> list[str]:
    """Write and read one small key until the round is over. Return the first failure, if any."""
    while True:
        is_last = is_over.wait(POLL_SECONDS)
        for request in (pb.PutRequest(key=b"modest", value=b"1"), pb.RangeRequest(key=b"modest")):
            if not (answer := client.answer(request, TIMEOUT_SECONDS)):
                return [f"the modest client's {type(request).__name__} failed: {answer}"]
        if is_last:
            return []


@contextmanager
def writer(member: Member, drawn: Round) -> Iterator[Callable[[int], bool]]:
    """Yield a function that writes the key with a number, and returns whether that succeeded."""
    value = b"v" * drawn.value_bytes

    def write_v3(number: int) -> bool:
        return client.answer(pb.PutRequest(key=drawn.key(number), value=value), TIMEOUT_SECONDS).ok

    def write_v2(number: int) -> bool:
        connection = HTTPConnection(member.endpoint, timeout=TIMEOUT_SECONDS)
        path = f"/v2/keys/{drawn.key(number).decode()}"
        try:
            connection.request("PUT", path, b"value=" + value, {"Content-Type": FORM})
            return connection.getresponse().status < 300
        except ConnectionError, TimeoutError:
            return False
        finally:
            connection.close()

    with Client(member.endpoint) as client:
        yield write_v2 if drawn.api == "v2" else write_v3
