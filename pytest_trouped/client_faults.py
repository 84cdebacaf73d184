"""Lets a test inject faults that are aimed at its own etcd client.

`member.faults` has these methods for one member, and `cluster.faults` for all running members. Each
returns once the fault is in effect. An invalid fault raises observe.member_view.ObserveError.

`method` is the name of an RPC, such as "Put", or several names. `prefix` selects the requests that
name a key with that prefix, or a lease that has such a key. `count` limits the number of calls that
a fault affects, over all gateways and members, and `ratio` their fraction. A fault that lasts for
`seconds` returns its ID, which `clear` and `hits` take.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from trouped.faults.clients.spec import SECONDS
from trouped.faults.injector import inject_for_clients
from trouped.observe.member_view import MemberView, ObserveError

Methods = str | Sequence[str]
Prefix = str | bytes


class ClientFaults:
    """Injects client faults into the members that `views()` returns."""

    def __init__(self, views: Callable[[], Sequence[MemberView]]) -> None:
        self._views = views

    def lose_response(
        self,
        method: Methods = "",
        *,
        prefix: Prefix = "",
        count: int | None = None,
        ratio: float = 1.0,
        error: str = "timeout",
        ms: float | None = None,
        seconds: float = SECONDS,
    ) -> str:
        """Apply writes, but answer them with `error`, after `ms` milliseconds if given."""
        options = {"count": count, "ratio": ratio, "error": error, "ms": ms}
        return self._rule("lose-response", seconds, method=method, prefix=prefix, **options)

    def fail_calls(
        self,
        method: Methods = "",
        *,
        prefix: Prefix = "",
        count: int | None = None,
        ratio: float = 1.0,
        error: str = "timeout",
        ms: float | None = None,
        seconds: float = SECONDS,
    ) -> str:
        """Fail calls with `error` without executing them, after `ms` milliseconds if given."""
        options = {"count": count, "ratio": ratio, "error": error, "ms": ms}
        return self._rule("fail-calls", seconds, method=method, prefix=prefix, **options)

    def delay_calls(
        self,
        method: Methods = "",
        *,
        ms: float = 100.0,
        prefix: Prefix = "",
        count: int | None = None,
        ratio: float = 1.0,
        seconds: float = SECONDS,
    ) -> str:
        """Hold calls for `ms` milliseconds before executing them, or until the fault ends."""
        options = {"count": count, "ratio": ratio, "ms": ms}
        return self._rule("delay-calls", seconds, method=method, prefix=prefix, **options)

    def stall_watch(self, prefix: Prefix = "", seconds: float = SECONDS) -> str:
        """Withhold the events of watchers, so that they fall behind."""
        return self._rule("stall-watch", seconds, prefix=prefix)

    def no_leader(self, seconds: float = SECONDS) -> str:
        """Report that there is no leader, and fail the calls that need one."""
        return self._rule("no-leader", seconds)

    def fill_quota(self, seconds: float = SECONDS) -> str:
        """Raise the NOSPACE alarm, so that the whole cluster refuses to store more."""
        return self._rule("fill-quota", seconds)

    def cancel_watch(self, prefix: Prefix = "") -> int:
        """Cancel watchers, and return their number."""
        return int(self._order("cancel-watch", prefix=prefix)["watchers"])

    def compact(self, prefix: Prefix = "") -> int:
        """Compact the history, cancel watchers as compacted, and return the compact revision."""
        return int(self._order("compact", prefix=prefix)["revision"])

    def expire_lease(self, lease: int = 0, *, prefix: Prefix = "") -> list[int]:
        """Expire a lease, or the leases of all keys with a prefix. Return the expired IDs."""
        found = self._order("expire-lease", f"{lease:x}" if lease else "", prefix=prefix)
        return [int(each, 16) for each in found["leases"]]

    def change_leader(self, to: str = "") -> str:
        """Transfer leadership to the member named `to`, or to any other. Return its name."""
        return str(self._order("change-leader", to)["to"])

    def active(self, *, all_kinds: bool = False) -> list[dict[str, Any]]:
        """Return the client faults in effect, or all faults, as `troupectl fault list --json`."""
        listed = self._order("list")
        return [*listed["faults"], *(listed["other_faults"] if all_kinds else ())]

    def ended(self) -> list[dict[str, Any]]:
        """Return the latest faults that have ended, with `hits`, `lasted` and an early `reason`."""
        return list(self._order("list")["ended"])

    def hits(self, fault: str) -> int:
        """Return how often an active or recently ended fault has had an effect."""
        listed = self._order("list")
        found = [each for part in listed.values() for each in part if each["id"] == fault]
        if not found:
            raise ObserveError(f"no active or recent fault has the ID {fault!r}")
        return sum(each["hits"] for each in found)

    def clear(self, fault: str = "") -> None:
        """End one client fault, or all of them."""
        self._order("clear", fault)

    def _rule(self, verb: str, seconds: float, **options: Any) -> str:
        return str(self._order(verb, "", **(options | {"for": seconds}))["id"])

    def _order(self, verb: str, target: str = "", **options: Any) -> dict[str, Any]:
        return inject_for_clients(self._views(), verb, target, options)
