"""Defines Ready, the batch of writes, messages and applies that Raft asks its caller to do."""

from __future__ import annotations

from trouped.base.records import slotted
from trouped.raft.messages import Message
from trouped.raft.roles import ReadState, SoftState
from trouped.raft.state import Entry, HardState, Snapshot


@slotted
class Ready:
    """A batch of work that a Raft node hands to its driver, the code that does the I/O.

    The driver writes, sends and applies, in that order, and then calls advance():

    - Write hard_state, snapshot and entries. Sync only if must_sync is set; it is safe to lose a
      change of the commit index alone.
    - Send the message types in messages.AFTER_APPEND only after that write. The others, notably
      MsgApp, may be sent before it.
    - Apply committed_entries after the write, because some may be among this Ready's entries.

    With async_storage_writes, `messages` contains a MsgStorageAppend and a MsgStorageApply that
    describe the same work. Committed entries are then always durable, and advance() is not called.
    Requests of each kind must be processed in order. A snapshot may overtake entries that are
    waiting to be applied; the entries at or below its index are skipped but still acknowledged.
    """

    soft_state: SoftState | None = None
    """The leader and role, if they changed since the last Ready."""
    hard_state: HardState | None = None
    """The term, vote and commit index, if they changed since the last Ready."""
    read_states: tuple[ReadState, ...] = ()
    entries: tuple[Entry, ...] = ()
    snapshot: Snapshot | None = None
    committed_entries: tuple[Entry, ...] = ()
    messages: tuple[Message, ...] = ()
    must_sync: bool = False
