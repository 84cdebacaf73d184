"""Network faults injected between members: cuts, delays, losses, duplicates and pauses.

A cut drops traffic silently, like a firewall. `cut_out` drops outgoing frames and `cut_in` drops
incoming ones, so a cut can be one-way. A pause holds outgoing messages in the send queue, for at
most one election timeout. Only a pause affects the DEBUG lane, so that a member that is cut off can
still be watched and healed from the status page of another.

The faults are entries of the ledger (transport/local/fault_ledger.py), one for each peer. The
transport applies them to its ZeroMQ links, and the raft node to its direct connections, so they
outlast a restart of either. Without faults, the only overhead is a check that the table is empty.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any, Final

from trouped.base.records import frozen
from trouped.environment import env
from trouped.transport.local.fault_ledger import REPLACED, Entry, Ledger, Record, open_entry

VERBS: Final = ("cut", "pause", "delay", "drop", "duplicate")


@frozen
class Fault:
    """The faults injected into the traffic with one peer. `entries` has the entry of each field."""

    cut_in: bool = False
    cut_out: bool = False
    paused: bool = False
    delay_seconds: float = 0.0
    drop_ratio: float = 0.0
    duplicate_ratio: float = 0.0
    entries: Mapping[str, Entry] = MappingProxyType({})

    def copies_to_send(self) -> int:
        """Return how often to send the next message: 0, 1 or 2 times. Counts the hits."""
        if self._hits("cut_out", self.cut_out) or self._hits("drop_ratio", self.drop_ratio):
            return 0
        self._hits("paused", self.paused)
        self._hits("delay_seconds", bool(self.delay_seconds))
        return 2 if self._hits("duplicate_ratio", self.duplicate_ratio) else 1

    def admits(self, messages: int) -> bool:
        """Return whether incoming messages get through. Counts the hits."""
        if self.cut_in:
            self.entries["cut_in"].hit(messages)
        return not self.cut_in

    def _hits(self, field: str, chance: float) -> bool:
        is_hit = env.random().random() < chance
        if is_hit:
            self.entries[field].hit()
        return is_hit


def _fields(record: Record) -> dict[str, Any]:
    """Return the fields of `Fault` that an entry sets."""
    options = record.options
    match record.verb:
        case "cut":
            direction = options.get("direction", "both")
            return {f"cut_{side}": True for side in ("in", "out") if direction in (side, "both")}
        case "pause":
            return {"paused": True}
        case "delay":
            return {"delay_seconds": options["ms"] / 1000}
    return {f"{record.verb}_ratio": options["ratio"]}


class Faults:
    """The network faults injected into this member's traffic with its peers.

    One thread may change them while others read, because `table` is replaced in one assignment.
    """

    def __init__(self, ledger: Ledger | None = None) -> None:
        """Without a ledger, there are no faults and none can be added."""
        self.table: Mapping[int, list[tuple[str, dict[str, Any], Entry]]] = {}
        """By member id, the verb, fields and entry of each fault. Some may have ended."""
        self._ledger = ledger
        self._version = b""
        self.refresh()

    def of(self, peer: int, now: float) -> Fault | None:
        """Return the faults on the link to a peer, or None if none is active."""
        values: dict[str, Any] = {}
        entries: dict[str, Entry] = {}
        for _, fields, entry in self.table.get(peer, ()):
            if now < entry.until:
                values |= fields
                entries |= dict.fromkeys(fields, entry)
        return Fault(**values, entries=entries) if values else None

    def verbs(self, peer: int, now: float) -> list[str]:
        """Return the verbs of the faults that are active on the link to a peer."""
        return sorted({verb for verb, _, entry in self.table.get(peer, ()) if now < entry.until})

    def refresh(self) -> None:
        """Read the ledger again if a fault has been added to it."""
        if self._ledger is None or self._ledger.version == self._version:
            return
        self._version = self._ledger.version
        table: dict[int, list[tuple[str, dict[str, Any], Entry]]] = {}
        for record in self._ledger.active():
            if "peer" in record.options and (entry := open_entry(record.path)):
                peer = int(record.options["peer"], 16)
                table.setdefault(peer, []).append((record.verb, _fields(record), entry))
        self.table = table

    def add(
        self, fault_id: str, verb: str, peer: tuple[int, str], seconds: float, **options: Any
    ) -> None:
        """Inject a fault into the link to a peer (id, name). Raises LedgerError.

        It replaces an earlier fault of the same kind on that link.
        """
        assert self._ledger is not None
        options["peer"] = hexadecimal = f"{peer[0]:x}"
        added = self._ledger.add(fault_id, verb, peer[1] or hexadecimal, seconds, options)
        self.refresh()
        faults = self.table.get(peer[0], [])
        new = next((fields for _, fields, entry in faults if entry.path == added.path), {})
        for _, fields, entry in faults:
            if entry.path != added.path and fields.keys() <= new.keys():
                entry.end(REPLACED)

    def mend(self, peer: int, verbs: tuple[str, ...] = VERBS) -> None:
        """End the faults on the link to a peer."""
        for verb, _, entry in self.table.get(peer, ()):
            if verb in verbs:
                entry.end()
