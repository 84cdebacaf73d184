"""A lessor actor with a real database and a fake clock, whose messages the test captures."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.actors.shm import context, make_shm
from trouped.actors.lessor.actor import LessorActor
from trouped.actors.messages import (
    Grant,
    LeaseAsk,
    LeaseFacts,
    LeaseKind,
    LeaseTold,
    Propose,
)
from trouped.actors.shared.applier_state import ApplierState
from trouped.actors.shared.raft_state import RaftState
from trouped.actors.shared.slots import Slot, cell_of
from trouped.environment import env
from trouped.etcdpb.rpc_pb2 import LeaseGrantRequest, LeaseRevokeRequest
from trouped.kv.batch import Op, decode_batch, encode_batch
from trouped.kv.machine import Machine
from trouped.policy.lease_expiry import SECOND_NS
from trouped.storage.db.database import open_or_create
from trouped.storage.db.store import SqliteStore
from trouped.transport.local.mailbox import Flush

CONFIG = {"election_timeout_ms": 1000}
ME, OTHER = 11, 22
TERM = 3
START = 5000 * SECOND_NS
OPS = {LeaseGrantRequest: Op.LEASE_GRANT, LeaseRevokeRequest: Op.LEASE_REVOKE}


class Bench:
    """A lessor, the database it reads and the state machine that writes it."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = START
        monkeypatch.setattr(env, "boottime_ns", lambda: self.now)
        self.directory = directory
        self.shm = make_shm(directory)
        self.set_slot("raft-node", RaftState.member_id, ME)
        self.set_slot("raft-node", RaftState.leader, ME)
        (directory / "member").mkdir()
        self.store = SqliteStore(open_or_create(directory / "member" / "db"))
        self.machine = Machine(self.store)
        self.sent: list[tuple[str, Any]] = []
        self.start()

    def start(self, incarnation: int = 1) -> None:
        """Start or restart the actor."""
        self.actor = LessorActor(context(self.directory, "lessor", CONFIG, incarnation))
        self.actor.send = self._catch  # type: ignore[method-assign]
        self.actor.links.is_open = lambda receiver: True  # type: ignore[method-assign]

    def set_slot(self, actor: str, slot: Slot | int, value: int) -> None:
        self.shm.set(actor, cell_of(slot), value)

    def _catch(self, receiver: str, message: object, items: int = 1) -> bool:
        self.sent.append((receiver, message))
        return True

    def apply(self, *requests: Any, ops: bytes = b"", notify: bool = True) -> LeaseFacts:
        """Apply requests as one entry.

        With `notify`, send the lessor LeaseFacts as the applier does.
        """
        machine = self.machine
        ops = ops or bytes(OPS[type(request)] for request in requests)
        datas = [r if isinstance(r, bytes) else r.SerializeToString() for r in requests]
        self.store.begin()
        machine.apply(machine.applied_index + 1, TERM, encode_batch(0, 0, 0, ops, datas))
        machine.flush()
        self.store.commit()
        facts = machine.take_lease_facts()
        self.set_slot("applier", ApplierState.applied_index, machine.applied_index)
        if facts:
            self.set_slot("applier", ApplierState.lease_index, machine.applied_index)
        events, leases, seconds, granted = zip(*facts, strict=True) if facts else ((),) * 4
        message = LeaseFacts(
            machine.applied_index, bytes(events), list(leases), list(seconds), list(granted)
        )
        if notify:
            self.actor.facts(message)
        return message

    def grant(self, lease: int, ttl: int = 10, *, notify: bool = True) -> int:
        """Grant a lease; return the index of its entry."""
        self.apply(LeaseGrantRequest(ID=lease, TTL=ttl), notify=notify)
        return self.machine.applied_index

    def lead(self, term: int = TERM, seconds: float = 3600.0, first_index: int = 0) -> None:
        """Give the lessor a leader lease, and flush."""
        self.actor.granted(Grant(term, first_index, self.now + int(seconds * SECOND_NS)))
        self.flush()

    def flush(self, at: float | None = None) -> None:
        """Send Flush, optionally at `at` seconds after the start and without simulating a stall."""
        if at is not None:
            self.now = START + int(at * SECOND_NS)
            self.actor._last_tick = self.now
        self.actor.flush(Flush())

    def ask(self, *leases: int, kind: LeaseKind = LeaseKind.RENEW) -> list[int]:
        """Send lease requests as a gateway does, and return the TTLs in the responses."""
        self.sent = []
        count = len(leases)
        self.actor.asked(
            LeaseAsk("gateway-0", list(range(count)), list(leases), bytes([kind]) * count)
        )
        self.flush()
        return [s for _, m in self.sent if isinstance(m, LeaseTold) for s in m.seconds]

    def proposed(self) -> list[tuple[int, bytes]]:
        """Return and clear the (op, request) pairs that the lessor has proposed."""
        found = []
        for receiver, message in self.sent:
            if isinstance(message, Propose):
                assert receiver == "raft-node"
                batch = decode_batch(message.batch)
                assert batch.session == 0
                found += list(zip(batch.ops, batch.requests, strict=True))
        self.sent = []
        return found


@pytest.fixture
def bench(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Bench]:
    made = Bench(tmp_path, monkeypatch)
    yield made
    made.store.close()
