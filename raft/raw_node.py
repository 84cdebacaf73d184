"""The public interface of the Raft core: feed in events, take out a Ready, report completion.

    node.tick() / step(message) / propose(datas) / read_index(context) ...
    while node.has_ready():
        ready = node.ready()
        ...                      # see Ready
        node.advance(ready)      # not with async_storage_writes

A Ready never repeats what an earlier one contained. Not thread-safe.
"""

from __future__ import annotations

from collections.abc import Sequence

from trouped.raft import membership
from trouped.raft.conf_change_codec import Change, ConfChange, ConfChangeType, encode
from trouped.raft.config import Config
from trouped.raft.errors import InvariantError, StepLocalMessageError, StepPeerNotFoundError
from trouped.raft.leader import needs_round
from trouped.raft.messages import (
    LOCAL_APPEND_THREAD,
    LOCAL_APPLY_THREAD,
    LOCAL_MESSAGES,
    NONE,
    RESPONSES,
    AfterAppend,
    Message,
    MsgForgetLeader,
    MsgHup,
    MsgProp,
    MsgReadIndex,
    MsgSnapStatus,
    MsgStorageAppend,
    MsgStorageAppendResp,
    MsgStorageApply,
    MsgStorageApplyResp,
    MsgTransferLeader,
    MsgUnreachable,
    is_local_target,
)
from trouped.raft.node import Raft
from trouped.raft.ready import Ready
from trouped.raft.replication import send_backlog, send_heartbeat
from trouped.raft.roles import LEADER, CampaignType, SoftState
from trouped.raft.size import NO_LIMIT, entries_size
from trouped.raft.state import ConfState, Entry, HardState
from trouped.raft.status import Status, status
from trouped.raft.step import step, tick

__all__ = ["RawNode", "Ready"]


class RawNode:
    """The public interface of one Raft node, like etcd-io/raft's RawNode.

    The driver (the code that does the I/O) feeds in ticks, messages and proposals. It takes out
    `Ready` objects, which list what to write, send and apply.

    Invariants:

    - Without async_storage_writes, at most one Ready is outstanding. `_on_advance` holds the
      messages to process when the driver has finished that Ready.
    - The `_prev_` fields hold the state as of the last Ready, so that the next Ready reports only
      changes.
    """

    __slots__ = (
        "_async",
        "_on_advance",
        "_prev_commit",
        "_prev_lead",
        "_prev_state",
        "_prev_term",
        "_prev_vote",
        "_storage",
        "raft",
    )

    def __init__(self, config: Config) -> None:
        """Start from the state in `config.storage`. Raises ConfigError, ConfChangeError."""
        self.raft = Raft(config)
        hard_state, conf_state = config.storage.initial_state()
        membership.restore(self.raft, conf_state)
        self.raft.start(hard_state, config.applied)
        self._async = config.async_storage_writes
        self._storage = config.storage
        self._on_advance: list[Message] = []
        self._remember()

    def _remember(self) -> None:
        r = self.raft
        self._prev_lead, self._prev_state = r.lead, r.state
        self._prev_term, self._prev_vote, self._prev_commit = r.term, r.vote, r.log.committed

    def bootstrap(self, peers: Sequence[tuple[int, bytes]]) -> None:
        """Initialize an empty log with one committed ConfChange for each (id, context) in `peers`.

        Every initial member must pass the same peers. Raises ValueError.
        """
        if not peers:
            raise ValueError("must provide at least one peer to Bootstrap")
        if self._storage.last_index() != 0:
            raise ValueError("can't bootstrap a nonempty Storage")
        r = self.raft
        self._prev_term = self._prev_vote = self._prev_commit = 0
        r.become_follower(1, NONE)
        entries = []
        for index, (id_, context) in enumerate(peers, 1):
            kind, data = encode(ConfChange(ConfChangeType.ADD_NODE, id_, context))
            entries.append(Entry(1, index, data, kind))
        r.log.append(entries)
        r.log.committed = len(entries)
        for id_, _ in peers:
            membership.apply_conf_change(r, ConfChange(ConfChangeType.ADD_NODE, id_))

    # Input

    def tick(self) -> None:
        """Advance the logical clock by one tick."""
        tick(self.raft)

    def tick_quiesced(self) -> None:
        """Advance the election timer without campaigning or sending heartbeats."""
        self.raft.election_elapsed += 1

    def campaign(self, force: bool = False) -> None:
        """Start an election now.

        With `force`, the pre-vote is skipped, and even voters that have recently heard from a
        leader answer the vote request instead of ignoring it.
        """
        if force:
            self.raft.hup(CampaignType.TRANSFER)
        else:
            step(self.raft, MsgHup(NONE, self.raft.id, 0))

    def propose(self, datas: Sequence[bytes]) -> None:
        """Append one entry for each of `datas`, all or none. Raises ProposalDroppedError."""
        entries = tuple([Entry(0, 0, data) for data in datas])
        step(self.raft, MsgProp(NONE, self.raft.id, 0, entries))

    def propose_conf_change(self, change: Change | None) -> None:
        """Propose a configuration change. Raises ProposalDroppedError.

        None proposes to leave the current joint configuration. If the leader may not accept the
        change now, it appends an empty entry instead. The proposer finds that out only from the
        committed entries.
        """
        kind, data = encode(change)
        step(self.raft, MsgProp(NONE, self.raft.id, 0, (Entry(0, 0, data, kind),)))

    def apply_conf_change(self, change: Change) -> ConfState:
        """Activate a committed change when its entry is applied. Raises ConfChangeError.

        To reject the change, pass a change with node id 0 instead, which has no effect.
        """
        return membership.apply_conf_change(self.raft, change)

    def step(self, message: Message) -> None:
        """Process a message from a peer or from a storage thread.

        Raises StepLocalMessageError, StepPeerNotFoundError, ProposalDroppedError.
        """
        r, from_ = self.raft, message.from_
        if type(message) in LOCAL_MESSAGES:
            if not is_local_target(from_):
                raise StepLocalMessageError
        elif from_ not in r.tracker.progress and type(message) in RESPONSES:
            # Our own append thread may still answer after this member has been removed.
            is_own = from_ == r.id or is_local_target(from_)
            if not is_own:
                raise StepPeerNotFoundError
        step(r, message)

    def read_index(self, context: bytes) -> None:
        """Request a read index for a linearizable read; a later Ready has it as a ReadState.

        `context` identifies the request and must never be reused. The request may be dropped
        without notice.
        """
        step(self.raft, MsgReadIndex(NONE, NONE, 0, context))

    def needs_round(self, request: MsgReadIndex) -> bool:
        """Return whether a ReadIndex request must wait for a quorum to answer a new heartbeat.

        The heartbeat confirms that this node is still the leader. See `leader.needs_round`.
        """
        return needs_round(self.raft, request)

    def replicate(self, to: int) -> None:
        """With lazy replication, send a follower the entries and the commit index that it lacks."""
        send_backlog(self.raft, to)

    def confirm_reads(self, to: int) -> None:
        """With lazy replication, ask a follower to confirm the leader's pending reads."""
        send_heartbeat(self.raft, to)

    def transfer_leader(self, to: int) -> None:
        """Request a leadership transfer to the member `to`."""
        step(self.raft, MsgTransferLeader(NONE, to, 0))

    def report_unreachable(self, id_: int) -> None:
        """Report that the last message to `id_` was not delivered."""
        step(self.raft, MsgUnreachable(NONE, id_, 0))

    def report_snapshot(self, id_: int, ok: bool) -> None:
        """Report the end of a snapshot transfer to the member `id_`.

        A failure must always be reported, because replication to that member stays paused until
        then.
        """
        step(self.raft, MsgSnapStatus(NONE, id_, 0, not ok))

    def forget_leader(self) -> None:
        """Make a follower forget its leader, so that it can vote for another node immediately."""
        step(self.raft, MsgForgetLeader(NONE, NONE, 0))

    def status(self) -> Status:
        """Return the node's status. Only a leader's includes the progress of its peers."""
        return status(self.raft)

    # Output

    def has_ready(self) -> bool:
        """Return whether ready() would return any work."""
        r = self.raft
        return bool(r.msgs or r.read_states or self._has_changed())

    def _has_changed(self) -> bool:
        """Return whether the next Ready has anything to write or apply, or a change of state.

        Messages that must wait for a write count too. Other outgoing messages (`Raft.msgs`) and
        answers to ReadIndex requests do not.
        """
        r = self.raft
        log = r.log
        unstable = log.unstable
        return bool(
            r.msgs_after_append
            or log.committed != self._prev_commit
            or r.term != self._prev_term
            or r.vote != self._prev_vote
            or r.lead != self._prev_lead
            or r.state is not self._prev_state
            or (unstable.entries and unstable.has_next_entries())
            or (log.applying < log.committed and log.has_next_committed_entries(not self._async))
            or (unstable.snapshot is not None and not unstable.snapshot_in_progress)
        )

    def ready(self) -> Ready:
        """Return a Ready with the pending writes, messages and entries to apply.

        That work is marked as in progress, so that no later Ready repeats it.
        """
        r = self.raft
        log = r.log
        if self._on_advance:
            raise InvariantError("two accepted Ready structs without call to Advance")
        ready = Ready()
        if r.read_states:
            ready.read_states, r.read_states = tuple(r.read_states), []
        if self._async and not self._has_changed():
            ready.messages, r.msgs = tuple(r.msgs), []
            return ready
        self._check()
        if r.lead != self._prev_lead or r.state is not self._prev_state:
            ready.soft_state = SoftState(r.lead, r.state)
        ready.must_sync = r.term != self._prev_term or r.vote != self._prev_vote
        if ready.must_sync or log.committed != self._prev_commit:
            ready.hard_state = HardState(r.term, r.vote, log.committed)
        unstable = log.unstable
        if unstable.entries or unstable.snapshot is not None:
            ready.entries, ready.snapshot = unstable.next_entries(), unstable.next_snapshot()
            unstable.accept_in_progress()
            if ready.entries:
                ready.must_sync = True
        if log.applying < log.committed:
            ready.committed_entries = log.next_committed_entries(not self._async)
        if self._async:
            ready.messages = self._async_messages(ready)
        else:
            ready.messages = self._sync_messages(ready)
        r.msgs = []
        r.msgs_after_append = []
        self._remember()
        if committed := ready.committed_entries:
            # The size matters only if there is a limit.
            size = 0 if log.max_applying_size >= NO_LIMIT else entries_size(committed)
            log.accept_applying(committed[-1].index, size, not self._async)
        return ready

    def _check(self) -> None:
        r = self.raft
        r.check()
        term, vote = self._prev_term, self._prev_vote
        if r.term < term or (r.term == term and vote not in (NONE, r.vote)):
            raise InvariantError(f"vote {vote:x} in term {term} became {r.vote:x} in {r.term}")

    def advance(self, ready: Ready) -> None:
        """Report that everything in `ready` has been written, sent and applied."""
        if self._async:
            raise InvariantError("Advance must not be called when using AsyncStorageWrites")
        waiting, self._on_advance = self._on_advance, []
        for message in waiting:
            step(self.raft, message)

    def _sync_messages(self, ready: Ready) -> tuple[Message, ...]:
        """Return a Ready's messages for peers, when storage writes are synchronous.

        Messages that this node addresses to itself are kept until advance() is called.
        """
        r = self.raft
        messages = r.msgs
        for message in r.msgs_after_append:
            if message.to == r.id:
                self._on_advance.append(message)
            else:
                messages.append(message)
        if r.log.unstable.entries or ready.snapshot is not None:
            self._on_advance.append(self._storage_append_resp(ready))
        if ready.committed_entries:
            self._on_advance.append(self._storage_apply_resp(ready))
        return tuple(messages)

    def _async_messages(self, ready: Ready) -> tuple[Message, ...]:
        """Return the messages for peers, and the requests for the local storage threads."""
        r = self.raft
        messages = r.msgs
        hard_state = ready.hard_state
        if ready.entries or hard_state or ready.snapshot is not None or r.msgs_after_append:
            responses: list[AfterAppend] = r.msgs_after_append
            if r.log.unstable.entries or ready.snapshot is not None:
                responses.append(self._storage_append_resp(ready))
            messages.append(
                MsgStorageAppend(
                    LOCAL_APPEND_THREAD,
                    r.id,
                    hard_state.term if hard_state else 0,
                    hard_state,
                    ready.entries,
                    ready.snapshot,
                    tuple(responses),
                )
            )
        if committed := ready.committed_entries:
            response = self._storage_apply_resp(ready)
            messages.append(MsgStorageApply(LOCAL_APPLY_THREAD, r.id, 0, committed, (response,)))
        return tuple(messages)

    def _storage_append_resp(self, ready: Ready) -> MsgStorageAppendResp:
        """Build the acknowledgement that the log-writing thread delivers after writing `ready`.

        The acknowledgement names the last entry of the whole log, even if this write holds no
        entries. That is safe because writes complete in order, so everything earlier is then
        durable too.

        It is also necessary. If a newer leader replaces entries while an older write is in flight,
        that write's acknowledgement has an outdated term and is ignored. Every later
        acknowledgement must therefore cover the entries again.
        """
        r = self.raft
        index = log_term = 0
        if r.log.unstable.entries:
            index, log_term = r.log.last_index(), r.log.last_term()
        return MsgStorageAppendResp(
            r.id, LOCAL_APPEND_THREAD, r.term, index, log_term, ready.snapshot
        )

    def _storage_apply_resp(self, ready: Ready) -> MsgStorageApplyResp:
        return MsgStorageApplyResp(self.raft.id, LOCAL_APPLY_THREAD, 0, ready.committed_entries)

    @property
    def is_leader(self) -> bool:
        """Whether this node believes that it is the leader."""
        return self.raft.state is LEADER
