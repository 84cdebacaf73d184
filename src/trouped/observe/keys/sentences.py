"""Puts the result of facts.py into labelled lines, which `troupectl` and the page both show."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from trouped.observe.units import counted, seconds

CLIENTS_SHOWN: Final = 3
_Facts = dict[str, Any]
_Lines = Iterator[tuple[str, str]]
_ENDS_FORGOTTEN: Final = "members remember only the latest leases that ended since their start"
_REMOVALS: Final = {
    "delete": "a delete request",
    "expiry": "the expiry of its lease",
    "revocation": "the revocation of its lease",
}


def lines(facts: _Facts) -> list[dict[str, str]]:
    """Return the lines. All names in `facts` are printable already."""
    return [{"label": label, "text": text} for label, text in _Writer(facts).lines()]


def _who(client: _Facts) -> str:
    name = f"user {client['user']}" if client["user"] else "the client"
    return f"{name} at {client['address'] or 'a Unix socket'} through {client['member']}"


def _not_known(gaps: list[str]) -> str:
    return f"not known: {'; '.join(gaps) or 'no member remembers it'}"


def _span(length: float) -> str:
    return f"{max(0.0, length):.1f} s" if length < 100 else seconds(length)


class _Writer:
    def __init__(self, facts: _Facts) -> None:
        self._facts = facts

    def _ago(self, at: float) -> str:
        return f"{_span(self._facts['at'] - at)} ago"

    def _by(self, client: _Facts) -> str:
        return f"{self._ago(client['at'])}, by {_who(client)}"

    def lines(self) -> _Lines:
        facts = self._facts
        key, lock, lease = facts["key"], facts["lock"], facts["lease"]
        if lock:
            yield from self._lock(lock)
        if key and (key["revision"] or not lock):
            yield from self._key(key)
        if lease:
            yield from self._lease(lease)
        elif key and key["exists"]:
            yield "Lease", "none"
        elif facts["unknown_lease"]:
            unknown = f"not known whether one had: {_ENDS_FORGOTTEN}"
            yield "Lease", f"none has the hexadecimal ID {facts['unknown_lease']}; {unknown}"
        if key and (key["revision"] or key["watchers"] or not lock):
            yield from self._watchers(key)
        if facts["also_lease"]:
            yield "Note", f"a lease has this ID too; ask for it as {facts['also_lease']}"
        for gap in facts["missing"]:
            yield "Incomplete", gap

    def _lock(self, lock: _Facts) -> _Lines:
        name, count = lock["name"], lock["count"]
        if count is None:
            yield "Lock", f"{name}: its holder is not known, because too many keys are below it"
        elif not count:
            yield "Lock", f"{name} is free; the rest is about the last key that was below it"
        else:
            yield "Lock", f"{name} (a lock or an election) is held, with {count - 1} waiting"
        for place, one in enumerate(lock["contenders"]):
            write, renewal = one["write"], one["last_renewal"]
            label = f"Waiter {place}" if place else "Holder"
            if client := renewal or write:
                text = _who(client)
            else:
                text = f"client {_not_known(one['gaps'])}"
            text += f", with key {one['key']}"
            text += f", written {self._ago(write['at'])}" if write else ""
            text += "" if one["lease"] else ", which has no lease and never expires"
            if renewal:
                text += f"; lease renewed {self._ago(renewal['at'])}"
                if renewal["closed_at"] is not None:
                    text += f"; {self._closing(renewal)} {self._ago(renewal['closed_at'])}"
            yield label, text
        if count and count > len(lock["contenders"]):
            yield "Waiters", f"and {count - len(lock['contenders'])} more"

    def _key(self, key: _Facts) -> _Lines:
        name, write = key["name"], key["last_write"]
        last = self._by(write) if write else _not_known(key["write_gaps"])
        if key["exists"]:
            history = f"{counted(key['version'], 'write')} since revision {key['create_revision']}"
            yield "Key", f"{name} exists at revision {key['revision']}, after {history}"
            yield "Last write", last
        elif key["revision"]:
            yield "Key", f"{name} was removed at revision {key['revision']}"
            why = _ENDS_FORGOTTEN if self._facts["lease"] else "its history is compacted"
            unknown = f"not known whether a delete or the end of its lease: {why}"
            yield "Removed by", _REMOVALS.get(key["removed_by"], unknown)
            if key["removed_by"] == "delete":
                yield "Deleted", last
        elif compacted := self._facts["compact_revision"]:
            why = f"the history before revision {compacted} is compacted"
            yield "Key", f"{name} does not exist; not known whether it once did: {why}"
        else:
            yield "Key", f"{name} does not exist, and never has"
        for writer in key["writers"][:CLIENTS_SHOWN]:
            yield "Writer", self._writer(writer, is_sampled=key["is_sampled"])
        if len(key["writers"]) > CLIENTS_SHOWN:
            yield "Writers", f"and {len(key['writers']) - CLIENTS_SHOWN} more"

    def _writer(self, writer: _Facts, *, is_sampled: bool) -> str:
        count, span = writer["count"], writer["at"] - writer["first_at"]
        text = f"{_who(writer)}: {'about ' if is_sampled else ''}{counted(count, 'write')}"
        if count > 1 and span >= 0.1:
            rate = (count - 1) / span
            pace = f"{rate:.1f} a second" if rate >= 1 else f"one every {_span(1 / rate)}"
            text += f" in {_span(span)} ({pace})"
        if len(writer["addresses"]) > 1:
            text += f" on {len(writer['addresses'])} connections of that host"
        text += f", last {self._ago(writer['at'])}"
        return text + ("; estimated from a sample" if is_sampled else "")

    def _watchers(self, key: _Facts) -> _Lines:
        shown = sorted(key["watchers"], key=lambda one: -one["count"])[:CLIENTS_SHOWN]
        if not shown:
            yield "Watchers", "none at the members that answered" if self._is_partial else "none"
        for one in shown:
            yield "Watcher", _who(one) + (f" ({one['count']} watchers)" if one["count"] > 1 else "")
        if more := key["watcher_count"] - sum(one["count"] for one in shown):
            yield "Watchers", f"and {more} more"

    @property
    def _is_partial(self) -> bool:
        return bool(self._facts["missing"])

    def _lease(self, lease: _Facts) -> _Lines:
        end, renewal, gaps = lease["end"], lease["last_renewal"], lease["renewal_gaps"]
        yield "Lease", self._state(lease)
        if lease["grant"]:
            yield "Granted", self._by(lease["grant"])
        if end and end["cause"] == "revocation":
            yield "Revoked", self._by(end["client"]) if end["client"] else _not_known(end["gaps"])
        if renewal:
            later = f"; a later one is {_not_known(gaps)}" if gaps else ""
            yield "Last renewal", self._by(renewal) + later
            yield "Client", self._client(renewal, end)
        else:
            yield "Last renewal", _not_known(gaps) if gaps else "none since it was granted"
        if late := lease["unanswered_keep_alive"]:
            if end and late["at"] > end["at"]:
                when = f"{_span(late['at'] - end['at'])} after the lease had ended"
                yield "Keep-alive", f"one came {when}, from {_who(late)}"
            elif end or self._facts["at"] - late["at"] > 1:
                sent = f"{self._ago(late['at'])} from {_who(late)}"
                yield "Keep-alive", f"one came {sent}, but no leader has confirmed it"
        if end and end["cause"] == "expiry":
            yield "Leader", self._leader(end)

    def _state(self, lease: _Facts) -> str:
        end = lease["end"]
        if not (end or lease["exists"]):
            return f"{lease['id']} does not exist; its end is not known: {_ENDS_FORGOTTEN}"
        keys = counted(lease["key_count"], "key")
        if lease["keys"] and not self._facts["key"]:
            more = ", …" if lease["key_count"] > len(lease["keys"]) else ""
            keys += f": {', '.join(lease['keys'])}{more}"
        text = f"{lease['id']}, with a TTL of {lease['ttl']} s,"
        if end is None:
            return f"{text} has {keys}"
        verb = "expired" if end["cause"] == "expiry" else "was revoked"
        return f"{text} {verb} {self._ago(end['at'])}, which deleted {keys}"

    def _client(self, renewal: _Facts, end: _Facts | None) -> str:
        closed_at = renewal["closed_at"]
        if end is None:
            if closed_at is None:
                return "its keep-alive stream is open"
            return f"{self._closing(renewal)} {self._ago(closed_at)}"
        if closed_at is None or closed_at > end["at"]:
            return f"it was still connected at the {end['cause']}"
        before = f"{_span(end['at'] - closed_at)} before the {end['cause']}"
        return f"{self._closing(renewal)} {before}"

    @staticmethod
    def _closing(renewal: _Facts) -> str:
        if renewal["ending"] == "CANCELED":
            return "it disconnected or cancelled its keep-alives"
        if renewal["ending"] == "OK":
            return "it closed its keep-alive stream"
        return f'its keep-alive stream failed with "{renewal["ending"]}"'

    @staticmethod
    def _leader(end: _Facts) -> str:
        if periods := end["leaderless_seconds"]:
            members = (f"{member} for {_span(length)}" for member, length in periods.items())
            return f"it was lost or changed before the expiry; without one: {', '.join(members)}"
        if end["gaps"]:
            return f"no loss of the leader is remembered, but some are {_not_known(end['gaps'])}"
        return "every member had a leader while the lease ran out"
