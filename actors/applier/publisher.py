"""Announces what the applier has committed: in shared memory first, and then by message.

The order matters. A client that has been answered may send its next request to another gateway,
which reads the current revision from shared memory. That revision must already include the client's
write. Shared memory is therefore updated after COMMIT, and before any result is sent.
"""

from __future__ import annotations

from typing import Any, Final

from trouped.actors.applier.transaction import OpenTransaction
from trouped.actors.messages import Applied, AppliedTo, LeaseFacts
from trouped.actors.metrics.layout import ApplierMetric, Histogram
from trouped.actors.metrics.lease import LeaseCounts
from trouped.actors.runtime.base import Actor
from trouped.actors.shared.applier_state import ApplierStateWriter
from trouped.actors.shared.gateway_state import GatewayState
from trouped.kv.lease_ops import LeaseFact
from trouped.kv.machine import Machine
from trouped.raft.size import payload_size

UNREPORTED_BYTES_MAX: Final = 1 << 20
"""After applying this many bytes without an AppliedTo, send the raft node one at once."""


class Publisher:
    """Keeps gateways, the lessor, the raft node and the metrics up to date with the database."""

    def __init__(self, actor: Actor, shared: ApplierStateWriter) -> None:
        self._actor = actor
        self._shared = shared
        self.sessions: dict[int, str] = {}
        """The name of the gateway that owns each of this member's sessions."""
        self._gateways: dict[str, GatewayState] = {}
        self._reported_index = 0
        self._unreported_bytes = 0
        self._commit_times = Histogram(actor.shm, actor.name, ApplierMetric.COMMIT)
        self._lease_counts = LeaseCounts(actor.shm, actor.name)
        self._slow_ns = int(actor.context.config.warning_apply_duration_seconds * 1e9)

    def add_gateway(self, gateway: str, session: int) -> None:
        """Route the results of `session` to a gateway, in place of its previous session."""
        self.sessions = {s: name for s, name in self.sessions.items() if name != gateway}
        self.sessions[session] = gateway
        self._gateways[gateway] = GatewayState(self._actor.shm, gateway)

    def send_results(self, machine: Machine, transaction: OpenTransaction) -> None:
        """Publish a committed transaction, and send its results to gateways and the lessor."""
        self.publish_state(machine)
        batches = transaction.batches
        for gateway, state in self._gateways.items():
            own = batches.get(gateway, [])
            if own or state.subscribed:
                self._send_applied(machine, gateway, own)
        if transaction.lease_facts:
            self._send_lease_facts(machine.applied_index, transaction.lease_facts)

    def record_commit(self, index: int, transaction: OpenTransaction) -> None:
        """Record how long a committed transaction took, and notify the raft node if needed.

        The raft node polls the applied index in shared memory, so most transactions need no
        message. An AppliedTo is sent at once after a configuration change. It is also sent after
        UNREPORTED_BYTES_MAX of entries, because the raft node limits the unapplied bytes that it
        sends and may be waiting to send more.
        """
        self._commit_times.observe(transaction.took_ns)
        if transaction.took_ns > self._slow_ns:
            self._warn_slow(index, transaction)
        self._unreported_bytes += payload_size(transaction.entries)
        if transaction.conf_changed or self._unreported_bytes >= UNREPORTED_BYTES_MAX:
            self._send_applied_to(index)

    def snapshot_installed(self, machine: Machine) -> None:
        """Notify the lessor, all gateways and the raft node that the database was replaced."""
        self._shared.lease_index = machine.applied_index
        for gateway in self._gateways:
            self._send_applied(machine, gateway, [])
        self._send_applied_to(machine.applied_index)

    def report_applied_index(self, index: int) -> None:
        """Send the raft node the applied index, unless it has been sent already."""
        if self._reported_index != index:
            self._send_applied_to(index)

    def publish_state(self, machine: Machine) -> None:
        """Write the auth state, revision, v2 store state and applied index to shared memory.

        The applied index is written last.
        """
        self._shared.auth = machine.auth
        self._shared.revision = machine.revision
        v2_index, v2_expiry = machine.v2
        if v2_index:
            self._shared.v2_expiry = v2_expiry
            self._shared.v2_index = v2_index
        self._shared.applied_index = machine.applied_index

    def publish_counters(self, machine: Machine) -> None:
        """Add the state machine's request counts to the metrics, and reset them."""
        actor, counts = self._actor, machine.counts
        actor.count(ApplierMetric.PUTS, counts.puts)
        actor.count(ApplierMetric.PUT_BYTES, counts.put_bytes)
        actor.count(ApplierMetric.DELETES, counts.deletes)
        actor.count(ApplierMetric.TXNS, counts.txns)
        counts.puts = counts.put_bytes = counts.deletes = counts.txns = 0
        actor.metric(ApplierMetric.APPLIED_TERM, machine.applied_term)
        actor.metric(ApplierMetric.COMPACT_REVISION, max(0, machine.compact_revision))

    def _send_applied(self, machine: Machine, gateway: str, own: list[Any]) -> None:
        self._actor.send(
            gateway,
            Applied(machine.applied_index, machine.revision, own),
            sum([len(batch[2]) for batch in own]),
        )

    def _send_lease_facts(self, index: int, facts: list[LeaseFact]) -> None:
        """Send the lessor the changes to leases that entries up to `index` have made.

        The index is also written to shared memory, so that the lessor can detect a lost message.
        """
        self._shared.lease_index = index
        self._lease_counts.note(facts)
        if self._actor.links.is_open("lessor"):
            events, leases, seconds, granted = zip(*facts, strict=True)
            message = LeaseFacts(index, bytes(events), list(leases), list(seconds), list(granted))
            self._actor.send("lessor", message, len(facts))

    def _send_applied_to(self, index: int) -> None:
        self._reported_index = index
        self._unreported_bytes = 0
        self._actor.send("raft-node", AppliedTo(index))

    def _warn_slow(self, index: int, transaction: OpenTransaction) -> None:
        """Count a slow transaction, and log it with etcd's message."""
        self._actor.count(ApplierMetric.SLOW_APPLIES)
        self._actor.log.warning(
            "apply request took too long",
            took=f"{transaction.took_ns / 1e9:.6f}s",
            expected_duration=f"{self._slow_ns / 1e9:g}s",
            requests=transaction.requests,
            applied_index=index,
        )
