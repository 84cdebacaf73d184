"""A member's configuration: one immutable value, which load.py builds at startup."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from trouped.base.actor_config import ActorConfig
from trouped.base.records import field_names, frozen
from trouped.net.urls import Url

Entries = tuple[tuple[str, dict[str, object]], ...]
"""Log entries, each as (message, fields)."""


@frozen(kw_only=True)
class Config:
    """Every setting of a member. Durations are in seconds (`_seconds`) or milliseconds (`_ms`).

    Flag values that mean "use the default" have already been replaced: `data_dir` is never empty,
    `quota_backend_bytes` is 2 GiB if the flag was 0 and -1 for no limit, and counts and intervals
    are positive.
    """

    # Member
    name: str
    data_dir: str
    wal_dir: str
    snapshot_count: int
    snapshot_catchup_entries: int
    max_wals: int
    heartbeat_interval_ms: int
    election_timeout_ms: int
    initial_election_tick_advance: bool
    listen_peer_urls: tuple[Url, ...]
    listen_client_urls: tuple[Url, ...]
    listen_client_http_urls: tuple[Url, ...]
    listen_metrics_urls: tuple[Url, ...]
    quota_backend_bytes: int
    backend_bbolt_freelist_type: str
    backend_batch_interval_seconds: float
    backend_batch_limit: int
    max_txn_ops: int
    max_request_bytes: int
    max_concurrent_streams: int
    grpc_keepalive_min_time_seconds: float
    grpc_keepalive_interval_seconds: float
    grpc_keepalive_timeout_seconds: float
    socket_reuse_port: bool
    socket_reuse_address: bool
    raft_read_timeout_seconds: float
    raft_write_timeout_seconds: float
    memory_mlock: bool
    enable_grpc_gateway: bool
    feature_gates: Mapping[str, bool]  # the value of every feature gate, with defaults applied
    # Clustering
    initial_advertise_peer_urls: tuple[Url, ...]
    advertise_client_urls: tuple[Url, ...]
    initial_cluster: Mapping[str, tuple[str, ...]]  # name -> peer URLs; empty with discovery
    initial_cluster_state: str
    initial_cluster_token: str
    strict_reconfig_check: bool
    pre_vote: bool
    auto_compaction_mode: str
    auto_compaction_retention: str
    discovery_endpoints: tuple[str, ...]
    discovery_token: str
    discovery_dial_timeout_seconds: float
    discovery_request_timeout_seconds: float
    discovery_keepalive_time_seconds: float
    discovery_keepalive_timeout_seconds: float
    discovery_insecure_transport: bool
    discovery_insecure_skip_tls_verify: bool
    discovery_cert: str
    discovery_key: str
    discovery_cacert: str
    discovery_user: str
    discovery_password: str
    discovery_fallback: str
    discovery_srv: str
    discovery_srv_name: str
    # Security
    cert_file: str
    key_file: str
    client_cert_file: str
    client_key_file: str
    client_cert_auth: bool
    client_crl_file: str
    client_cert_allowed_hostname: tuple[str, ...]
    trusted_ca_file: str
    auto_tls: bool
    peer_cert_file: str
    peer_key_file: str
    peer_client_cert_file: str
    peer_client_key_file: str
    peer_client_cert_auth: bool
    peer_trusted_ca_file: str
    peer_auto_tls: bool
    peer_crl_file: str
    peer_cert_allowed_cn: tuple[str, ...]
    peer_cert_allowed_hostname: tuple[str, ...]
    peer_skip_client_san_verification: bool
    self_signed_cert_validity_years: int
    cipher_suites: tuple[str, ...]
    tls_min_version: str
    tls_max_version: str
    cors: tuple[str, ...]
    host_whitelist: tuple[str, ...]
    # Auth
    auth_token: str
    bcrypt_cost: int
    auth_token_ttl_seconds: int
    # Profiling and monitoring
    enable_pprof: bool
    metrics: str
    enable_distributed_tracing: bool
    distributed_tracing_address: str
    distributed_tracing_service_name: str
    distributed_tracing_instance_id: str
    distributed_tracing_sampling_rate: int
    # Logging
    logger: str
    log_outputs: tuple[str, ...]
    log_level: str
    log_format: str
    enable_log_rotation: bool
    log_rotation_config_json: str
    audit_log: str
    audit_log_prefix: tuple[str, ...]
    warning_unary_request_duration_seconds: float
    warning_apply_duration_seconds: float
    # Maintenance
    corrupt_check_time_seconds: float
    compact_hash_check_time_seconds: float
    compaction_batch_limit: int
    compaction_sleep_interval_seconds: float
    watch_progress_notify_interval_seconds: float
    downgrade_check_time_seconds: float
    bootstrap_defrag_threshold_megabytes: int
    max_learners: int
    # Unsafe
    force_new_cluster: bool
    unsafe_no_fsync: bool
    # Troupe
    run_dir: str
    gateways: int
    stopped_exit_code: int
    stuck_detection: bool
    manage_space: bool
    manage_space_keep_seconds: float
    backup_url: str
    backup_interval_seconds: float
    backup_snapshot_interval_seconds: float
    backup_retention_seconds: float
    follow: tuple[str, ...]
    follow_cacert: str
    follow_cert: str
    follow_key: str
    follow_user: str
    follow_password_file: str
    manage_members: bool
    unsafe_rejoin: bool
    experimental_direct_peer_links: bool
    enable_v2: bool
    unsafe_v2_without_users: bool
    unsafe_debug_on_metrics_urls: bool
    enable_faults: bool
    peer_curve_secret_file: str
    peer_curve_allow_dir: str
    unsafe_peer_plaintext: bool
    # Derived
    standby_gateways: int  # in addition to `gateways`; see actors/gateway/balance.py
    cores: int  # CPU cores available to this member; see host_limits.py
    initial_cluster_text: str  # the flag as given, or the default derived from --name
    auto_compaction_seconds: float  # history to keep in periodic mode; 0 keeps all
    auto_compaction_revisions: int  # history to keep in revision mode; 0 keeps all
    config_file: str  # path of the file that was read, or ""
    explicit: tuple[str, ...]  # sorted names of the flags that were set explicitly
    warnings: Entries
    notes: Entries  # logged at level info

    @property
    def election_ticks(self) -> int:
        """The election timeout, counted in heartbeat intervals."""
        return self.election_timeout_ms // self.heartbeat_interval_ms

    @property
    def member_dir(self) -> Path:
        """The directory that holds this member's persistent state."""
        return Path(self.data_dir, "member")

    @property
    def wal_directory(self) -> Path:
        """The directory of the Raft log: `--wal-dir`, or else `<data-dir>/member/wal`."""
        return Path(self.wal_dir) if self.wal_dir else self.member_dir / "wal"

    @property
    def is_new_cluster(self) -> bool:
        """Whether a member without data bootstraps a new cluster instead of joining one."""
        return self.initial_cluster_state == "new"

    @property
    def speaks_tls(self) -> bool:
        """Whether any client or metrics listener uses TLS."""
        urls = self.listen_client_urls + self.listen_client_http_urls + self.listen_metrics_urls
        return any(url.is_secure for url in urls)

    @property
    def requires_client_certificates(self) -> bool:
        """Whether the TLS listeners accept only clients with a verified certificate."""
        return self.speaks_tls and bool(self.client_cert_auth or self.trusted_ca_file)

    @property
    def speaks_peer_tls(self) -> bool:
        """Whether this member is configured for TLS with peers.

        True guarantees TLS only with the peers that have https URLs.
        """
        given = self.peer_cert_file or self.peer_key_file or self.peer_trusted_ca_file
        listens = any(url.scheme == "https" for url in self.listen_peer_urls)
        return listens or bool(given) or self.peer_auto_tls

    def for_actors(self, speaks: Mapping[str, Sequence[str]] | None = None) -> ActorConfig:
        """Return the configuration that is passed to the actors.

        `speaks` maps a socket purpose, such as "client" or "peer", to the protocol that each
        listening socket of that purpose accepts: "plaintext", "tls" or "both".
        """
        derived = {
            "speaks": speaks or {},
            "speaks_peer_tls": self.speaks_peer_tls,
            "requires_client_certificates": self.requires_client_certificates,
        }
        return ActorConfig.from_dict(self.to_dict() | derived)

    def to_dict(self) -> dict[str, Any]:
        """Return all settings as JSON-compatible values."""
        return {name: _plain(getattr(self, name)) for name in field_names(type(self))}


def _plain(value: Any) -> Any:
    if isinstance(value, Url):
        return value.text
    if isinstance(value, tuple):
        return [_plain(item) for item in value]
    if isinstance(value, Mapping):
        return {key: _plain(item) for key, item in value.items()}
    return value
