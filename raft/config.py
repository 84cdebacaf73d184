"""The settings of a Raft node."""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum
from typing import TYPE_CHECKING, Final, TypeAlias

from trouped.base.records import slotted
from trouped.raft.errors import ConfigError
from trouped.raft.messages import NONE, is_local_target
from trouped.raft.size import NO_LIMIT

if TYPE_CHECKING:
    from trouped.raft.storage import Storage

DEBUG: Final = 0
INFO: Final = 1
WARN: Final = 2
ERROR: Final = 3

Trace: TypeAlias = Callable[[int, str], None]
"""A logging callback that takes (level, text). The texts are those of etcd-io/raft."""


def ignore(level: int, text: str) -> None:
    """Discard a trace message; the default `Trace`."""


class ReadOnlyOption(IntEnum):
    """How a leader confirms its leadership before it answers a MsgReadIndex."""

    SAFE = 0
    """Wait until a quorum has answered a heartbeat."""
    LEASE_BASED = 1
    """Rely on the leader lease, which is unsafe if clocks drift. Requires check_quorum."""


@slotted(kw_only=True)
class Config:
    """The settings of one Raft node. `validate` fills in the derived ones."""

    id: int
    """The id of this member; never 0."""
    election_tick: int
    """Ticks without a leader before a follower campaigns; it waits up to twice as long."""
    heartbeat_tick: int
    """Ticks between heartbeats of a leader."""
    storage: Storage
    """Read access to the durable Raft log and state."""
    rng: Callable[[int], int]
    """Returns a random integer in [0, n). This is the core's only source of randomness."""
    applied: int = 0
    """The last applied index. It may exceed HardState.commit, but not the last log index."""
    async_storage_writes: bool = False
    """Ready then holds MsgStorageAppend and MsgStorageApply; advance() must not be called."""
    max_size_per_msg: int = NO_LIMIT
    """The most bytes of entries in one MsgApp; 0 means at most one entry."""
    max_committed_size_per_ready: int = 0
    """The most bytes of entries being applied at a time; 0 uses max_size_per_msg."""
    max_uncommitted_entries_size: int = 0
    """Bytes of data a leader holds uncommitted before it drops proposals. 0: no limit."""
    max_inflight_msgs: int = 256
    """The most MsgApps in flight to one follower."""
    max_inflight_bytes: int = 0
    """The most bytes in flight to one follower; 0 means no limit."""
    check_quorum: bool = False
    """A leader steps down when no quorum was active for an election timeout."""
    pre_vote: bool = False
    """Run a pre-vote first, so that a partitioned member cannot disrupt (Raft thesis, 9.6)."""
    read_only_option: ReadOnlyOption = ReadOnlyOption.SAFE
    disable_proposal_forwarding: bool = False
    """A follower drops proposals instead of forwarding them to the leader."""
    disable_conf_change_validation: bool = False
    """The application checks configuration changes when it applies them."""
    step_down_on_removal: bool = False
    """A leader removed or demoted steps down as soon as that is applied."""
    trace: Trace = ignore
    """Receives log messages, with etcd's texts."""

    def validate(self) -> None:
        """Check the settings and fill in the derived ones. Raises ConfigError."""
        if self.id == NONE:
            raise ConfigError("cannot use none as id")
        if is_local_target(self.id):
            raise ConfigError("cannot use local target as id")
        if self.heartbeat_tick <= 0:
            raise ConfigError("heartbeat tick must be greater than 0")
        if self.election_tick <= self.heartbeat_tick:
            raise ConfigError("election tick must be greater than heartbeat tick")
        if self.max_inflight_msgs <= 0:
            raise ConfigError("max inflight messages must be greater than 0")
        self.max_uncommitted_entries_size = self.max_uncommitted_entries_size or NO_LIMIT
        self.max_committed_size_per_ready = (
            self.max_committed_size_per_ready or self.max_size_per_msg
        )
        self.max_inflight_bytes = self.max_inflight_bytes or NO_LIMIT
        # An unlimited window fits any message, even if the message size is unlimited too.
        if self.max_inflight_bytes < self.max_size_per_msg:
            raise ConfigError("max inflight bytes must be >= max message size")
        if self.read_only_option == ReadOnlyOption.LEASE_BASED and not self.check_quorum:
            raise ConfigError(
                "CheckQuorum must be enabled when ReadOnlyOption is ReadOnlyLeaseBased"
            )
