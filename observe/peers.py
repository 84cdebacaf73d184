"""The links to other members: what `troupectl edges`, `top` and the page show of them."""

from __future__ import annotations

import time
from typing import Any

from trouped.base.records import frozen
from trouped.observe.member_view import MemberView
from trouped.transport.shm.table import text_of


@frozen(kw_only=True)
class PeerSample:
    """One look at the link to another member, whichever actors speak over it.

    `round_trip_ns` is None while it does not answer. `direct`: the raft nodes have connections of
    their own, in both directions. `disconnected` counts how often it has stopped to answer.
    """

    id: str
    name: str
    state: str
    round_trip_ns: int | None
    direct: bool
    sent_bytes: int
    received_bytes: int
    dropped: int
    failures: int
    disconnected: int


def samples(view: MemberView) -> dict[str, PeerSample]:
    """Look at all links, by the members' ids in hexadecimal."""
    direct, found = view.of_peers("direct"), {}
    for member, words in view.of_peers("peers").items():
        own, answers = direct.get(member, {}), bool(words["active_since_ns"])
        found[f"{member:x}"] = PeerSample(
            id=f"{member:x}",
            name=_name(view, words["slot"]),
            state="active" if answers else "silent",
            round_trip_ns=words["round_trip_ns"] if answers else None,
            direct=bool(own.get("outbound") and own.get("inbound")),
            sent_bytes=words["sent_bytes"],
            received_bytes=words["received_bytes"],
            dropped=words["dropped"],
            failures=words["failures"],
            disconnected=words["disconnected"],
        )
    return found


def _name(view: MemberView, slot: int) -> str:
    told = view.info["peer_names"]
    first = told["first"] + slot * told["words"]
    return text_of(view.shm.get("transport", first + place) for place in range(told["words"]))


class PeerRates:
    """Links between two looks: made at the first one."""

    def __init__(self, view: MemberView) -> None:
        self._view = view
        self._before, self._began = samples(view), time.monotonic()

    def rows(self) -> list[dict[str, Any]]:
        """Return a row per link as it is now; rates are since the last look."""
        now, at = samples(self._view), time.monotonic()
        found = rows(now, self._before, at - self._began)
        self._before, self._began = now, at
        return found


def rows(
    now: dict[str, PeerSample], before: dict[str, PeerSample], seconds: float
) -> list[dict[str, Any]]:
    """Return a row per link, by name, with its rates since it was sampled `seconds` before."""
    named = sorted(now.values(), key=lambda sample: (sample.name, sample.id))
    return [row(sample, before.get(sample.id, sample), seconds) for sample in named]


def row(now: PeerSample, then: PeerSample, seconds: float) -> dict[str, Any]:
    """Return a link and how many bytes a second went over it. A new transport counts anew."""
    return {
        "id": now.id,
        "name": now.name,
        "state": now.state,
        "round_trip_ns": now.round_trip_ns,
        "sent_bytes_per_second": round(max(0, now.sent_bytes - then.sent_bytes) / seconds, 1),
        "received_bytes_per_second": round(
            max(0, now.received_bytes - then.received_bytes) / seconds, 1
        ),
        "direct": now.direct,
        "dropped": now.dropped,
        "failures": now.failures,
        "disconnected": now.disconnected,
    }
