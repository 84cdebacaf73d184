"""Gives an isolated actor the member that it expects: a database, an identity and leadership."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, Final, Protocol

from trouped.actors.contracts import Contract
from trouped.actors.json_form import read_bytes
from trouped.actors.messages import AppliedTo, Apply, Grant, LeaderIs, Propose
from trouped.actors.runtime.stub_actors import Neighbours
from trouped.actors.shared.applier_state import ApplierState
from trouped.actors.shared.gateway_state import GatewayStateWriter
from trouped.actors.shared.raft_state import RaftStateWriter
from trouped.actors.shared.transport_state import TransportStateWriter
from trouped.actors.wire import kind
from trouped.kv.batch import decode_batch
from trouped.kv.cluster import Member
from trouped.kv.errors import by_number
from trouped.kv.identity import cluster_id, member_id
from trouped.policy.egress import UNLIMITED
from trouped.raft.state import EntryType
from trouped.storage.db.database import exists
from trouped.storage.fs.failures import UNUSABLE
from trouped.storage.read.reader import Reader
from trouped.supervisor.config.config import Config
from trouped.supervisor.isolate.errors import ExpectationError
from trouped.supervisor.isolate.stub_applier import StubApplier
from trouped.transport.shm.table import SharedTable

FOREVER_NS: Final = 1 << 62
NEED_MEMBERS: Final = ("gateway", "transport", "archiver", "mirror")
"""Other actors get an empty database, so that a script can number its entries from 1."""


class Isolated(Protocol):
    """The parts of an IsolatedActor that its stubs need."""

    name: str
    data_dir: Path
    contract: Contract
    neighbours: Neighbours
    shm: SharedTable

    @property
    def alive(self) -> bool:
        """Whether the actor runs."""

    def send(self, sender: str, message: object) -> None:
        """Send it a message."""

    def answers(self, message_type: type[Any], answer: Callable[[Any], object]) -> None:
        """Reply to its messages of one type."""

    def wait_until(self, is_done: Callable[[], object], failure: str) -> None:
        """Let it run until a condition holds."""


class StubMember:
    """Does for the isolated actor what its raft node and its applier would do."""

    def __init__(self, actor: Isolated, config: Config) -> None:
        self._actor = actor
        self._config = config
        self._raft = RaftStateWriter(actor.shm)
        self._directory = actor.data_dir / "member" / "db"
        self._applier: StubApplier | None = None
        self._grant: Grant | None = None
        if actor.name != "applier":
            with suppress(*UNUSABLE):  # a test may want to see how the actor reports damaged data
                self._prepare()

    def _prepare(self) -> None:
        is_new, applier = not exists(self._directory), self._stub_applier()
        has_peers = len(self._config.initial_cluster) > 1
        sends_snapshots = has_peers and self._actor.name == "snapshotter"
        if kind(self._actor.name) in NEED_MEMBERS or sends_snapshots:
            for member in self._initial_members() if is_new else ():
                applier.add_member(member)
            self._identify()

    def _stub_applier(self) -> StubApplier:
        if self._applier is None:
            has_backup = bool(self._config.backup_url)
            self._applier = StubApplier(self._directory, self._actor.shm, has_backup=has_backup)
        return self._applier

    def lead(self) -> None:
        """Make the member the leader of a new term."""
        actor, raft = self._actor, self._raft
        if actor.name == "raft-node":
            actor.answers(Apply, self._apply_entries)  # it campaigns once its entries are applied
            actor.neighbours.says("applier", have=self._stub_applier().machine.applied_index)
            actor.wait_until(lambda: bool(raft.is_leader), "has not become the leader")
            return
        self._identify()
        raft.term = self._term() + 1
        raft.leader, raft.is_leader, raft.led_term = raft.member_id, True, raft.term
        if actor.name == "archiver":  # it waits for a gateway, and for its peers' confirmation
            opening = {"session": raft.term, "requests": [{"open_session": [raft.member_id, 0]}]}
            self.submit(read_bytes({"batch": opening}))
            GatewayStateWriter(actor.shm, "gateway-0").ready = True
            TransportStateWriter(actor.shm).archivable_index = UNLIMITED
        self._grant = Grant(raft.term, 0, FOREVER_NS)
        self.announce_leader()

    def _apply_entries(self, message: Apply) -> AppliedTo:
        applied = self._stub_applier().apply_entries(message)
        self._actor.neighbours.player("applier").have = applied.index
        return applied

    def announce_leader(self) -> None:
        """Tell the actor, which may have restarted, if its member leads."""
        if self._grant is not None:
            self._tell("raft-node", self._grant, LeaderIs(self._raft.leader, self._grant.term))

    def submit(self, batch: bytes) -> None:
        """Propose a batch to the raft node, send it to the applier, or apply it for any other."""
        actor, decoded = self._actor, decode_batch(batch)
        if actor.name == "raft-node":
            self._tell("gateway-0", Propose(0, 0, len(decoded.ops), batch))
        elif actor.name == "applier":
            state = ApplierState(actor.shm)
            index = state.applied_index + 1
            actor.send(
                "raft-node", Apply(index, index, [self._term()], [EntryType.NORMAL], [batch])
            )
            actor.wait_until(lambda: state.applied_index >= index, f"has not applied {index}")
        else:
            results, messages = self._stub_applier().apply(self._term(), batch)
            self._tell("applier", *messages)
            for result in () if decoded.session else results:
                if isinstance(result, int) and result < 0:
                    raise ExpectationError(f"the request has failed: {by_number(-result).text}")

    def close(self) -> None:
        """Close the database."""
        if self._applier is not None:
            self._applier.close()

    def _tell(self, sender: str, *messages: object) -> None:
        """Send those of the messages that the actor receives from `sender`, if it runs."""
        actor = self._actor
        for message in messages:
            if actor.alive and type(message) in actor.contract.receives.get(kind(sender), ()):
                actor.send(sender, message)

    def _term(self) -> int:
        with closing(Reader(self._directory)) as reader, reader.view() as view:
            return max(1, self._raft.term, view.applied_term)

    def _initial_members(self) -> list[Member]:
        token, cluster = self._config.initial_cluster_token, self._config.initial_cluster
        return [Member(member_id(urls, token), name, tuple(urls)) for name, urls in cluster.items()]

    def _identify(self) -> None:
        """Publish the IDs of the member with the configured name, or else of the first one."""
        if self._raft.member_id:
            return
        with closing(Reader(self._directory)) as reader, reader.view() as view:
            members = view.members() or self._initial_members()
        own = next((one for one in members if one.name == self._config.name), members[0])
        self._raft.member_id = own.id
        self._raft.cluster_id = cluster_id([one.id for one in members])
