"""Compares this member's state with its peers', using the hashes that pings carry.

The applier publishes samples of its state hash in shared memory, and policy/state_comparison.py
judges them. An outvoted member stops for good. A disputed one raises the CORRUPT alarm, which stops
writes until a majority agrees. The other actors learn the verdict through actors/shared/egress.py.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Set
from pathlib import Path
from typing import Any, Final

from trouped.actors.messages import Propose
from trouped.actors.shared import markers
from trouped.actors.shared.applier_state import ApplierState
from trouped.actors.shared.transport_state import TransportStateWriter
from trouped.etcdpb.rpc_pb2 import AlarmRequest, AlarmType
from trouped.kv.batch import Op, encode_batch
from trouped.policy.egress import Trust, archivable_index
from trouped.policy.state_comparison import ALARM_ID, StateComparison, Verdict
from trouped.policy.state_report import StateReport, compares, decode_report
from trouped.storage.fs.failures import DivergedError
from trouped.transport.local.log import Logger
from trouped.transport.peers.timing import PING_HEARTBEATS, Timing
from trouped.transport.shm.table import SharedTable

GRACE_PINGS: Final = 4
"""For how many rounds of pings two members that differ wait for a majority to decide."""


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
        self._alarm_seen_at = 0  # an applied index, or 0 without the alarm
        self._next_alarm = 0.0
        self._saved_opponents: dict[int, int] = {}

    def set_cluster(
        self, voters: Iterable[int], alarms: Iterable[tuple[int, int]], index: int
    ) -> None:
        """Take the voters and the alarms that the database lists at an applied index."""
        self._comparison.set_voters(voters)
        has_alarm = (ALARM_ID, AlarmType.CORRUPT) in alarms
        self._alarm_seen_at = (self._alarm_seen_at or index) if has_alarm else 0

    def exchange(self, reports: Mapping[int, bytes], now: float) -> bytes:
        """Take each peer's latest report, and return this member's."""
        if not self._reports:
            self._saved_opponents = markers.load_dispute(self._data_dir)
            for peer, index in self._saved_opponents.items():
                self._comparison.resume(peer, index, now)
        own = self._reports.get(self._own_id, b"")
        if 0 < self._copied_at <= self._comparison.confirmed_index:
            markers.confirm(self._data_dir, self._copied_at)
            self._copied_at, self._fingerprint = 0, b""
        if (fingerprint := self._applier.samples_fingerprint()) != self._fingerprint:
            self._fingerprint = fingerprint
            own = self._own_report()
        reports = {**reports, self._own_id: own}
        for member, report in reports.items():
            if report != self._reports.get(member):
                samples, is_copy = decode_report(report)
                self._comparison.record(member, samples, now, is_copy=is_copy)
        self._reports = reports
        return own

    def _own_report(self) -> bytes:
        samples = self._applier.samples()  # first, so that none is newer than the generation
        if (generation := self._applier.generation) != self._generation:
            self._generation = generation
            self._copied_at = markers.copied_at(self._data_dir)
        return StateReport(samples, bool(self._copied_at)).encode()

    @property
    def is_outvoted(self) -> bool:
        """Whether `act` is going to stop this member."""
        return self._own_id in self._comparison.outvoted

    def act(self, now: float, responding: Set[int]) -> None:
        """Act on the verdict. Raises DivergedError if this member is outvoted."""
        outvoted = self._comparison.outvoted
        match self._comparison.verdict(now):
            case Verdict.OUTVOTED:
                self._shared.trust = Trust.DISPUTED
                raise DivergedError(
                    "this member's data differs from that of a majority of the cluster, at Raft "
                    f"index {outvoted[self._own_id]}"
                )
            case Verdict.DISPUTED:
                self._dispute(now)
            case Verdict.DOUBTED:
                self._shared.trust = max(self._shared.trust, Trust.DOUBTED)
            case Verdict.UNCONTESTED:
                self._shared.trust = Trust.UNCONTESTED
                self._withdraw_alarm(now, responding)
            case Verdict.UNKNOWN:
                pass  # a restart of the transport must not end a dispute
        for peer in outvoted.keys() - self._named:
            self._shared.peer_outvoted_index = max(self._shared.peer_outvoted_index, outvoted[peer])
            self._log.error(
                "a peer's data differs from that of a majority",
                **{"remote-peer-id": f"{peer:x}"},
                applied_index=outvoted[peer],
            )
        self._named = set(outvoted)
        self._save_opponents()
        self._publish_indexes(responding)

    def _publish_indexes(self, responding: Set[int]) -> None:
        comparison, voters = self._comparison, self._comparison.voters
        agreed = {
            peer: comparison.agreed_index(peer) if compares(report) else None
            for peer, report in self._reports.items()
            if peer in voters and peer in responding
        }
        self._shared.archivable_index = archivable_index(len(voters), agreed)
        self._shared.confirmed_index = comparison.confirmed_index if len(voters) > 1 else 0

    def _save_opponents(self) -> None:
        differences = self._comparison.differences
        opponents = {peer: differences[peer].first_index for peer in self._comparison.opponents()}
        if opponents != self._saved_opponents:
            try:
                markers.save_dispute(self._data_dir, opponents)
            except OSError as error:  # the next round tries again
                self._log.error("failed to record which peers' data differs", error=str(error))
            else:
                self._saved_opponents = opponents

    def _dispute(self, now: float) -> None:
        if self._shared.trust != Trust.DISPUTED:
            self._log.error(
                "this member's data differs from a peer's, and no majority shows which is right",
                peers=[f"{peer:x}" for peer in self._comparison.opponents()],
            )
        self._shared.trust = Trust.DISPUTED
        is_voter = self._own_id in self._comparison.voters  # a learner must not stop the cluster
        if is_voter and not self._alarm_seen_at and now >= self._next_alarm:
            self._propose_alarm(AlarmRequest.ACTIVATE, now)

    def _withdraw_alarm(self, now: float, responding: Set[int]) -> None:
        """End the alarm if a majority has agreed since, and no running voter still differs."""
        comparison = self._comparison
        if not 0 < self._alarm_seen_at <= comparison.confirmed_index or now < self._next_alarm:
            return
        if not comparison.differences.keys() & comparison.voters & responding:
            self._log.info("the members agree again; withdrawing the CORRUPT alarm")
            self._propose_alarm(AlarmRequest.DEACTIVATE, now)

    def _propose_alarm(self, action: AlarmRequest.AlarmAction, now: float) -> None:
        self._next_alarm = now + self._grace_seconds
        alarm = AlarmRequest(action=action, memberID=ALARM_ID, alarm=AlarmType.CORRUPT)
        batch = encode_batch(0, 0, 0, bytes([Op.ALARM]), [alarm.SerializeToString()])
        self._propose(Propose(session=0, first_id=0, count=1, batch=batch))

    def describe(self, peer: int) -> dict[str, Any]:
        """Return what is known about a peer's state, for display. Any thread may call this."""
        return {
            "compared_at": self._comparison.compared.get(peer, 0),
            "differs": peer in self._comparison.differences,
            "outvoted_at": self._comparison.outvoted.get(peer, 0),
        }
