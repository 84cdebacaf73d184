"""The rule about errors that clients keep getting, and what can cause each error."""

from collections.abc import Iterator
from typing import Final

from trouped.kv.errors import (
    LEASE_NOT_FOUND,
    NO_SPACE,
    NOT_SUPPORTED_FOR_LEARNER,
    REQUEST_TOO_MANY_REQUESTS,
    Code,
    by_text,
)
from trouped.net import refusals
from trouped.observe.health.clients import rejects_connections
from trouped.observe.health.findings import Finding, Kind, Severity
from trouped.observe.health.members import Member
from trouped.observe.health.schema import RECURRING_SECONDS, ClientError, FailedCalls, Requests
from trouped.observe.units import counted, seconds

SERVER_CODES: Final = frozenset(
    ("Unknown", "DeadlineExceeded", "ResourceExhausted", "Internal", "Unavailable", "DataLoss")
)
TIMEOUTS: Final = ("DeadlineExceeded", "Canceled")
ORDINARY: Final = {
    "Lock": TIMEOUTS,
    "Campaign": TIMEOUTS,
    "Leader": ("Unknown",),
    "AuthStatus": ("Canceled",),
    "Alarm": ("Canceled",),
}
"""Not failures: a client has stopped waiting for its turn, an election has no leader, or `doctor`
has abandoned a repeated probe of a slow member. A probe that fails has a finding of its own."""
SERVER_FAILURES: Final = 3, 0.05
CLIENT_FAILURES: Final = 10, 0.5
"""The least number of failures, and their least share of a method's calls.

The other codes, such as NotFound, are answers that correct clients get too.
"""
ERRORS_SHOWN: Final = 2
_SPACE: Final = frozenset((Kind.QUOTA_EXCEEDED, Kind.DISK_FULL))
_DAMAGE: Final = frozenset((Kind.CORRUPT, Kind.DATA_DIFFERS, Kind.DISK_ERRORS, Kind.SPLIT_BRAIN))
_DELAYS: Final = frozenset(Kind) - {Kind.QUOTA_EXCEEDED}
_INJECTED_ERRORS: Final = ("fail-calls", "lose-response")
_HTTP_MEANINGS: Final = {"HTTP 500": "Internal", "HTTP 503": "Unavailable"}
_SUBJECTS: Final = {"Watch": "watches at", refusals.CONNECTION: "connections to"}
_OUTCOMES: Final = {
    refusals.CLOSED: "were closed",
    refusals.REJECTED: "were rejected",
    refusals.WAITING: "had to wait",
}
_HTTP_PORT: Final = "With --listen-client-http-urls, send the client to one of those."
_REMEDIES: Final = {
    refusals.NO_JSON_API: f"Start the member with --enable-grpc-gateway. {_HTTP_PORT}",
    refusals.NO_V2_API: f"Start the member with --enable-v2, or use v3. {_HTTP_PORT}",
    refusals.FOREIGN_ORIGIN: "If you trust the web page, add its origin to --cors.",
    refusals.UNKNOWN_HOST: "Add the name that the client uses to --host-whitelist.",
    refusals.UNKNOWN_METHOD: "Check the client's port, and which release of etcd it needs.",
    refusals.UNEXPECTED_TLS: "Give the client an http:// endpoint, or the member an https:// URL.",
    refusals.HANDSHAKE_FAILED: "The member's log has the TLS error.",
    refusals.TOO_MANY_CONNECTIONS: "Raise `ulimit -n`, or let the clients share connections.",
    refusals.TOO_MANY_PINGS: "Let the client send keepalive pings only during calls, and less "
    "often than --grpc-keepalive-min-time, or lower that flag.",
    refusals.STALLED: "Let the client read its responses, or send and ask for less at once.",
    refusals.STREAMS_IN_USE: "Raise --max-concurrent-streams, or let the client close streams.",
    refusals.FUTURE_REVISION: "Restart the client, so that it reads the keys again. A restore "
    "makes all clients do so, unless its --bump-revision is too small.",
    ("LeaseKeepAlive", "NotFound", LEASE_NOT_FOUND.text): "The client must grant a new lease, and "
    "renew it well within its TTL.",
}


def check(member: Member) -> Iterator[Finding]:
    """Yield a finding for each method and code that is frequent, or that recurs for a client."""
    if not (requests := member.vitals.get("requests")):
        return
    calls = {(one["method"], one["code"]): one for one in requests["failed"]}
    groups: dict[tuple[str, str], list[ClientError]] = {key: [] for key in calls}
    for error in requests.get("errors", ()):
        if error["code"] != refusals.REJECTED or not rejects_connections(member):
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
        which = "Some clients' requests" if method == refusals.CONNECTION else which
        effect = f"{which} through {member.name} {'wait' if code == refusals.WAITING else 'fail'}"
        ages = [one["age_seconds"] for one in errors if "age_seconds" in one]
        covered = [one.get("age_seconds", 0) for one in errors if one.get("is_rare") and not failed]
        yield Finding(
            Kind.REQUESTS_FAILING,
            severity,
            member.name,
            brief=f"{method} {'waits' if code == refusals.WAITING else 'fails'}",
            effect=effect,
            cause=f"{_subject(member, method, failed)} {_OUTCOMES.get(code, f'ended with {code}')} "
            f"in the last {seconds(max([requests['seconds'], *covered]))}{_quoted(errors)}",
            remedy=_remedy(errors, meaning),
            possible_causes=_possible_causes(member, meaning, text),
            concerns_leases=method.startswith("Lease"),
            age_seconds=min(ages, default=None),
        )


def _recurs(error: ClientError) -> bool:
    # A learner refuses the probes of `doctor` too, and etcd's client just tries the next member.
    return error["seconds"] >= RECURRING_SECONDS and error["text"] != NOT_SUPPORTED_FOR_LEARNER.text


def _meaning(code: str, text: str) -> str:
    """Return the code that describes an error. Locks and elections send all as Unknown."""
    if text == REQUEST_TOO_MANY_REQUESTS.text:
        return "Unavailable"
    known = (one.go_name for one in Code if by_text(one, text).number)
    return next(known, _HTTP_MEANINGS.get(code, code))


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
    return f"{_SUBJECTS.get(method, f'{method} calls to')} {member.name}"


def _quoted(errors: list[ClientError]) -> str:
    parts = []
    for one in errors[:ERRORS_SHOWN]:
        text = f'"{one["text"]}"' if one["text"] else "it"
        if one["code"] == refusals.WAITING:
            parts.append(f"; for {one['client']}, {one['text']}")
        else:
            parts.append(f"; {one['client']} got {text} {counted(one['count'], 'time')}")
    return "".join(parts) + (", among others" if len(errors) > ERRORS_SHOWN else "")


def _remedy(errors: list[ClientError], code: str) -> str:
    known = (_REMEDIES.get((one["method"], one["code"], one["text"])) for one in errors)
    if remedies := dict.fromkeys(filter(None, known)):
        return " ".join(remedies)
    if code in (*TIMEOUTS, "Unavailable"):
        return "`troupectl explain` there shows where requests wait."
    if not errors:
        return "Look up the error in the client's log. `troupectl hot` lists the clients."
    if code in SERVER_CODES:
        return "See the logs of that client and of the member."
    return "Unless that client expects the error, correct its requests or credentials."


def _possible_causes(member: Member, code: str, text: str) -> frozenset[Kind]:
    """Return the faults that can produce an error."""
    causes: frozenset[Kind] = frozenset()
    if code in (*TIMEOUTS, "Unavailable") or (code == "Unknown" and not text):
        causes = _DELAYS
    elif text == refusals.FUTURE_REVISION.text:  # the client may know more than this member
        is_behind = member.vitals.get("behind_seconds") or member.vitals.get("leaderless_seconds")
        causes = _DELAYS if is_behind else causes
    elif code == "DataLoss":
        causes = _DAMAGE
    elif code == "ResourceExhausted" and text in ("", NO_SPACE.text):
        causes = _SPACE
    if any(fault["verb"] in _INJECTED_ERRORS for fault in member.vitals.get("faults", ())):
        causes |= {Kind.FAULT_INJECTED}
    return causes
