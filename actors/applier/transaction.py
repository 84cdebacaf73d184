"""The applier's open SQLite transaction, with the results that are sent once it commits."""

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
    """The results of the executed requests, keyed by the name of the gateway that awaits them.

    Each value is the `batches` field of the Applied message for that gateway.
    """
    requests: int
    """The number of results in `batches`."""
    conf_changed: bool
    compact_revision: int
    """The compact revision before the transaction began."""
    took_ns: int
    """Time spent executing and committing."""
    lease_facts: list[LeaseFact]
