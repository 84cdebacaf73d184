"""What `/metrics` says of the links to other members, from the transport's words of the board."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Final

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from trouped.actors.metrics.histograms import round_trips, timings
from trouped.actors.shared.layout import PEER_SLOTS, PeerMetric, TransportMetric
from trouped.transport.shm.table import Cell, SharedTable

_BY_PEER: Final = (
    (
        "etcd_network_peer_sent_bytes",
        "The total number of bytes sent to peers.",
        "To",
        (PeerMetric.SENT_BYTES,),
    ),
    (
        "etcd_network_peer_received_bytes",
        "The total number of bytes received from peers.",
        "From",
        (PeerMetric.RECEIVED_BYTES,),
    ),
    (
        "etcd_network_peer_sent_failures",
        "Messages to peers that were dropped, and connections that failed.",
        "To",
        (PeerMetric.DROPPED, PeerMetric.FAILURES),
    ),
)
"""Counters: name, text, label of the peer, the words that are summed."""


def peer_families(shm: SharedTable, member_id: int, members: Collection[int]) -> Iterator[Metric]:
    """Yield etcd's families of the network between members, one sample for each peer.

    All `members` are known to this one, itself too.
    """
    own, both = f"{member_id:x}", ("Local", "Remote")
    peers = dict(_peers(shm))
    known = GaugeMetricFamily("etcd_network_known_peers", "Members of the cluster.", labels=both)
    for member in members:
        known.add_metric((own, f"{member:x}"), 1)
    yield known
    active = GaugeMetricFamily("etcd_network_active_peers", "Peers that answer.", labels=both)
    text = "How often a peer has stopped to answer."
    ended = CounterMetricFamily("etcd_network_disconnected_peers", text, labels=both)
    for peer, words in peers.items():
        active.add_metric((own, peer), int(words[PeerMetric.ACTIVE_SINCE_NS] != 0))
        if words[PeerMetric.DISCONNECTED]:
            ended.add_metric((own, peer), words[PeerMetric.DISCONNECTED])
    yield active
    yield ended
    for name, text, label, summed in _BY_PEER:
        family = CounterMetricFamily(name, text, labels=(label,))
        for peer, words in peers.items():
            family.add_metric((peer,), sum(words[word] for word in summed))
        yield family
    yield timings(
        "etcd_network_peer_round_trip_time_seconds",
        "From a ping to its answer.",
        ("To",),
        lambda peer: (f"{peer:x}",),
        round_trips(shm),
    )


def _peers(shm: SharedTable) -> Iterator[tuple[str, list[int]]]:
    """Yield (id, words) of each peer."""
    first = Cell.METRICS + TransportMetric.PEERS
    for slot in range(PEER_SLOTS):
        words = [shm.get("transport", first + slot * len(PeerMetric) + word) for word in PeerMetric]
        if words[PeerMetric.ID]:
            yield f"{words[PeerMetric.ID]:x}", words
