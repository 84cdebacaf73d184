"""Plays steps on two servers, and finds the shortest history that makes them differ."""

import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import grpc

from tests.compat.differential.auth.calls import Player, Step
from tests.compat.differential.auth.workload import AuthWorkload, is_backwards
from tests.support.member.tls import SecureMember
from trouped.kv.errors import PERMISSION_DENIED
from trouped.pytest_trouped.member import Member

# Cheap hashes and writes, and tokens that outlive a run; a year is more than any of them lasts.
FLAGS: Final = ("--bcrypt-cost=4", "--auth-token-ttl=31536000", "--unsafe-no-fsync")
SHORTEN_SECONDS: Final = 120.0
RESUMPTION_REFUSALS: Final = (
    "UNAVAILABLE: etcdserver: invalid auth token",
    "header { } watch_id: -1 created: true canceled: true "
    'cancel_reason: "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token"',
)


def alike(step: Step, ours: str, theirs: str) -> bool:
    """Whether two responses to a step are equivalent.

    In etcd, permission for a range that ends before it begins depends on the shape of its interval
    tree. Just after a revocation, trouped refuses to resume a watch with a revoked token by ending
    the stream, so that the client logs in again.
    """
    if (ours, theirs) == RESUMPTION_REFUSALS:
        is_login = step.caller.startswith("#")  # not a made-up token
        return is_login and bool(step.request.create_request.start_revision)
    if is_backwards(step.request):
        return ours == theirs or PERMISSION_DENIED.text in ours + theirs
    return ours == theirs


@dataclass(frozen=True)
class Difference:
    """The steps up to the one that two servers answered differently, and both answers."""

    steps: tuple[Step, ...]
    ours: str
    theirs: str

    def __str__(self) -> str:
        history = "\n".join(map(str, self.steps))
        return f"{history}\n--- ours\n{self.ours}\n--- etcd's\n{self.theirs}"


class Pair:
    """Two server binaries that receive the same requests concurrently."""

    def __init__(self, ours: str | None, theirs: str, *, by_certificate: bool = False) -> None:
        """With `by_certificate`, the servers use mTLS and authenticate by Common Name."""
        self._binaries = ours, theirs
        self._by_certificate = by_certificate

    @contextmanager
    def _started(self, directory: Path, binary: str | None) -> Iterator[Player]:
        if not self._by_certificate:
            with Member(directory, binary, FLAGS) as member, Player(member.endpoint) as player:
                yield player
            return
        secure = SecureMember(directory, binary)
        secure.flags = list(FLAGS)

        def certified(name: str) -> grpc.ChannelCredentials:
            pair = secure.authority.issue(f"user {name}", common_name=name)
            files = secure.authority.path, pair.key, pair.cert
            return grpc.ssl_channel_credentials(*[file.read_bytes() for file in files])

        with secure, Player(f"localhost:{secure.tls_port}", certified) as player:
            yield player

    def compare(
        self, steps: Iterable[Step], on_response: Callable[[Step, str], None] | None = None
    ) -> Difference | None:
        """Play steps on two new members up to the first difference."""
        done: list[Step] = []
        with (
            tempfile.TemporaryDirectory() as directory,
            ThreadPoolExecutor(2) as threads,
            self._started(Path(directory) / "a", self._binaries[0]) as ours,
            self._started(Path(directory) / "b", self._binaries[1]) as theirs,
        ):
            for step in steps:
                done.append(step)
                pending = threads.submit(ours.play, step)
                expected = theirs.play(step)
                answer = pending.result()
                if not alike(step, answer, expected):
                    return Difference(tuple(done), answer, expected)
                if on_response is not None:
                    on_response(step, expected)
        return None

    def shortest(self, difference: Difference, seconds: float = SHORTEN_SECONDS) -> Difference:
        """Shrink a difference by removing steps, for as long as some response still differs."""
        deadline = time.monotonic() + seconds
        chunk = len(difference.steps) // 2
        while chunk and time.monotonic() < deadline:
            at, shorter = 0, False
            while at < len(difference.steps) - 1 and time.monotonic() < deadline:
                *before, last = difference.steps
                found = self.compare([*before[:at], *before[at + chunk :], last])
                if found is not None:
                    difference, shorter = found, True
                else:
                    at += chunk
            chunk = chunk if shorter and chunk == 1 else chunk // 2
        return difference


def drawn(workload: AuthWorkload, requests: int) -> Iterable[Step]:
    """Generate steps lazily, so that each can depend on the earlier responses."""
    return (workload.next() for _ in range(requests))


def differ(pair: Pair, workload: AuthWorkload, requests: int) -> Difference | None:
    """Run a generated workload, and return the first difference, shrunk, or None."""
    found = pair.compare(drawn(workload, requests), workload.observe)
    return found and pair.shortest(found)
