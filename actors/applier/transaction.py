"""The applier's open SQLite transaction, and what must be announced once it has committed."""

from __future__ import annotations

from typing import Any

from trouped.base.records import slotted
from trouped.kv.lease_ops import LeaseFact
from trouped.raft.state import Entry


@slotted
class OpenTransaction:
    """A SQLite transaction whose entries have been executed, but which has not committed yet."""

    entries: list[Entry]
    batches: dict[str, list[Any]]
    """Results by gateway name, in the form of `Applied.batches`."""
    requests: int
    """The number of results in `batches`."""
    conf_changed: bool
    compact_revision: int
    """The compact revision before the transaction began."""
    took_ns: int
    """Time spent executing and committing. Waiting for the Raft log is not included."""
    lease_facts: list[LeaseFact]
