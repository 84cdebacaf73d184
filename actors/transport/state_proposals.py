"""The Raft entries that the comparison of state hashes proposes. Each may be lost or repeated."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from trouped.actors.messages import Propose
from trouped.etcdpb.rpc_pb2 import AlarmRequest, AlarmType
from trouped.kv.batch import Op, encode_batch
from trouped.policy.state_comparison import ALARM_ID

STEP_SECONDS: Final = 0.25


class StateProposals:
    """Proposes changes of the alarm and steps of a rehash, at a limited rate."""

    def __init__(self, propose: Callable[[Propose], object], retry_seconds: float) -> None:
        self._propose = propose
        self._retry_seconds = retry_seconds
        self._next_alarm = self._stepped_at = 0.0
        self._stepped_index = 0

    def alarm(self, action: AlarmRequest.AlarmAction, now: float) -> bool:
        """Raise or withdraw the alarm. Return False if the previous proposal is too recent."""
        if now < self._next_alarm:
            return False
        self._next_alarm = now + self._retry_seconds
        alarm = AlarmRequest(action=action, memberID=ALARM_ID, alarm=AlarmType.CORRUPT)
        self._send(Op.ALARM, alarm.SerializeToString())
        return True

    def rehash(self, applied_index: int, now: float) -> None:
        """Take the next step if it is due, which is later while the applier makes no progress."""
        pause = STEP_SECONDS if applied_index > self._stepped_index else self._retry_seconds
        if now >= self._stepped_at + pause:
            self._stepped_at, self._stepped_index = now, applied_index
            self._send(Op.REHASH, b"")

    def _send(self, op: Op, request: bytes) -> None:
        batch = encode_batch(0, 0, 0, bytes([op]), [request])
        self._propose(Propose(session=0, first_id=0, count=1, batch=batch))
