"""Rules about what lies between members: members that do not answer, links and clocks."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import combinations
from statistics import median_low
from typing import Final

from trouped.observe.health.findings import Finding, Kind, Severity
from trouped.observe.health.members import Cluster, Member, listed
from trouped.observe.health.schema import (
    Link,
)
from trouped.observe.units import seconds
from trouped.transport.peers.debug_relay import OLDER_RELEASE

SLOW_ELECTION_SHARE: Final = 0.1
"""etcd's rule: the election timeout should be at least ten round trips."""
HEARD_SECONDS: Final = 0.5
"""A peer that gets no answers pings ten times a second."""
CLOCK_SECONDS: Final = 1.0
_CHECK_NETWORK: Final = "Check the firewalls, routes and peer certificates between them."


def check_cluster(cluster: Cluster) -> Iterator[Finding]:
    """Yield the findings about missing members, links and clocks."""
    for member in cluster.members:
        if member.problem and not cluster.outvoted_at(member):  # divergence.py reports that
            yield from _missing(cluster, member)
    alive = [member for member in cluster.members if cluster.is_alive(member)]
    steady = [member for member in alive if not (member.is_starting or member.is_stopping)]
    pairs = list(combinations(steady, 2))
    for pair in pairs:
        yield from _broken_link(*_suspect_first(pair, [p for p in pairs if _is_broken(*p)]))
        yield from _slow_link(*_suspect_first(pair, [p for p in pairs if _delay(*p)]))
    yield from _clocks(cluster)


def _missing(cluster: Cluster, member: Member) -> Iterator[Finding]:
    name = member.name
    observers = [other for other in cluster.answering if member.id in other.links]
    if cluster.is_alive(member) or not observers:
        if member.problem != OLDER_RELEASE:  # configuration.py reports that
            effect = f"{name}'s condition is unknown"
            cause = f"{name} has sent no figures: {member.problem}"
            remedy = f"Run `troupectl doctor` with {name}'s endpoint."
            yield Finding(
                Kind.FIGURES_MISSING, Severity.INFO, name, member.problem, effect, cause, remedy
            )
        return
    kind, cause = Kind.MEMBER_UNREACHABLE, _silence(member, observers)
    effect = f"Clients of {name} must use another member"
    remedy = f"Start {name}, or check its host and network. If it is lost, replace it."
    # A member that has just died was also heard a moment ago, but so was its transport.
    is_heard = cluster.is_raft_heard(member) and not any(
        _hears(one, member, 1) for one in observers
    )
    if is_heard:
        effect = f"Snapshots and lease renewals through {name} wait"
        cause = f"{name}'s transport does not answer, although its raft node does"
        remedy = f"Run `troupectl doctor` with {name}'s endpoint."
    elif member.id in cluster.replicated.get("unstarted", ()):
        kind, cause = Kind.MEMBER_UNSTARTED, f"{name} was added, but has never started"
        effect = "The cluster has less redundancy than its size suggests"
        remedy = f"Start it, or run `etcdctl member remove {member.id}`."
    is_out = not is_heard
    if is_out and sum(map(cluster.is_alive, cluster.voters)) == cluster.quorum:
        effect += ", and one more failure stops the cluster"
    yield Finding(
        kind, Severity.WARNING, name, "unreachable", effect, cause, remedy, is_out, is_out
    )


def _silence(member: Member, observers: list[Member]) -> str:
    links = [observer.links[member.id] for observer in observers]
    text = f"{member.name} does not answer {listed([observer.name for observer in observers])}"
    seen = [ago for link in links if (ago := link.get("last_seen_seconds"))]
    text += f", and was last heard {seconds(min(seen))} ago" if seen else ""
    return text + next((f" ({link['error']})" for link in links if link.get("error")), "")


def _suspect_first(
    pair: tuple[Member, Member], affected: list[tuple[Member, Member]]
) -> tuple[Member, Member]:
    """Order the ends of a link so that the one with more affected links comes first."""
    one, other = sorted(pair, key=lambda member: -sum(member in ends for ends in affected))
    return one, other


def _views(one: Member, other: Member) -> list[Link]:
    """Return what each end of a link reports about it, as far as it reports."""
    return [view for view in (one.links.get(other.id), other.links.get(one.id)) if view]


def _is_broken(one: Member, other: Member) -> bool:
    # A member whose transport is down answers no pings, which is not the link's fault.
    has_transports = all(end.problem or end.links for end in (one, other))
    return has_transports and any(view["state"] != "active" for view in _views(one, other))


def _hears(listener: Member, speaker: Member, within_seconds: float = HEARD_SECONDS) -> bool:
    link = listener.links.get(speaker.id)
    heard = link.get("last_seen_seconds") if link else None
    return heard is not None and heard < within_seconds


def _broken_link(one: Member, other: Member) -> Iterator[Finding]:
    if not _is_broken(one, other):
        return
    effect = f"Requests through {one.name} or {other.name} fail while the other leads"
    for sender, receiver in ((one, other), (other, one)):
        if _hears(sender, receiver) and not _hears(receiver, sender):
            cause = f"{sender.name} hears {receiver.name}, but its own messages do not arrive"
            brief = f"cannot reach {receiver.name}"
            yield Finding(
                Kind.LINK_ONE_WAY,
                Severity.WARNING,
                sender.name,
                brief,
                effect,
                f"the link is one-way: {cause}",
                _CHECK_NETWORK,
            )
            return
    cause = f"{one.name} and {other.name} both run, but the link between them is down"
    cause += next((f" ({view['error']})" for view in _views(one, other) if view.get("error")), "")
    brief = f"cannot reach {other.name}"
    yield Finding(Kind.LINK_DOWN, Severity.WARNING, one.name, brief, effect, cause, _CHECK_NETWORK)


def _delay(one: Member, other: Member) -> float:
    """Return a working link's round-trip time in seconds if it is too long, and otherwise 0."""
    active = [view for view in _views(one, other) if view["state"] == "active"]
    delay = min((view.get("round_trip_min_us") or 0 for view in active), default=0) / 1e6
    limit = SLOW_ELECTION_SHARE * max(end.election_seconds for end in (one, other))
    return delay if delay > limit else 0.0


def _slow_link(one: Member, other: Member) -> Iterator[Finding]:
    if delay := _delay(one, other):
        yield Finding(
            Kind.LINK_SLOW,
            Severity.WARNING,
            one.name,
            brief=f"slow link to {other.name}",
            effect="Requests may be slow, and leaders may change",
            cause=f"a round trip between {one.name} and {other.name} takes {seconds(delay)}",
            remedy="Check the network. If the delay is normal, set --election-timeout to at least "
            "ten round trips on all members.",
        )


def _clocks(cluster: Cluster) -> Iterator[Finding]:
    """Compare each wall clock with the median one. Of two, the earlier one counts as right."""
    clocks = {
        member: clock for member in cluster.answering if (clock := member.figures.get("clock"))
    }
    if not clocks:
        return
    usual = median_low(clock["ahead_seconds"] for clock in clocks.values())
    reference = next(one for one, clock in clocks.items() if clock["ahead_seconds"] == usual)
    for member, clock in clocks.items():
        ahead = clock["ahead_seconds"] - usual
        if abs(ahead) > CLOCK_SECONDS + clock["error_seconds"] + clocks[reference]["error_seconds"]:
            relation = "ahead of" if ahead > 0 else "behind"
            yield Finding(
                Kind.CLOCK_DIFFERS,
                Severity.WARNING,
                member.name,
                brief="clock differs",
                effect="JWT tokens and v2 keys may expire early or late, and backup times be wrong",
                cause=f"{member.name}'s clock is {seconds(abs(ahead))} {relation} "
                f"{reference.name}'s",
                remedy="Synchronise the hosts' clocks with NTP.",
            )
