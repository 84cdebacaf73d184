"""Defragment: calls that wait until the board says that a run has ended.

The compactor looks at this gateway's word. A run needs neither leader nor log, and goes on when its
callers have hung up.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from trouped.actors.messages import Vacuuming
from trouped.actors.shared.compactor_state import CompactorState
from trouped.actors.shared.gateway_state import GatewayStateWriter
from trouped.etcdpb.rpc_pb2 import DefragmentResponse
from trouped.kv.errors import Code
from trouped.net.grpc.connection import Call
from trouped.transport.local.log import Logger
from trouped.transport.shm.table import SharedTable

FAILED: Final = "trouped: failed to defragment: "
REASONS: Final = {
    Vacuuming.NO_SPACE: "no space left on device",
    Vacuuming.DISK_FAILED: "the disk or the database on it is damaged, see the log",
    Vacuuming.WAITS: "the database's log can't be copied; the file gets shorter once it is",
}


class Defragments:
    """The callers of one gateway."""

    def __init__(self, shm: SharedTable, shared: GatewayStateWriter) -> None:
        self._compactor = CompactorState(shm)
        self._shared = shared
        self._waiting: list[tuple[int, Call]] = []
        self._seen = self._compactor.defrags_ended

    def __len__(self) -> int:
        return len(self._waiting)

    def have_ended(self) -> bool:
        """Tell whether a run has ended since this was asked last, whoever asked for it."""
        before, self._seen = self._seen, self._compactor.defrags_ended
        return self._seen != before

    def begin(self, call: Call) -> None:
        """Answer the call at the end of the run under way, or of one that begins for it."""
        run = self._compactor.defrags_ended + 1
        self._shared.defrag_awaited = run
        self._waiting.append((run, call))

    def look(self) -> None:
        """Answer whose run is over, forget who has gone."""
        ended, outcome = self._compactor.last_defrag()
        still = []
        for run, call in self._waiting:
            if call.closed:
                continue
            if run > ended:
                still.append((run, call))
                continue
            reason = REASONS.get(Vacuuming(outcome))
            if reason is None:
                call.reply(DefragmentResponse().SerializeToString())
            else:  # etcd's code for it
                call.finish(Code.UNKNOWN, FAILED + reason)
        self._waiting = still


class DefragHealth:
    """The feature gate StopGRPCServiceOnDefrag: the health service says so during a run.

    Clients that look at it go elsewhere meanwhile. Calls that come all the same are served.
    """

    def __init__(self, shm: SharedTable, log: Logger, changed: Callable[[], None]) -> None:
        self._compactor = CompactorState(shm)
        self._log = log
        self._changed = changed
        self.active = False

    def poll(self) -> None:
        """Tell who watches when a run has begun or ended; to be called often."""
        active = bool(self._compactor.defrag_inflight)
        if active == self.active:
            return
        self.active = active
        if active:
            status, reason = "NOT_SERVING", "defrag is active"
            self._log.warning("grpc service status changed", status=status, reason=reason)
        else:
            self._log.info("grpc service status changed", status="SERVING")
        self._changed()
