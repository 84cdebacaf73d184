"""The workloads of `make bench`, each with its minimum trouped/etcd throughput ratio."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from benchmarks.load import connections_for
from benchmarks.payloads import V2_OPS

KEYS: Final = 100_000
VALUE_BYTES: Final = 256


@dataclass(frozen=True, slots=True)
class Workload:
    """A benchmark workload: one operation, sent with `in_flight` concurrent requests.

    `floor` is the minimum acceptable ratio of trouped's throughput to etcd's, or None if there is
    no target.
    """

    op: str
    in_flight: int
    floor: float | None

    @property
    def name(self) -> str:
        """The workload's name in result tables and for --only, such as `put-100`."""
        return f"{self.op}-{self.in_flight}"

    @property
    def connections(self) -> int:
        """The number of connections that the workload uses."""
        return self.in_flight if self.op in V2_OPS else connections_for(self.in_flight)


WORKLOADS: Final = (
    Workload("put", 1, 0.45),
    Workload("put", 10, None),
    Workload("put", 100, 0.95),
    Workload("put", 1000, 1.1),
    Workload("range", 1, None),
    Workload("range", 100, 1.1),
    Workload("range", 1000, 1.0),
    Workload("serializable", 100, 0.95),
)
