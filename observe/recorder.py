"""`troupectl recorder ACTOR`: the last messages of an actor, also of one that is stuck or dead."""

from __future__ import annotations

import time
from typing import Any

from trouped.kv.operations import operation_names
from trouped.observe.member_view import MemberView
from trouped.transport.shm.recorder import Kind, Record


def recorder(view: MemberView, name: str, last: int = 0) -> list[dict[str, Any]]:
    """Return the records of an actor's ring as rows, oldest first; only the `last` ones if > 0.

    `ts` is seconds since the epoch. `work_ns` is None for what was sent, and for a message whose
    handling has not ended: of a dead actor, the one it died in.
    """
    epoch = time.time() - time.monotonic_ns() / 1e9
    found = [row(view, record, epoch) for record in view.records(name)]
    return found[-last:] if last > 0 else found


def row(view: MemberView, record: Record, epoch: float) -> dict[str, Any]:
    """Return one record in words; `epoch` turns CLOCK_MONOTONIC into time."""
    handled = record.kind in (Kind.IN, Kind.LOCAL)
    names = view.shm.names
    return {
        "number": record.number,
        "ts": round(epoch + record.time_ns / 1e9, 6),
        "direction": Kind(record.kind).name.lower(),
        "peer": names[record.peer] if record.kind != Kind.LOCAL else "",
        "type": view.type_name(record.tag),
        "sequence": record.sequence,
        "items": record.items,
        "bytes": record.size,
        "correlation": record.correlation,
        "operations": operation_names(record.operations),
        "wait_ns": record.wait_ns if record.kind == Kind.IN else None,
        "work_ns": record.work_ns if handled and record.work_ns else None,
        "unfinished": record.kind == Kind.IN and not record.work_ns,
        "incarnation": record.incarnation,
    }
