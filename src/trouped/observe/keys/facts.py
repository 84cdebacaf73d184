"""Gathers the facts about a key or a lease from all members, and concludes only what they prove.

The stored facts come from the member that has applied most, because the local one may lag. A fact
that is missing is None, and a list named `…gaps` beside it has the possible reasons.
"""

from __future__ import annotations

import re
import time
from typing import Any, Final

from trouped.base.key_names import key_text
from trouped.observe.cluster.members import MemberAnswer, Members
from trouped.observe.keys import sentences
from trouped.observe.keys.memory import Memory, Row, problem_of
from trouped.observe.member_view import ObserveError

KEY_BYTES_MAX: Final = 4096
"""A longer key does not fit into a query to another member."""
ANSWER_SECONDS: Final = 1.5
SLACK_SECONDS: Final = 0.5
"""By how much two members' times of one event may differ."""
_UNSEEN_WRITES: Final = "its request is not remembered; those of Lock and Election never are"


def parse_lease(text: str) -> int:
    """Parse a lease ID in hexadecimal, or in decimal if it is too long for that. 0 if invalid."""
    if re.fullmatch(r"-?[0-9a-fA-F]{1,16}", text):
        lease = int(text, 16)
    else:
        lease = int(text) if re.fullmatch(r"[0-9]{17,19}", text) else 0
    return lease if -(1 << 63) <= lease < 1 << 63 else 0


def check(key: bytes, lease: int) -> None:
    """Raise ValueError unless there is something to explain."""
    if not (key or lease):
        raise ValueError("name a key that is not empty, or a lease ID in hexadecimal")
    if len(key) > KEY_BYTES_MAX:
        raise ValueError(f"the key has {len(key)} bytes; at most {KEY_BYTES_MAX} can be explained")


def explain(members: Members, key: bytes, lease: int) -> dict[str, Any]:
    """Explain a key, or else a lease if the key has left no trace. Raises ObserveError."""
    answers = members.ask("key-stored", {"key": key.hex(), "lease": lease}, None, ANSWER_SECONDS)
    found = [answer for answer in answers if not answer.problem]
    if not found:
        raise ObserveError("; ".join(map(problem_of, answers)))
    newest = max(found, key=lambda answer: answer.found["applied_index"])
    stored = newest.found
    row, lock = stored["key"], stored["lock"]
    named = [one for one in (row, *(lock["contenders"] if lock else ())) if one]
    arguments = {
        "key": row["hex"] if row else key.hex(),
        "revisions": [one["revision"] for one in named],
        "leases": [one for one in (lease, *(each["lease"] for each in named)) if one],
    }
    now = time.time()
    heard = members.ask("key-remembered", arguments, [one.id for one in found], ANSWER_SECONDS)
    memory = Memory([*heard, *(answer for answer in answers if answer.problem)], now)

    facts = {name: stored[name] for name in ("revision", "compact_revision")}
    facts |= {"at": now, "missing": memory.missing, "key": None, "lock": None, "lease": None}
    of_id = _lease(memory, stored, lease) if lease else None
    is_lease = bool(of_id and (of_id["exists"] or of_id["end"] or of_id["last_renewal"]))
    if row or lock or (key and not is_lease):
        facts["key"] = _key(memory, key, row)
        facts["lock"] = lock and _lock(memory, lock)
    if row and row["lease"]:
        if row["exists"] or facts["key"]["removed_by"] != "delete":
            ended_at = 0 if row["exists"] else row["revision"]
            facts["lease"] = _lease(memory, stored, row["lease"], ended_at)
    elif not (row or lock) and (is_lease or not key):
        facts["lease"] = of_id
        if of_id and of_id["end"] and of_id["key_count"]:
            of_id["keys"] = _deleted_keys(members, newest, of_id["end"]["revision"])
    facts["also_lease"] = f"{lease:016x}" if is_lease and (row or lock) else None
    is_unknown = key and lease and not (is_lease or row or lock)
    facts["unknown_lease"] = f"{lease:016x}" if is_unknown else None
    return facts | {"lines": sentences.lines(facts)}


def _deleted_keys(members: Members, source: MemberAnswer, revision: int) -> list[str]:
    arguments = {"key": "", "lease": 0, "deleted_at": revision}
    (answer,) = members.ask("key-stored", arguments, [source.id], ANSWER_SECONDS)
    return list(answer.found["deleted"]) if answer.found else []


def _client(row: Row) -> Row:
    return {name: row[name] for name in ("address", "user", "member", "at")}


def _write_at(memory: Memory, revision: int, *verbs: str) -> Row | None:
    """Only one request writes at a revision, so this finds its client for certain."""
    rows = (row for row in memory.writes if row["revision"] == revision and row["verb"] in verbs)
    return next(map(_client, rows), None)


def _key(memory: Memory, key: bytes, row: Row | None) -> Row:
    own = [write for write in memory.writes if write["is_of_key"]]
    facts: Row = {
        "name": key_text(key),
        "exists": False,
        "revision": None,
        "last_write": None,
        "removed_by": None,
        "writers": _writers(own),
        "is_sampled": bool(own) and memory.is_sampled(min(one["first_at"] for one in own)),
        "write_gaps": memory.gaps("writes", own[-1]["at"] if own else 0.0),
        "watcher_count": memory.watcher_count,
        "watchers": memory.watchers,
    }
    if row is None:
        return facts
    facts |= {name: row[name] for name in ("name", "exists", "revision")}
    facts["last_write"] = _write_at(memory, row["revision"], "put", "delete")
    if row["exists"]:
        facts |= {name: row[name] for name in ("create_revision", "version")}
        # A busy key has been written again since the database was read.
        later = max(own, key=lambda write: write["revision"], default=None)
        if facts["last_write"] is None and later and later["revision"] > row["revision"]:
            facts["last_write"] = _client(later)
    elif end := _end(memory, row["lease"], row["revision"]):
        facts["removed_by"] = "expiry" if end["has_expired"] else "revocation"
    else:
        is_not_by_lease = row["lease"] and memory.has_all_ends(row["revision"])
        if row["lease"] == 0 or is_not_by_lease or facts["last_write"]:
            facts["removed_by"] = "delete"
    if facts["last_write"] is None and not facts["write_gaps"]:
        facts["write_gaps"] = [_UNSEEN_WRITES]
    return facts


def _writers(writes: list[Row]) -> list[Row]:
    """Add up the connections of each user, host and member, and return the busiest first."""
    writers: dict[tuple[str, str, str], Row] = {}
    for write in writes:
        client = write["user"], write["address"].rpartition(":")[0], write["member"]
        writer = writers.setdefault(client, {"count": 0, "addresses": [], "first_at": write["at"]})
        writer |= _client(write) | {"count": writer["count"] + write["count"]}
        writer["first_at"] = min(write["first_at"], writer["first_at"])
        if write["address"] not in writer["addresses"]:
            writer["addresses"].append(write["address"])
    return sorted(writers.values(), key=lambda writer: -writer["count"])


def _lock(memory: Memory, lock: Row) -> Row:
    contenders = []
    for one in lock["contenders"]:
        renewal = _renewal(memory, one["lease"])
        write = _write_at(memory, one["revision"], "put")
        contenders.append(
            {
                "key": one["key"],
                "lease": f"{one['lease']:016x}" if one["lease"] else None,
                "write": write,
                "last_renewal": renewal,
                "gaps": [] if write or renewal else memory.gaps("renewals"),
            }
        )
    return lock | {"contenders": contenders}


def _end(memory: Memory, lease: int | None, revision: int) -> Row | None:
    """Return the end that deleted keys at `revision`, as the first member to apply it saw it."""
    ends = (end for end in memory.ends if end["id"] == lease and end["revision"] == revision)
    return next((end for end in ends if end["keys"]), None)


def _lifetime(memory: Memory, lease: int, end: Row | None) -> tuple[float, float]:
    """Return times before and after one grant of a lease, because its ID can be granted again."""
    first_seen: dict[int, float] = {}
    for one in memory.ends:
        if one["id"] == lease and (end is None or one["granted_index"] < end["granted_index"]):
            first_seen.setdefault(one["granted_index"], one["at"])
    return max(first_seen.values(), default=0.0), end["at"] + SLACK_SECONDS if end else float("inf")


def _renewal(memory: Memory, lease: int, end: Row | None = None) -> Row | None:
    after, before = _lifetime(memory, lease, end)
    for row in reversed(memory.renewals):
        if row["lease"] == lease and row["is_renewed"] and after < row["at"] < before:
            return _client(row) | {"closed_at": row["closed_at"], "ending": row["ending"]}
    return None


def _lease(memory: Memory, stored: Row, lease: int, ended_at: int = 0) -> Row:
    """Describe the lease that has deleted keys at the revision `ended_at`, or else the latest."""
    live = next((one for one in stored["leases"] if one["id"] == lease), None)
    end = _end(memory, lease, ended_at) if ended_at else None
    if live is None and not ended_at:
        ends = [one for one in memory.ends if one["id"] == lease]
        end = max(ends, key=lambda one: one["granted_index"], default=None)
    facts: Row = {"id": f"{lease:016x}", "exists": False, "ttl": None, "keys": [], "key_count": 0}
    if end is not None:
        facts |= {"ttl": end["ttl"], "key_count": end["keys"]}
    elif live is not None:
        facts |= {name: live[name] for name in ("ttl", "keys", "key_count")} | {"exists": True}
    after, before = _lifetime(memory, lease, end)
    own = [row for row in memory.writes if row["lease"] == lease and after < row["at"] < before]
    grant = next((_client(row) for row in reversed(own) if row["verb"] == "grant"), None)
    renewal = _renewal(memory, lease, end)
    since = (renewal or grant or {"at": 0.0})["at"]
    unanswered = (
        _client(row)
        for row in memory.renewals
        if row["lease"] == lease and not row["is_renewed"] and row["at"] > max(since, after)
    )
    facts |= {
        "grant": grant,
        "last_renewal": renewal,
        "renewal_gaps": memory.gaps("renewals", since),
        "unanswered_keep_alive": next(unanswered, None),
        "end": None,
    }
    if end is not None:
        facts["end"] = {
            "cause": "expiry" if end["has_expired"] else "revocation",
            "at": end["at"],
            "revision": end["revision"],
        }
        if end["has_expired"]:
            since = since or end["at"] - end["ttl"]
            facts["end"]["leaderless_seconds"] = _leaderless(memory, since, end["at"])
            facts["end"]["gaps"] = memory.gaps("renewals", since)
        else:
            revokes = (_client(row) for row in reversed(own) if row["verb"] == "revoke")
            facts["end"]["client"] = next(revokes, None)
            facts["end"]["gaps"] = memory.gaps("writes", end["at"])
    return facts


def _leaderless(memory: Memory, began: float, ended: float) -> dict[str, float]:
    """Return each member's longest time without a leader between two times."""
    longest: dict[str, float] = {}
    for period in memory.leaderless:
        overlap = round(min(ended, period["at"]) - max(began, period["first_at"]), 3)
        if overlap >= longest.get(period["member"], 0):
            longest[period["member"]] = overlap
    return longest
