"""Compares this member's state with its peers', using the hashes that pings carry.

The applier publishes samples of its state hash in shared memory, and policy/state_comparison.py
judges them. An outvoted member stops for good. A disputed one raises the CORRUPT alarm, which stops
writes, and has its gateways refuse reads. A member in doubt delays reads, and sends no snapshots.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from struct import Struct
from typing import Any, Final

from trouped.actors.messages import Propose
from trouped.actors.shared import copy_marker
from trouped.actors.shared.applier_state import ApplierState
from trouped.actors.shared.transport_state import TransportStateWriter
from trouped.actors.transport import dispute_file
from trouped.etcdpb.rpc_pb2 import AlarmRequest, AlarmType
from trouped.kv.batch import Op, encode_batch
from trouped.policy.state_comparison import Sample, StateComparison, Verdict
from trouped.storage.fs.failures import DivergedError
from trouped.transport.local.log import Logger
from trouped.transport.peers.timing import PING_HEARTBEATS, Timing
from trouped.transport.shm.table import SharedTable

GRACE_PINGS: Final = 4
"""For how many rounds of pings two members that differ wait for a majority to decide."""
UNKNOWN_MEMBER: Final = 0
"""As in etcd, the member of a CORRUPT alarm that can blame no member in particular."""
_SAMPLE: Final = Struct("<QI")
_COPY: Final = 1 << 63
"""Set in the indexes of a report if the member's state comes from an unconfirmed snapshot."""


class StateCheck:
    """Exchanges samples as opaque *reports*, and acts on the verdict."""

    def __init__(
        self,
        own_id: int,
        data_dir: Path,
        shm: SharedTable,
        timing: Timing,
        propose: Callable[[Propose], object],
        log: Logger,
    ) -> None:
        self._own_id = own_id
        self._data_dir = data_dir
        self._generation: int | None = None
        self._copied_at = 0
        self._applier = ApplierState(shm)
        self._shared = TransportStateWriter(shm)
        self._propose = propose
        self._log = log
        self._grace_seconds = GRACE_PINGS * PING_HEARTBEATS * timing.unit_ms / 1000
        self._comparison = StateComparison(own_id, self._grace_seconds)
        self._reports: dict[int, bytes] = {}
        self._fingerprint = b""
        self._named: set[int] = set()
        self._has_alarm = False
        self._next_alarm = 0.0
        self._saved_opponents: dict[int, int] = {}

    def set_cluster(self, voters: Iterable[int], alarms: Iterable[tuple[int, int]]) -> None:
        """Take the voters and the alarms that the database lists."""
        self._comparison.voters = frozenset(voters)
        self._has_alarm = (UNKNOWN_MEMBER, AlarmType.CORRUPT) in alarms

    def exchange(self, reports: Mapping[int, bytes], now: float) -> bytes:
        """Take each peer's latest report, and return this member's."""
        if not self._reports:
            self._saved_opponents = dispute_file.load(self._data_dir)
            for peer, index in self._saved_opponents.items():
                self._comparison.resume(peer, index, now)
        own = self._reports.get(self._own_id, b"")
        if 0 < self._copied_at <= self._comparison.confirmed_index:
            copy_marker.confirm(self._data_dir, self._copied_at)
            self._copied_at, self._fingerprint = 0, b""
        if (fingerprint := self._applier.samples_fingerprint()) != self._fingerprint:
            self._fingerprint = fingerprint
            own = self._own_report()
        reports = {**reports, self._own_id: own}
        for member, report in reports.items():
            if report != self._reports.get(member):
                samples, is_copy = _decode(report)
                self._comparison.record(member, samples, now, is_copy=is_copy)
        self._reports = reports
        return own

    def _own_report(self) -> bytes:
        samples = self._applier.samples()  # first, so that none is newer than the generation
        if (generation := self._applier.generation) != self._generation:
            self._generation = generation
            self._copied_at = copy_marker.copied_at(self._data_dir)
        flag = _COPY if self._copied_at else 0
        return b"".join(_SAMPLE.pack(index | flag, value) for index, value in samples)

    @property
    def is_outvoted(self) -> bool:
        """Whether `act` is going to stop this member."""
        return self._own_id in self._comparison.outvoted

    def act(self, now: float) -> None:
        """Act on the verdict. Raises DivergedError if this member is outvoted."""
        outvoted = self._comparison.outvoted
        match self._comparison.verdict(now):
            case Verdict.OUTVOTED:
                self._shared.doubted = self._shared.disputed = 1
                raise DivergedError(
                    "this member's data differs from that of a majority of the cluster, at Raft "
                    f"index {outvoted[self._own_id]}"
                )
            case Verdict.DISPUTED:
                self._dispute(now)
            case Verdict.DOUBTED:
                self._shared.doubted = 1
            case Verdict.UNCONTESTED:
                self._shared.doubted = self._shared.disputed = 0
            case Verdict.UNKNOWN:
                pass  # a restart of the transport must not end a dispute
        for peer in outvoted.keys() - self._named:
            self._log.error(
                "a peer's data differs from that of a majority",
                **{"remote-peer-id": f"{peer:x}"},
                applied_index=outvoted[peer],
            )
        self._named = set(outvoted)
        self._save_opponents()

    def _save_opponents(self) -> None:
        differences = self._comparison.differences
        opponents = {peer: differences[peer].first_index for peer in self._comparison.opponents()}
        if opponents != self._saved_opponents:
            try:
                dispute_file.save(self._data_dir, opponents)
            except OSError as error:  # the next round tries again
                self._log.error("failed to record which peers' data differs", error=str(error))
            else:
                self._saved_opponents = opponents

    def _dispute(self, now: float) -> None:
        if not self._shared.disputed:
            self._log.error(
                "this member's data differs from a peer's, and no majority shows which is right",
                peers=[f"{peer:x}" for peer in self._comparison.opponents()],
            )
        self._shared.doubted = self._shared.disputed = 1
        is_voter = self._own_id in self._comparison.voters  # a learner must not stop the cluster
        if is_voter and not self._has_alarm and now >= self._next_alarm:
            self._next_alarm = now + self._grace_seconds
            alarm = AlarmRequest(
                action=AlarmRequest.ACTIVATE, memberID=UNKNOWN_MEMBER, alarm=AlarmType.CORRUPT
            )
            batch = encode_batch(0, 0, 0, bytes([Op.ALARM]), [alarm.SerializeToString()])
            self._propose(Propose(session=0, first_id=0, count=1, batch=batch))

    def describe(self, peer: int) -> dict[str, Any]:
        """Return what is known about a peer's state, for display. Any thread may call this."""
        return {
            "compared_at": self._comparison.compared.get(peer, 0),
            "differs": peer in self._comparison.differences,
            "outvoted_at": self._comparison.outvoted.get(peer, 0),
        }


def _decode(report: bytes) -> tuple[list[Sample], bool]:
    """Return a report's samples, and whether its sender is a copy or has no samples yet."""
    pairs = [(index, value) for index, value in _SAMPLE.iter_unpack(report) if index]
    samples = [Sample(index & ~_COPY, value) for index, value in pairs]
    return samples, all(index & _COPY for index, _ in pairs)
