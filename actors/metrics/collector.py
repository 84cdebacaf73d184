"""`/metrics` of the whole member, from the board: whichever gateway is asked gives the same answer.

etcd's names where the value exists here, then the actors' own (`trouped_*`). Nothing is counted for
Prometheus on a hot path: the words are there anyway, and this module reads them when asked.
"""

from __future__ import annotations

import platform
from collections.abc import Callable, Iterator, Mapping
from math import inf
from typing import Final

from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)

from trouped import __version__
from trouped.actors.metrics import client_versions, health_counts, text_format
from trouped.actors.metrics.actor import actor_families
from trouped.actors.metrics.apply import apply_family
from trouped.actors.metrics.grpc import call_text
from trouped.actors.metrics.histograms import (
    MILLISECONDS,
    compaction_pause,
    compaction_total,
    defragmentations,
    hash_times,
    histogram,
    spelt,
)
from trouped.actors.metrics.lease import lease_families
from trouped.actors.metrics.peer import peer_families
from trouped.actors.metrics.placeholders import still_text
from trouped.actors.metrics.process import process_families
from trouped.actors.metrics.request import request_families
from trouped.actors.metrics.snapshot import snapshot_families
from trouped.actors.shared.applier_state import ApplierState
from trouped.actors.shared.compactor_state import CompactorState
from trouped.actors.shared.layout import (
    BUCKET_SECONDS,
    ApplierMetric,
    CompactorMetric,
    GatewayMetric,
    Histogram,
    RaftMetric,
    SnapshotterMetric,
)
from trouped.actors.shared.member_status import SharedMemberStatus
from trouped.actors.shared.raft_state import RaftState
from trouped.actors.shared.slots import Slot
from trouped.api.v3.maintenance import alarm_name
from trouped.kv.errors import Code
from trouped.kv.version import VERSION
from trouped.net.grpc.connection import Kind
from trouped.transport.shm.table import Cell, Edge, SharedTable

GAUGES: Final[tuple[tuple[str, str, Slot | RaftMetric | ApplierMetric], ...]] = (
    ("etcd_server_is_leader", "Whether this member leads.", RaftState.is_leader),
    (
        "etcd_server_proposals_committed_total",
        "The committed index.",
        RaftState.committed_index,
    ),
    ("etcd_server_proposals_applied_total", "The applied index.", ApplierState.applied_index),
    (
        "etcd_debugging_mvcc_current_revision",
        "The revision of the store.",
        ApplierState.revision,
    ),
    (
        "etcd_debugging_mvcc_total_put_size_in_bytes",
        "Bytes of keys and values put on this member.",
        ApplierMetric.PUT_BYTES,
    ),
    (
        "etcd_disk_wal_write_bytes_total",
        "Bytes of entries appended to the log.",
        RaftState.wal_bytes,
    ),
    (
        "etcd_server_snapshot_apply_in_progress_total",
        "1 while a received snapshot is being installed.",
        ApplierMetric.INSTALLING,
    ),
    ("trouped_database_wal_frames", "Pages in the database's log.", ApplierMetric.WAL_FRAMES),
    ("trouped_raft_snapshot_index", "Index of the last snapshot.", RaftMetric.SNAPSHOT_INDEX),
)
COUNTERS: Final[tuple[tuple[str, str, Slot | RaftMetric | ApplierMetric], ...]] = (
    ("etcd_server_leader_changes_seen", "Leader changes seen.", RaftMetric.LEADER_CHANGES),
    ("etcd_server_proposals_failed", "Proposals that failed.", RaftMetric.PROPOSALS_FAILED),
    (
        "etcd_server_heartbeat_send_failures",
        "Heartbeats that were sent too late.",
        RaftMetric.HEARTBEATS_LATE,
    ),
    (
        "etcd_server_slow_apply",
        "Batches that took longer to apply than --warning-apply-duration.",
        ApplierMetric.SLOW_APPLIES,
    ),
    ("etcd_mvcc_put", "Keys put on this member, in txns too.", ApplierMetric.PUTS),
    (
        "etcd_mvcc_delete",
        "Deletions on this member, of a key, a range or a key of a revoked lease.",
        ApplierMetric.DELETES,
    ),
    ("etcd_mvcc_txn", "Requests of several operations on this member.", ApplierMetric.TXNS),
    (
        "etcd_debugging_mvcc_db_compaction_keys",
        "Rows of history removed by compaction.",
        ApplierMetric.PRUNED_KEYS,
    ),
    ("trouped_wal_entries", "Entries (batches) appended to the log.", RaftMetric.WAL_ENTRIES),
    ("trouped_wal_bytes", "Bytes of entries appended to the log.", RaftState.wal_bytes),
    ("trouped_requests", "Requests proposed to the raft node.", RaftMetric.REQUESTS),
)


RANGE: Final = ("/etcdserverpb.KV/Range", Kind.UNARY.value)
PROMOTE: Final = ("/etcdserverpb.Cluster/MemberPromote", Kind.UNARY.value)
Totals = Callable[[], dict[tuple[str, str], dict[int, int]]]
GATEWAY_GAUGES: Final = (
    ("etcd_server_proposals_pending", "Proposals waiting.", GatewayMetric.PENDING),
    (
        "etcd_mvcc_db_open_read_transactions",
        "Reads that are worked at in slices.",
        GatewayMetric.SCANS,
    ),
    (
        "etcd_debugging_mvcc_watcher_total",
        "Total number of watchers.",
        GatewayMetric.WATCHERS,
    ),
    (
        "etcd_debugging_mvcc_watch_stream_total",
        "Total number of watch streams.",
        GatewayMetric.WATCH_STREAMS,
    ),
    (
        "etcd_debugging_mvcc_slow_watcher_total",
        "Total number of unsynced slow watchers.",
        GatewayMetric.SLOW_WATCHERS,
    ),
)
GATEWAY_COUNTERS: Final = (
    (
        "etcd_server_slow_read_indexes",
        "Read indexes asked again.",
        GatewayMetric.SLOW_READ_INDEXES,
    ),
    (
        "etcd_server_read_indexes_failed",
        "Rounds of reads given up.",
        GatewayMetric.READ_INDEXES_FAILED,
    ),
    (
        "etcd_network_client_grpc_received_bytes",
        "Bytes from clients.",
        GatewayMetric.RECEIVED_BYTES,
    ),
    ("etcd_network_client_grpc_sent_bytes", "Bytes to clients.", GatewayMetric.SENT_BYTES),
    (
        "etcd_debugging_mvcc_events",
        "Total number of events sent by this member.",
        GatewayMetric.WATCH_EVENTS,
    ),
    ("trouped_reproposed", "Requests proposed again.", GatewayMetric.REPROPOSED),
    ("trouped_expired", "Requests whose time was over.", GatewayMetric.EXPIRED),
)
# Of etcd's counters these have no `_total` at their end, which the library would add.
PLAIN_COUNTERS: Final = (
    (
        "etcd_server_health_success",
        "The total number of successful health checks",
        GatewayMetric.HEALTH_SUCCESS,
    ),
    (
        "etcd_server_health_failures",
        "The total number of failed health checks",
        GatewayMetric.HEALTH_FAILURES,
    ),
)
BETA: Final = frozenset(("FastLeaseKeepAlive", "TxnModeWriteWithSharedBuffer"))
"""Feature gates of that stage; all others are ALPHA."""


class MemberCollector:
    """Turns the words of one board into metric families."""

    def __init__(
        self,
        shm: SharedTable,
        status: SharedMemberStatus,
        call_counts: Totals,
        memory: Callable[[str], int] = lambda actor: -1,
        *,
        keys: Callable[[], int] = lambda: 0,
        gates: Mapping[str, bool] | None = None,
        extensive: bool = False,
    ) -> None:
        """`call_counts` is CallCounts.total: what all gateways have done for clients.

        `memory` tells an actor's PSS in bytes, -1 if it is not known, `keys` how many keys there
        are. `gates` are the feature gates, `extensive` is --metrics=extensive.
        """
        self._memory = memory
        self._shm = shm
        self._status = status
        self._call_counts = call_counts
        self._keys = keys
        self._gates = gates or {}
        self._extensive = extensive
        self._gateway_names = [name for name in shm.names if name.startswith("gateway-")]

    def collect(self) -> Iterator[Metric | str]:
        """Yield every family, some as text."""
        yield from self._member()
        for name, text, word in GAUGES:
            yield _gauge(name, text, self._word(word))
        for name, text, word in COUNTERS:
            yield _counter(name, text, self._word(word))
        yield from lease_families(self._shm)
        yield from snapshot_families(self._shm)
        yield from peer_families(self._shm, self._status.member_id, self._status.members)
        yield apply_family(self._shm)
        yield from self._compaction()
        yield from self._defragmentation()
        yield from self._gateways()
        yield from self._histograms()
        has_v2 = bool(self._word(ApplierState.v2_index))
        if has_v2:
            from trouped.actors.metrics.v2 import v2_families

            yield from v2_families(self._shm)
        yield still_text(v2=not has_v2)
        yield from self._actors()
        yield from self._edges()

    def _member(self) -> Iterator[Metric]:
        """Yield what this member is, and how large its database."""
        status = self._status
        yield _gauge(
            "etcd_server_has_leader", "Whether a leader is known.", int(status.leader != 0)
        )
        yield _gauge(
            "etcd_server_is_learner", "Whether this member is a learner.", int(status.is_learner)
        )
        yield _labelled("etcd_server_version", "Version.", server_version=VERSION)
        yield _labelled("trouped_build_info", "The version of trouped itself.", version=__version__)
        if status.cluster_version:
            running, _, _ = status.cluster_version.rpartition(".")  # major and minor, as in etcd
            yield _labelled("etcd_cluster_version", "Cluster version.", cluster_version=running)
        yield _labelled("etcd_server_id", "Member id.", server_id=f"{status.member_id:x}")
        yield _labelled(
            "python_info",
            "What it runs on.",
            implementation=platform.python_implementation(),
            version=platform.python_version(),
        )
        features = GaugeMetricFamily(
            "etcd_server_feature_enabled", "Feature gates.", labels=("name", "stage")
        )
        for name, value in self._gates.items():
            features.add_metric((name, "BETA" if name in BETA else "ALPHA"), value)
        yield features
        alarms = GaugeMetricFamily(
            "etcd_debugging_server_alarms", "Alarms raised.", labels=("alarm_type", "server_id")
        )
        for member_id, alarm in status.alarms:
            alarms.add_metric((alarm_name(alarm), f"{member_id:x}"), 1)
        yield alarms
        yield _gauge("etcd_server_quota_backend_bytes", "Quota.", status.quota_bytes)
        yield _gauge("etcd_mvcc_db_total_size_in_bytes", "Size of the database.", status.db_bytes)
        yield _gauge(
            "etcd_mvcc_db_total_size_in_use_in_bytes",
            "Size of the database in use.",
            status.db_in_use_bytes,
        )
        yield _gauge(
            "etcd_debugging_mvcc_compact_revision",
            "The revision up to which history is compacted, -1 before.",
            self._word(ApplierMetric.COMPACT_REVISION) or -1,
        )
        yield _gauge("etcd_debugging_mvcc_keys_total", "Keys there are.", self._keys())
        yield _gauge(
            "etcd_debugging_auth_revision",
            "The current revision of users and roles.",
            status.auth_revision,
        )

    def _word(self, word: Slot | RaftMetric | ApplierMetric) -> int:
        if isinstance(word, Slot):
            return self._shm.get(word.owner, word.cell)
        owner = "raft-node" if isinstance(word, RaftMetric) else "applier"
        return self._shm.get(owner, Cell.METRICS + word)

    def _total(self, word: GatewayMetric) -> int:
        """Return a word summed over all gateways."""
        shm = self._shm
        return sum(shm.get(name, Cell.METRICS + word) for name in self._gateway_names)

    def _compaction(self) -> Iterator[Metric]:
        shm = self._shm
        name = "etcd_debugging_mvcc_db_compaction"
        last = shm.get("compactor", Cell.METRICS + CompactorMetric.LAST_SECONDS)
        yield _gauge(f"{name}_last", "Unix time of the last pruning of history.", last)
        yield histogram(
            f"{name}_pause_duration_milliseconds",
            "Slices of pruning.",
            compaction_pause(shm),
            unit=MILLISECONDS,
        )
        yield histogram(
            f"{name}_total_duration_milliseconds",
            "Prunings from beginning to end.",
            compaction_total(shm),
            unit=MILLISECONDS,
        )

    def _defragmentation(self) -> Iterator[Metric]:
        yield _gauge(
            "etcd_disk_defrag_inflight",
            "1 while the database is being defragmented.",
            self._word(CompactorState.defrag_inflight),
        )
        yield histogram(
            "etcd_disk_backend_defrag_duration_seconds",
            "Defragmentations, with the pruning each waited for.",
            defragmentations(self._shm),
        )

    def _gateways(self) -> Iterator[Metric | str]:
        total = self._total
        for name, text, word in GATEWAY_GAUGES:
            yield _gauge(name, text, total(word))
        for name, text, word in GATEWAY_COUNTERS:
            yield _counter(name, text, total(word))
        for name, text, word in PLAIN_COUNTERS:
            yield _plain_counter(name, text, total(word))
        yield histogram(
            "etcd_mvcc_hash_rev_duration_seconds",
            "HashKV, from the request to the hash.",
            *(hash_times(self._shm, name) for name in self._gateway_names),
        )
        yield histogram(
            "etcd_mvcc_hash_duration_seconds",
            "Hash, from the request to the hash.",
            *(hash_times(self._shm, name, GatewayMetric.HASH) for name in self._gateway_names),
        )
        requests = CounterMetricFamily(
            "etcd_server_client_requests",
            "The total number of client requests per client version.",
            labels=("type", "client_api_version"),
        )
        for labels, count in sorted(client_versions.total(self._shm).items()):
            requests.add_metric(labels, count)
        yield requests
        yield from self._checks()
        scrapes = CounterMetricFamily(
            "promhttp_metric_handler_requests", "Scrapes, this one not yet.", labels=("code",)
        )
        for code, count in (("200", total(GatewayMetric.SCRAPES)), ("500", 0), ("503", 0)):
            scrapes.add_metric((code,), count)
        yield scrapes
        yield _gauge("promhttp_metric_handler_requests_in_flight", "This scrape.", 1)
        yield from self._calls()

    def _checks(self) -> Iterator[Metric]:
        """Yield how the checks of /livez and /readyz went that were made."""
        results = GaugeMetricFamily(
            "etcd_server_healthcheck",
            "The result of each kind of healthcheck.",
            labels=("type", "name"),
        )
        counts = CounterMetricFamily(
            "etcd_server_healthchecks",
            "The total number of each kind of healthcheck.",
            labels=("type", "name", "status"),
        )
        for check, (passed, failed, last) in health_counts.total(self._shm).items():
            results.add_metric(check, last)
            counts.add_metric((*check, "success"), passed)
            counts.add_metric((*check, "error"), failed)
        yield from (results, counts)

    def _calls(self) -> Iterator[Metric | str]:
        calls = self._call_counts()
        ranges = calls.get(RANGE, {})
        seen = ranges.get(Code.OK, 0) + ranges.get(Code.OUT_OF_RANGE, 0)
        yield _counter("etcd_mvcc_range", "Ranges that clients asked for.", seen)
        promoted = calls.get(PROMOTE, {}).get(Code.OK, 0)
        text = "Learners promoted by way of this member."
        yield _plain_counter("etcd_server_learner_promote_successes", text, promoted)
        yield from call_text(calls)
        yield from request_families(
            self._shm, self._gateway_names, sorted(calls), extensive=self._extensive
        )

    def _histograms(self) -> Iterator[Metric]:
        shm = self._shm
        for name, text, actor, word in (
            ("etcd_disk_wal_fsync_duration_seconds", "fsyncs.", "raft-node", RaftMetric.FSYNC),
            (
                "etcd_disk_wal_write_duration_seconds",
                "Writes of the log, one a batch.",
                "raft-node",
                RaftMetric.WAL_WRITE,
            ),
            (
                "etcd_disk_backend_commit_duration_seconds",
                "Commits of the database.",
                "applier",
                ApplierMetric.COMMIT,
            ),
            (
                "etcd_debugging_disk_backend_commit_write_duration_seconds",
                "The same: all of a commit is writing.",
                "applier",
                ApplierMetric.COMMIT,
            ),
            (
                "trouped_checkpoint_duration_seconds",
                "Checkpoints of the database.",
                "snapshotter",
                SnapshotterMetric.CHECKPOINT,
            ),
        ):
            counts, total = Histogram(shm, actor, word).read()
            running = 0
            buckets = []
            bounds = [spelt(bound) for bound in (*BUCKET_SECONDS, inf)]
            for bound, count in zip(bounds, counts, strict=True):
                running += count
                buckets.append((bound, float(running)))
            family = HistogramMetricFamily(name, text)
            family.add_metric((), buckets, total)
            yield family
            if word == RaftMetric.FSYNC and actor == "raft-node":
                yield _counter("trouped_wal_fsyncs", "fdatasyncs of the log.", running)

    def _actors(self) -> Iterator[Metric]:
        families = (
            (GaugeMetricFamily, "trouped_actor_state", "0 stopped to 5 failed.", Cell.STATE),
            (CounterMetricFamily, "trouped_actor_restarts", "Restarts.", Cell.RESTARTS),
            (CounterMetricFamily, "trouped_actor_handled", "Messages handled.", Cell.HANDLED),
            (CounterMetricFamily, "trouped_actor_batches", "Batches.", Cell.BATCHES),
        )
        children = [name for name in self._shm.names if name != "root"]
        for family_type, name, text, cell in families:
            family = family_type(name, text, labels=("actor",))
            for actor in children:
                family.add_metric((actor,), self._shm.get(actor, cell))
            yield family
        depth = GaugeMetricFamily("trouped_actor_mailbox_depth", "Depth.", labels=("actor",))
        for actor in children:
            depth.add_metric((actor,), self._shm.depth(actor))
        yield depth
        yield from actor_families(self._shm, self._memory)
        known = [size for size in map(self._memory, self._shm.names) if size >= 0]
        yield from process_families(self._shm, sum(known) if known else None)

    def _edges(self) -> Iterator[Metric]:
        shm = self._shm
        for name, text, word in (
            ("trouped_edge_sent", "Messages of the living stream.", Edge.SENT),
            ("trouped_edge_items", "Requests in messages sent.", Edge.SENT_ITEMS),
            ("trouped_edge_dropped", "Messages dropped by the sender.", Edge.DROPPED),
            ("trouped_edge_gaps", "Gaps seen by the receiver.", Edge.GAPS),
        ):
            family = CounterMetricFamily(name, text, labels=("from", "to"))
            for sender in shm.names:
                for receiver in shm.names:
                    value = shm.slots[shm.edge(sender, receiver) + word]
                    if value:
                        family.add_metric((sender, receiver), value)
            yield family
        lost = CounterMetricFamily(
            "trouped_edge_lost", "Messages of dead streams.", labels=("from", "to")
        )
        for sender in shm.names:
            for receiver in shm.names:
                if value := shm.lost(sender, receiver):
                    lost.add_metric((sender, receiver), value)
        yield lost


def _gauge(name: str, text: str, value: float) -> Metric:
    return GaugeMetricFamily(name, text, value=value)


def _counter(name: str, text: str, value: float) -> Metric:
    return CounterMetricFamily(name, text, value=value)


def _plain_counter(name: str, text: str, value: float) -> Metric:
    family = Metric(name, text, "counter")
    family.add_sample(name, {}, value)
    return family


def _labelled(name: str, text: str, **labels: str) -> Metric:
    family = GaugeMetricFamily(name, text, labels=tuple(labels))
    family.add_metric(tuple(labels.values()), 1)
    return family


def exposition(collector: MemberCollector) -> bytes:
    """Return the Prometheus text of one member."""
    return text_format.text(collector.collect()).encode()
