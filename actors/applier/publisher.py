"""Announces what the applier has committed: in shared memory first, and then by message.

The order matters. A client that has been answered may send its next request to another gateway,
which reads the current revision from shared memory. That revision must already include the client's
write. Shared memory is therefore updated after COMMIT, and before any result is sent.
"""

from typing import Any, Final

from trouped.actors.applier.ended_leases import EndedLeases
from trouped.actors.messages import Applied, AppliedTo, LeaseFacts
from trouped.actors.metrics.layout import ApplierMetric
from trouped.actors.metrics.lease import LeaseCounts
from trouped.actors.runtime.base import Actor
from trouped.actors.shared.applier_state import ApplierStateWriter
from trouped.actors.shared.gateway_state import GatewayState
from trouped.kv.batch import KEY_OPS
from trouped.kv.lease_ops import LeaseFact
from trouped.kv.machine import Machine
from trouped.kv.store import HistoryRow, row_id

UNREPORTED_BYTES_MAX: Final = 1 << 20
"""After applying this many bytes without an AppliedTo, send the raft node one at once."""
ROWS_MAX: Final = 512
"""A gateway delivers a larger commit in slices, which it reads from the database."""
UNREAD_BYTES_MAX: Final = 1 << 20
ROW_BYTES: Final = 64
"""The size of a row without its key and value."""
Answers = tuple[list[Any], list[int]]
"""The `batches` and `before` of an Applied message."""


class WatchFeed:
    """Limits the rows that one gateway has been sent and has not read yet.

    The rows spare the gateway a read of the database for its watchers. They are optional, so they
    are omitted while they could pile up in the mailbox of a slow or frozen gateway.
    """

    def __init__(self, gateway: GatewayState) -> None:
        self.gateway = gateway
        self._sent_revision = 0
        self._unread_bytes = 0

    def admit(self, rows: list[HistoryRow], previous: int, revision: int) -> list[HistoryRow]:
        """Return the rows to send for a commit: all of them, or none.

        The commit leads from the revision `previous` to `revision`, and `rows` are its last rows.
        """
        unread = self.gateway.unread_revision
        if not unread or not 0 < len(rows) <= ROWS_MAX or rows[0].id != row_id(previous + 1):
            return []
        size = sum(ROW_BYTES + len(row.key) + len(row.value) for row in rows)
        if unread <= self._sent_revision:
            size += self._unread_bytes
        if size > UNREAD_BYTES_MAX:
            return []
        self._sent_revision, self._unread_bytes = revision, size
        return rows


class Publisher:
    """Keeps gateways, the lessor, the raft node and the metrics up to date with the database."""

    def __init__(self, actor: Actor, shared: ApplierStateWriter) -> None:
        self._actor = actor
        self._shared = shared
        self.sessions: dict[int, str] = {}
        """The name of the gateway that owns each of this member's sessions."""
        self._gateways: dict[str, WatchFeed] = {}
        self._revision = self._auth = 0  # as last written to shared memory
        self._reported_index = 0
        self.unreported_bytes = 0
        """The size of the entries that have been executed since the last AppliedTo."""
        self._lease_counts = LeaseCounts(actor.shm, actor.name)
        self.ended_leases = EndedLeases(actor.log)

    def add_gateway(self, gateway: str, session: int) -> None:
        """Route the results of `session` to a gateway, in place of its previous session."""
        self.sessions = {s: name for s, name in self.sessions.items() if name != gateway}
        self.sessions[session] = gateway
        self._gateways[gateway] = WatchFeed(GatewayState(self._actor.shm, gateway))

    def committed(
        self, machine: Machine, ops: bytes, answers: dict[str, Answers], rows: list[HistoryRow]
    ) -> None:
        """Publish a committed transaction: first its results, and then the bookkeeping.

        `ops` has the opcodes of its requests, `answers` the results for each gateway, and `rows`
        its last history rows.
        """
        index, revision = machine.progress.applied_index, machine.progress.revision
        previous, facts = self._revision, None
        if KEY_OPS.issuperset(ops):
            self._shared.revision = self._revision = revision
            self._shared.applied_index = index
        else:  # other requests may change any state, and watchers must read it
            rows, facts = [], machine.take_lease_facts()
            if facts:  # first, because `report_leases` vouches for the published revision
                self.ended_leases.add(machine.take_ended_leases(), facts, revision)
                self._shared.lease_index = index  # before any client can learn of a revocation
            self.publish_state(machine)
        for gateway, feed in self._gateways.items():
            if gateway in answers or feed.gateway.subscribed:
                own, before = answers.get(gateway) or ([], [])
                events = feed.admit(rows, previous, revision)
                applied = Applied(index, revision, own, events, self._auth, before)
                self._actor.send(gateway, applied, sum(len(results) for _, _, results in own))
        if facts:
            self._send_lease_facts(index, facts)
        # The raft node polls the applied index. It needs a message only if it may be waiting, as
        # the only voter is on behalf of its learners (raft_node/sole_voter.py).
        conf_state = machine.conf_state
        has_waiting_learners = conf_state.learners and len(conf_state.voters) == 1
        if has_waiting_learners or self.unreported_bytes >= UNREPORTED_BYTES_MAX:
            self._send_applied_to(index)
        self._shared.requests += len(ops)

    def report_leases(self, request: dict[str, Any]) -> dict[str, Any]:
        """Answer the control command `key-clients` with the ends of leases. Thread-safe."""
        return self.ended_leases.report(request["leases"], request["revisions"], self._revision)

    def report_next_commit(self) -> None:
        """Have the raft node told of the next commit at once, as a configuration change needs."""
        self.unreported_bytes += UNREPORTED_BYTES_MAX

    def snapshot_installed(self, machine: Machine) -> None:
        """Notify the lessor, all gateways and the raft node that the database was replaced."""
        self._shared.lease_index = machine.applied_index
        for gateway in self._gateways:
            self._actor.send(gateway, Applied(machine.applied_index, machine.revision, []), 0)
        self._send_applied_to(machine.applied_index)

    def report_applied_index(self, index: int) -> None:
        """Send the raft node the applied index, unless it has been sent already."""
        if self._reported_index != index:
            self._send_applied_to(index)

    def publish_state(self, machine: Machine) -> None:
        """Write the auth state, revisions, v2 store state and applied index to shared memory.

        The applied index is written last.
        """
        self._actor.metric(ApplierMetric.COMPACT_REVISION, max(0, machine.compact_revision))
        self._shared.auth = self._auth = machine.auth
        self._shared.revision = self._revision = machine.revision
        v2_index, v2_expiry = machine.v2
        if v2_index:
            self._shared.v2_expiry = v2_expiry
            self._shared.v2_index = v2_index
        self._shared.applied_index = machine.applied_index

    def _send_lease_facts(self, index: int, facts: list[LeaseFact]) -> None:
        """Send the lessor the changes to leases that entries up to `index` have made."""
        self._lease_counts.note(facts)
        if self._actor.links.is_open("lessor"):
            events, leases, seconds, granted = zip(*facts, strict=True)
            message = LeaseFacts(index, bytes(events), list(leases), list(seconds), list(granted))
            self._actor.send("lessor", message, len(facts))

    def _send_applied_to(self, index: int) -> None:
        self._reported_index = index
        self.unreported_bytes = 0
        self._actor.send("raft-node", AppliedTo(index))
