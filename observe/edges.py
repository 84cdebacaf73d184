"""`troupectl edges`: who sends to whom: sent, handled, dropped, lost, requests per message."""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from dataclasses import asdict
from typing import Any, Final

from trouped.observe import peers
from trouped.observe.member_view import EdgeSample, MemberView

INTERVAL_SECONDS: Final = 0.5


def edges(view: MemberView, seconds: float = INTERVAL_SECONDS) -> list[dict[str, Any]]:
    """Return a row per edge that was ever used, from two samples `seconds` apart.

    `sent` and `handled` are of the living stream; bytes, items, drops and losses of all streams.
    `per_second` messages were sent between the samples, with `batch_mean` requests in each (None
    when there were none).
    """
    before = {(edge.sender, edge.receiver): edge for edge in view.edges()}
    began = time.monotonic()
    time.sleep(seconds)
    elapsed = time.monotonic() - began
    return rows(view, view.edges(), before, elapsed)


def rows(
    view: MemberView,
    now: Iterable[EdgeSample],
    before: Mapping[tuple[str, str], EdgeSample],
    elapsed: float,
) -> list[dict[str, Any]]:
    """Return a row per edge.

    Of one between raft nodes it also tells the other member's name as `peer`, and the time of a
    round trip (None while the member does not answer, and between actors).
    """
    links = peers.samples(view)
    found = []
    for edge in now:
        link = links.get(edge.sender) or links.get(edge.receiver)
        told = row(edge, before.get((edge.sender, edge.receiver)), elapsed)
        told["peer"] = link.name if link else ""
        told["round_trip_ns"] = link.round_trip_ns if link else None
        found.append(told)
    return found


def row(edge: EdgeSample, before: EdgeSample | None, elapsed: float) -> dict[str, Any]:
    """Return an edge with its rates since it was sampled `elapsed` seconds before."""
    sent = items = 0
    if before is not None and before.stream == edge.stream:
        sent, items = edge.sent - before.sent, edge.sent_items - before.sent_items
    return asdict(edge) | {
        "per_second": round(sent / elapsed, 1),
        "batch_mean": round(items / sent, 2) if sent else None,
    }
