"""Fault isolation: each actor of a member is frozen."""

import json
import signal
import subprocess
import sys
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.actors.names import CHILDREN, without
from tests.support.answers import LONG_REQUEST_TIMEOUT, check_ok
from trouped.etcdpb import rpc_pb2 as pb
from trouped.pytest_trouped.client import Answer, Client
from trouped.pytest_trouped.member import Member, freeze_all, signal_all

pytestmark = pytest.mark.e2e

FROZEN_SECONDS = 1.0
IN_FLIGHT = 200
EDGES = ("gateway-0 -> raft-node", "applier -> gateway-0")


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Member]:
    """A member that does not kill its frozen actors."""
    flags = ["--stuck-detection=false", "--gateways=1", LONG_REQUEST_TIMEOUT]
    with Member(tmp_path_factory.mktemp("m"), flags=flags) as running:
        if not running.is_trouped:
            pytest.skip("only trouped has actors")
        yield running


@contextmanager
def frozen(pid: int) -> Iterator[None]:
    """Stop a process for the length of the block."""
    freeze_all([pid])
    try:
        yield
    finally:
        signal_all([pid], signal.SIGCONT)


def serializable(client: Client) -> Answer:
    return client.answer(pb.RangeRequest(key=b"still", serializable=True))


@pytest.mark.parametrize("actor", ["raft-node", "applier"])
def test_frozen_actor_blocks_puts_but_not_serializable_gets(member: Member, actor: str) -> None:
    with Client(member.endpoint) as client, Client(member.endpoint) as reader:
        client.put(b"still", b"here")

        with frozen(member.actors()[actor]):
            waiting = client.begin(pb.PutRequest(key=b"later", value=b"1"), 30.0)
            given_up = client.answer(pb.PutRequest(key=b"other", value=b"2"), FROZEN_SECONDS)
            gets = [serializable(reader) for _ in range(50)]
        thawed = waiting()

        assert given_up.code == "DEADLINE_EXCEEDED"
        assert all(get.ok for get in gets)
        assert thawed.ok, thawed
        assert client.get(b"later") == b"1"
        assert client.put(b"still", b"there") > 0


@pytest.mark.parametrize("actor", ["raft-node", "applier"])
def test_frozen_actor_causes_no_stale_get(member: Member, actor: str) -> None:
    with Client(member.endpoint) as client:
        for number in range(20):
            value = b"%d" % number
            client.put(b"fresh", value)

            with frozen(member.actors()[actor]):
                answer = client.answer(pb.RangeRequest(key=b"fresh"), FROZEN_SECONDS / 10)

            # A sole voter may answer from its own store; a member that needs ReadIndex must wait.
            if isinstance(answer.message, pb.RangeResponse):
                assert answer.message.kvs[0].value == value
            else:
                assert answer.code == "DEADLINE_EXCEEDED"


@pytest.mark.parametrize("actor", without(CHILDREN, "gateway-0", "raft-node", "applier"))
def test_frozen_actor_off_the_request_path_does_not_affect_clients(
    member: Member, actor: str
) -> None:
    with frozen(member.actors()[actor]), Client(member.endpoint) as client:
        for number in range(20):
            client.put(b"meanwhile", b"%d" % number)
        assert client.get(b"meanwhile") == b"19"


def test_messages_between_actors_carry_many_requests_each(member: Member) -> None:
    troupectl = Path(sys.executable).parent / "troupectl"
    command = [str(troupectl), "edges", "--json", f"--data-dir={member.data_dir}"]

    means = sampled(member, command)

    assert all((means[edge] or 0) > 2 for edge in EDGES), means


def sampled(member: Member, command: list[str]) -> dict[str, float | None]:
    """Return the mean number of requests per message on each edge, under load."""
    pending: deque[Callable[[], Answer]] = deque()
    with Client(member.endpoint) as client:
        sample = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        number = 0
        while sample.poll() is None:
            pending.append(client.begin(pb.PutRequest(key=b"edge/%d" % (number % 1000))))
            number += 1
            if len(pending) >= IN_FLIGHT:
                check_ok(pending.popleft()())
        check_ok(*(answer() for answer in pending))
        output, _ = sample.communicate(timeout=60)

    assert sample.returncode == 0
    rows = json.loads(output)
    means = {f"{row['sender']} -> {row['receiver']}": row["batch_mean"] for row in rows}
    for edge, mean in means.items():
        if mean is not None:
            print(f"{edge}: {mean} requests a message")  # noqa: T201
    return means
