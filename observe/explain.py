"""`troupectl explain`: shows where requests spent their time, actor by actor.

It needs no instrumentation of its own. Everything comes from the actors' flight recorders, which
remain readable when an actor is stuck or dead and cover about the last hundred batches.

1. `explain_records` finds the records of a request.
2. `explain_stages` divides its latency into spans, helped by `explain_speculation`.
3. `explain_causes` names the cause of each span and writes the verdict.
"""

from __future__ import annotations

import time
from dataclasses import asdict
from typing import Any

from trouped.base.records import frozen
from trouped.kv.operations import operation_names
from trouped.observe.explain_causes import CauseFinder, verdict
from trouped.observe.explain_records import RecordIndex
from trouped.observe.explain_spans import Span
from trouped.observe.explain_stages import read_stages, write_stages
from trouped.observe.member_view import MemberView
from trouped.observe.peek import ask_actor
from trouped.transport.shm.recorder import Kind, Record


@frozen(kw_only=True)
class Explanation:
    """The latency breakdown of one batch of writes or one ReadIndex round.

    `finished` is False while the request is in flight.
    """

    kind: str
    operations: tuple[str, ...]
    gateway: str
    correlation: int
    requests: int
    began_ns: int
    total_ns: int
    finished: bool
    spans: tuple[Span, ...]
    verdict: str

    def to_dict(self) -> dict[str, Any]:
        """Return the explanation as JSON-compatible data."""
        return asdict(self)


class Explainer:
    """Explains requests from one copy of a member's flight recorders."""

    def __init__(self, view: MemberView, *, may_query: bool = False) -> None:
        """`may_query` allows a blocking query to the raft node for its lagging followers."""
        self._index = RecordIndex(view)
        self._causes = CauseFinder(self._index, may_query=may_query)

    def all(self, slower_than_ns: int = 0) -> list[Explanation]:
        """Return every request that can be explained, slowest first."""
        found = [
            explained
            for name in self._index.by_actor
            if name.startswith("gateway-")
            for record in self._index.first_attempts(name)
            if (explained := self.request(name, record)) is not None
        ]
        return sorted(
            (one for one in found if one.total_ns >= slower_than_ns), key=lambda one: -one.total_ns
        )

    def request(self, gateway: str, sent: Record) -> Explanation | None:
        """Explain the request that starts with a gateway's record.

        Returns None if the record starts no request, or if too few of its records are left.
        """
        index = self._index
        if sent.kind != Kind.OUT:
            return None
        if sent.tag == index.tag("Propose"):
            kind, stages = "write", write_stages(index, gateway, sent)
        elif sent.tag == index.tag("ReadIndex"):
            kind, stages = "read", read_stages(index, gateway, sent)
        else:
            return None
        if stages is None:
            return None
        spans = tuple(self._causes.with_cause(span, sent.time_ns) for span in stages.spans)
        total = sum(span.length_ns for span in spans)
        operations = tuple(operation_names(sent.operations))
        return Explanation(
            kind=kind,
            operations=operations,
            gateway=gateway,
            correlation=sent.correlation,
            requests=sent.items,
            began_ns=sent.time_ns,
            total_ns=total,
            finished=stages.finished,
            spans=spans,
            verdict=verdict(spans, total, finished=stages.finished, operations=operations),
        )


def explain(view: MemberView, *, slower_than_ms: float = 0.0, limit: int = 5) -> dict[str, Any]:
    """Return the slowest writes and ReadIndex rounds that the flight recorders hold."""
    found = Explainer(view, may_query=True).all(round(slower_than_ms * 1e6))
    slowest = _with_timestamps([one.to_dict() for one in found[:limit]])
    return {"explained": len(found), "slowest": slowest}


def kept(
    view: MemberView, *, slower_than_ms: float = 0.0, limit: int | None = None
) -> dict[str, Any]:
    """Return the slow requests that the gateways have saved, newest first.

    If there are none, return their samples, which they take every ten seconds. A gateway that does
    not respond is skipped.
    """
    answers = [
        ask_actor(view, name, "slow") for name in view.actors() if name.startswith("gateway-")
    ]
    found, samples = (
        [
            one
            for answer in answers
            for one in (answer or {}).get(which, [])
            if one["total_ns"] >= slower_than_ms * 1e6
        ]
        for which in ("slow", "samples")
    )
    chosen = sorted(found or samples, key=lambda one: -one["began_ns"])
    return {
        "explained": len(chosen),
        "slow": len(found),
        "slowest": _with_timestamps(chosen[:limit]),
    }


def _with_timestamps(found: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Add `ts`, each request's start in seconds since the epoch.

    It is rounded to hundredths so that repeated queries return the same value.
    """
    epoch = round(time.time() - time.monotonic(), 2)
    return [one | {"ts": round(epoch + one["began_ns"] / 1e9, 2)} for one in found]
