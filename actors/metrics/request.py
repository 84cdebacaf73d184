"""How long clients' requests take, by type, although nobody looks at a clock for one.

The flight recorder knows how long each message to raft node and applier was under way with its
answer, so once a second the calls that have ended are spread over the times of what was answered in
that second. Calls that needed no message were served within a turn of the event loop, whose length
is known too; what worked in slices (scans.py) tells its own time.

Counts are exact, durations are those of the batches that requests travelled in. Streams are not
timed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from trouped.actors.metrics.histograms import doubling, timings
from trouped.actors.shared.layout import BUCKET_SECONDS, SLOT_WORDS, GatewayMetric, Timings
from trouped.base.records import frozen
from trouped.kv.errors import Code
from trouped.kv.operations import Operation
from trouped.net.grpc.connection import Method
from trouped.transport.shm.latency import Durations, Latency, read
from trouped.transport.shm.table import SharedTable

if TYPE_CHECKING:
    from prometheus_client.core import Metric

EXTENSIVE: Final = "extensive"
"""The value of --metrics that has every method timed."""
RANGE_SECONDS: Final = doubling(0.0001, 20)
HANDLING_SECONDS: Final = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
"""Buckets of etcd's and of its grpc library's histograms."""
UNASKED: Final = frozenset(
    (
        Code.INVALID_ARGUMENT,
        Code.RESOURCE_EXHAUSTED,
        Code.PERMISSION_DENIED,
        Code.UNAUTHENTICATED,
        Code.UNIMPLEMENTED,
    )
)
"""Refused before anything was asked of the cluster: no duration."""
UNANSWERED: Final = frozenset(
    (Code.CANCELED, Code.UNKNOWN, Code.DEADLINE_EXCEEDED, Code.UNAVAILABLE, Code.INTERNAL)
)
"""A write that ended so may not have been carried out; one refused in the log was a success."""
_FAILURES: Final = frozenset(Code) - {Code.OK}


@frozen
class Type:
    """A type of requests in etcd: its name, the method, and what observers call it."""

    name: str
    path: bytes
    operation: Operation
    is_read: bool = False


RANGE: Final = b"/etcdserverpb.KV/Range"
TXN: Final = b"/etcdserverpb.KV/Txn"
TYPES: Final = (
    Type("Range", RANGE, Operation.RANGE, is_read=True),
    Type("Put", b"/etcdserverpb.KV/Put", Operation.PUT),
    Type("DeleteRange", b"/etcdserverpb.KV/DeleteRange", Operation.DELETE_RANGE),
    Type("Txn", TXN, Operation.TXN),
    Type("Compaction", b"/etcdserverpb.KV/Compact", Operation.COMPACT),
    Type("LeaseGrant", b"/etcdserverpb.Lease/LeaseGrant", Operation.LEASE_GRANT),
    Type("LeaseRevoke", b"/etcdserverpb.Lease/LeaseRevoke", Operation.LEASE_REVOKE),
    Type("Alarm", b"/etcdserverpb.Maintenance/Alarm", Operation.ALARM),
)


@frozen
class Answered:
    """Requests that were answered together: what they were, how many, and how long it took."""

    operations: int
    requests: int
    nanoseconds: int
    is_read: bool = False


Times = Sequence[tuple[float, int]]
"""(seconds, how many took so long)."""


def spread(calls: int, times: Times) -> Iterator[tuple[float, int]]:
    """Give each of `calls` one of the times, in proportion; the sum is exact."""
    total = sum(weight for _, weight in times)
    seen = given = 0
    for seconds, weight in times:
        seen += weight
        share = calls * seen // total - given
        if share:
            given += share
            yield seconds, share


def turns(durations: Durations) -> Times:
    """Return how long turns of the event loop were, each bucket by its middle."""
    found = [(0.75e-9 * (1 << bits), count) for bits, count in enumerate(durations.counts) if count]
    return found or [(0.0, 1)]


class RequestTimes:
    """Those of one gateway."""

    def __init__(
        self,
        shm: SharedTable,
        name: str,
        router: Mapping[bytes, Method],
        txns: Callable[[], int],
        *,
        extensive: bool,
    ) -> None:
        """`txns()` is how many were proposed, ever: all others have only read.

        `extensive` is --metrics=extensive: every unary method is timed.
        """
        self._txns = txns
        self._written = 0
        self._shm, self._name = shm, name
        self._paths = sorted(router)
        self._methods = {path: router[path] for path in self._paths if router[path].is_unary}
        self._types = {kind.path: (place, kind) for place, kind in enumerate(TYPES)}
        self._extensive = extensive
        self._before = {path: tuple(method.handled) for path, method in self._methods.items()}
        self._turns = read(shm, name, Latency.FLUSH)
        self._answered: list[Answered] = []
        self._scans: dict[bytes, list[float]] = {}
        self._requests, self._ranges, self._handling = gateway_timings(shm, name)

    def answered(self, found: Iterable[Answered]) -> None:
        """Take what was answered lately."""
        self._answered += found

    def scanned(self, path: bytes, seconds: float) -> None:
        """Take a call that was worked at in slices."""
        self._scans.setdefault(path, []).append(seconds)

    def count(self) -> None:
        """Spread the calls that have ended since the last time. To be called once a second."""
        answered, self._answered = self._answered, []
        scans, self._scans = self._scans, {}
        before, self._turns = self._turns, read(self._shm, self._name, Latency.FLUSH)
        served = turns(self._turns.since(before))
        for path, method in self._methods.items():
            handled = tuple(method.handled)
            if handled != self._before[path]:
                ended = [now - then for now, then in zip(handled, self._before[path], strict=True)]
                self._before[path] = handled
                self._count(path, method, ended, answered, served, scans.get(path, ()))

    def _count(
        self,
        path: bytes,
        method: Method,
        ended: list[int],
        answered: list[Answered],
        served: Times,
        scans: Sequence[float],
    ) -> None:
        place, kind = self._types.get(path, (-1, None))
        operation = int(kind.operation) if kind is not None else method.operation
        asked, proposed = (
            [
                (each.nanoseconds / 1e9, each.requests)
                for each in answered
                if each.operations & operation and each.is_read == is_read
            ]
            for is_read in (True, False)
        )
        failures = UNANSWERED if kind is None or not kind.is_read else _FAILURES
        calls = sum(count for code, count in enumerate(ended) if code not in UNASKED)
        failed = sum(ended[code] for code in failures - UNASKED)
        slices = [(seconds, 1) for seconds in scans[:calls]]
        rest = calls - len(slices)
        reads: Times = []
        if path == TXN:  # those that only read are a type of their own
            written = min(rest, self._txns() - self._written)
            self._written += written
            reads = [*slices, *spread(rest - written, asked or served)]
            self._observe(len(TYPES), reads, 0)
            found = list(spread(written, proposed or served))
        else:
            found = [*slices, *spread(rest, proposed or asked or served)]
        if kind is not None:
            self._observe(place, found, failed)
        if self._extensive:
            for seconds, count in (*reads, *found):
                self._handling.observe(1 + self._paths.index(path), seconds, count)
        if path == RANGE:
            self._count_ranges(slices, served, ended)

    def _observe(self, place: int, found: Times, failed: int) -> None:
        """Count requests of a type; `failed` of them have."""
        for seconds, count in found:
            worse = min(failed, count)
            failed -= worse
            for success, share in ((1, count - worse), (0, worse)):
                if share:
                    self._requests.observe(2 * (1 + place) + success, seconds, share)

    def _count_ranges(self, own: Times, served: Times, ended: list[int]) -> None:
        """How long reading took, without the wait for an index; refused ones may have scanned."""
        good, bad = ended[Code.OK], ended[Code.OUT_OF_RANGE]
        for success, ranges, scans in ((2, good, own[:good]), (1, bad, own[good : good + bad])):
            for seconds, count in [*scans, *spread(ranges - len(scans), served)]:
                self._ranges.observe(success, seconds, count)


def gateway_timings(shm: SharedTable, name: str) -> tuple[Timings, Timings, Timings]:
    """Return a gateway's histograms: of types, of ranges, of methods."""
    words = GatewayMetric.REQUEST_TIMES, GatewayMetric.RANGE_TIMES, GatewayMetric.HANDLING_TIMES
    slots = (words[1] - words[0]) // SLOT_WORDS, 2, 32
    bounds = BUCKET_SECONDS, RANGE_SECONDS, HANDLING_SECONDS
    first, second, third = (
        Timings(shm, name, *each) for each in zip(words, slots, bounds, strict=True)
    )
    return first, second, third


def _type(what: int) -> tuple[str, str]:
    place = what // 2 - 1
    name = TYPES[place].name if place < len(TYPES) else "ReadonlyTxn"
    return ("true" if what % 2 else "false"), name


def request_families(
    shm: SharedTable, gateways: Sequence[str], calls: Sequence[tuple[str, str]], *, extensive: bool
) -> Iterator[Metric]:
    """Yield the families of all gateways together; `calls` are all (path, kind), sorted."""
    types, ranges, handling = zip(*(gateway_timings(shm, name) for name in gateways), strict=True)
    yield timings(
        "etcd_server_request_duration_seconds",
        "Requests by type, from their arrival to the answer.",
        ("success", "type"),
        _type,
        *types,
    )
    yield timings(
        "etcd_server_range_duration_seconds",
        "Ranges, each as long as the turn it was served in.",
        ("success",),
        lambda what: ("true" if what == 2 else "false",),
        *ranges,
    )
    if extensive:
        yield timings(
            "grpc_server_handling_seconds",
            "Unary calls, from their arrival to the answer.",
            ("grpc_method", "grpc_service", "grpc_type"),
            lambda what: _method(*calls[what - 1]),
            *handling,
        )


def _method(path: str, kind: str) -> tuple[str, str, str]:
    _, service, method = path.split("/")
    return method, service, kind
