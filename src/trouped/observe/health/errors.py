"""The rule about errors that clients keep getting, and what can cause each error."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from trouped.kv.errors import (
    NO_SPACE,
    NOT_SUPPORTED_FOR_LEARNER,
    REQUEST_TOO_MANY_REQUESTS,
    Code,
    by_text,
)
from trouped.observe.health.findings import Finding, Kind, Severity
from trouped.observe.health.members import Member
from trouped.observe.health.schema import ClientError, FailedCalls, Requests
from trouped.observe.units import counted, seconds

SERVER_CODES: Final = frozenset(
    ("Unknown", "DeadlineExceeded", "ResourceExhausted", "Internal", "Unavailable", "DataLoss")
)
TIMEOUTS: Final = ("DeadlineExceeded", "Canceled")
ORDINARY: Final = {"Lock": TIMEOUTS, "Campaign": TIMEOUTS, "Leader": ("Unknown",)}
"""Not failures: a client has stopped waiting for its turn, or an election has no leader."""
SERVER_FAILURES: Final = 3, 0.05
CLIENT_FAILURES: Final = 10, 0.5
"""The least number of failures, and their least share of a method's calls.

The other codes, such as NotFound, are answers that correct clients get too.
"""
RECURRING_SECONDS: Final = 3
"""An error that one client gets in this many different seconds is reported at any share."""
ERRORS_SHOWN: Final = 2
_SPACE: Final = frozenset((Kind.QUOTA_EXCEEDED, Kind.DISK_FULL))
_DAMAGE: Final = frozenset((Kind.CORRUPT, Kind.DATA_DIFFERS, Kind.DISK_ERRORS, Kind.SPLIT_BRAIN))
_DELAYS: Final = frozenset(Kind) - {Kind.QUOTA_EXCEEDED}
_INJECTED_ERRORS: Final = ("fail-calls", "lose-response")


def check(member: Member) -> Iterator[Finding]:
    """Yield a finding for each method and code that is frequent, or that recurs for a client."""
    if not (requests := member.vitals.get("requests")):
        return
    calls = {(one["method"], one["code"]): one for one in requests["failed"]}
    groups: dict[tuple[str, str], list[ClientError]] = {key: [] for key in calls}
    for error in requests.get("errors", ()):
        groups.setdefault((error["method"], error["code"]), []).append(error)
    for (method, code), errors in groups.items():
        failed, text = calls.get((method, code)), errors[0]["text"] if errors else ""
        meaning = _meaning(code, text)
        severity = _severity(requests, failed, meaning) if failed else None
        if not severity and any(map(_recurs, errors)):
            severity = Severity.WARNING if meaning in SERVER_CODES else Severity.INFO
        if not severity or meaning in ORDINARY.get(method, ()):
            continue
        which = "Requests" if severity is Severity.CRITICAL else f"{method} requests"
        yield Finding(
            Kind.REQUESTS_FAILING,
            severity,
            member.name,
            brief=f"{method} fails",
            effect=f"{which} through {member.name} fail",
            cause=f"{_subject(member, method, failed)} ended with {code} in the last "
            f"{seconds(requests['seconds'])}{_quoted(errors)}",
            remedy=_remedy(errors, meaning),
            possible_causes=_possible_causes(member, meaning, text),
        )


def _recurs(error: ClientError) -> bool:
    # A learner refuses the probes of `doctor` too, and etcd's client just tries the next member.
    return error["seconds"] >= RECURRING_SECONDS and error["text"] != NOT_SUPPORTED_FOR_LEARNER.text


def _meaning(code: str, text: str) -> str:
    """Return the code that describes an error. Locks and elections send all as Unknown."""
    if text == REQUEST_TOO_MANY_REQUESTS.text:
        return "Unavailable"
    return next((one.go_name for one in Code if by_text(one, text).number), code)


def _severity(requests: Requests, failed: FailedCalls, code: str) -> Severity | None:
    """Judge failed calls by their share of all calls. Return None if it is small."""
    count, expired = failed["count"], requests.get("expired", {}).get(failed["method"], 0)
    # Most timeouts arrive as Canceled, but so do the last calls of a client that exits.
    timeouts = min(count, expired) if code in TIMEOUTS else 0
    is_most = 2 * count >= failed["of"]
    is_ours = code in SERVER_CODES or timeouts or (code in TIMEOUTS and is_most)
    least, share = SERVER_FAILURES if is_ours else CLIENT_FAILURES
    if count < max(least, share * failed["of"]) and timeouts < least:
        return None
    if not is_ours:
        return Severity.INFO
    is_outage = is_most and code != "ResourceExhausted"  # which a client can provoke
    return Severity.CRITICAL if is_outage else Severity.WARNING


def _subject(member: Member, method: str, failed: FailedCalls | None) -> str:
    if failed:
        return f"{failed['count']} of {failed['of']} {method} calls to {member.name}"
    return f"watches at {member.name}" if method == "Watch" else f"{method} calls to {member.name}"


def _quoted(errors: list[ClientError]) -> str:
    parts = []
    for one in errors[:ERRORS_SHOWN]:
        text = f'"{one["text"]}"' if one["text"] else "it"
        parts.append(f"; {one['client']} got {text} {counted(one['count'], 'time')}")
    return "".join(parts) + (", among others" if len(errors) > ERRORS_SHOWN else "")


def _remedy(errors: list[ClientError], code: str) -> str:
    if code in (*TIMEOUTS, "Unavailable"):
        return "`troupectl explain` there shows where requests wait."
    if not errors:
        return "Look up the error in the client's log. `troupectl hot` lists the clients."
    if code in SERVER_CODES:
        return "See the logs of that client and of the member."
    return "Unless that client expects the error, correct its requests or credentials."


def _possible_causes(member: Member, code: str, text: str) -> frozenset[Kind]:
    """Return the faults that can produce an error. Members up to release 0.6 report no text."""
    causes: frozenset[Kind] = frozenset()
    if code in (*TIMEOUTS, "Unavailable") or (code == "Unknown" and not text):
        causes = _DELAYS
    elif code == "DataLoss":
        causes = _DAMAGE
    elif code == "ResourceExhausted" and text in ("", NO_SPACE.text):
        causes = _SPACE
    if any(fault["verb"] in _INJECTED_ERRORS for fault in member.vitals.get("faults", ())):
        causes |= {Kind.FAULT_INJECTED}
    return causes
