"""The settings that actors receive from the supervisor.

These are the fields of supervisor.config.config.Config that an actor reads, under the same names;
docs/flags.md describes them. No other setting reaches a child process, so the credentials for
cluster discovery stay in the supervisor.

A real member sets every field. The defaults here equal the defaults of the flags, and exist for
tests that run one actor alone.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import field
from typing import Any

from trouped.base.records import field_names, frozen


@frozen(kw_only=True)
class ActorConfig:
    """The part of a member's configuration that actors receive."""

    name: str = "default"
    wal_dir: str = ""
    snapshot_count: int = 10_000
    snapshot_catchup_entries: int = 5000
    max_wals: int = 5
    heartbeat_interval_ms: int = 100
    election_timeout_ms: int = 1000
    initial_election_tick_advance: bool = True
    listen_peer_urls: tuple[str, ...] = ()
    quota_backend_bytes: int = 2_147_483_648
    max_txn_ops: int = 128
    max_request_bytes: int = 1_572_864
    max_concurrent_streams: int = 4_294_967_295
    grpc_keepalive_min_time_seconds: float = 5.0
    grpc_keepalive_interval_seconds: float = 7200.0
    grpc_keepalive_timeout_seconds: float = 20.0
    enable_grpc_gateway: bool = True
    feature_gates: Mapping[str, bool] = field(default_factory=dict)
    advertise_client_urls: tuple[str, ...] = ()
    initial_cluster: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    initial_cluster_state: str = "new"
    initial_cluster_token: str = "etcd-cluster"
    strict_reconfig_check: bool = True
    pre_vote: bool = True
    discovery_srv: str = ""
    cert_file: str = ""
    key_file: str = ""
    client_cert_auth: bool = False
    client_crl_file: str = ""
    client_cert_allowed_hostname: tuple[str, ...] = ()
    trusted_ca_file: str = ""
    peer_cert_file: str = ""
    peer_key_file: str = ""
    peer_client_cert_file: str = ""
    peer_client_key_file: str = ""
    peer_client_cert_auth: bool = False
    peer_trusted_ca_file: str = ""
    peer_auto_tls: bool = False
    peer_crl_file: str = ""
    peer_cert_allowed_cn: tuple[str, ...] = ()
    peer_cert_allowed_hostname: tuple[str, ...] = ()
    peer_skip_client_san_verification: bool = False
    cipher_suites: tuple[str, ...] = ()
    tls_min_version: str = "TLS1.2"
    tls_max_version: str = ""
    cors: tuple[str, ...] = ("*",)
    host_whitelist: tuple[str, ...] = ("*",)
    auth_token: str = "simple"
    bcrypt_cost: int = 10
    auth_token_ttl_seconds: int = 300
    audit_log: str = ""
    audit_log_prefix: tuple[str, ...] = ()
    metrics: str = "basic"
    enable_distributed_tracing: bool = False
    distributed_tracing_address: str = "localhost:4317"
    distributed_tracing_service_name: str = "etcd"
    distributed_tracing_instance_id: str = ""
    distributed_tracing_sampling_rate: int = 0
    warning_unary_request_duration_seconds: float = 0.3
    warning_apply_duration_seconds: float = 0.1
    corrupt_check_time_seconds: float = 0.0
    compact_hash_check_time_seconds: float = 60.0
    compaction_batch_limit: int = 1000
    compaction_sleep_interval_seconds: float = 0.01
    watch_progress_notify_interval_seconds: float = 600.0
    max_learners: int = 1
    gateways: int = 1
    manage_space: bool = False
    manage_space_keep_seconds: float = 300.0
    backup_url: str = ""
    backup_interval_seconds: float = 2.0
    backup_snapshot_interval_seconds: float = 3600.0
    backup_retention_seconds: float = 259_200.0
    follow: tuple[str, ...] = ()
    follow_cacert: str = ""
    follow_cert: str = ""
    follow_key: str = ""
    follow_user: str = ""
    follow_password_file: str = ""
    manage_members: bool = False
    unsafe_rejoin: bool = False
    force_new_cluster: bool = False  # only if the flag has taken effect at this start
    experimental_direct_peer_links: bool = True
    enable_v2: bool = False
    unsafe_v2_without_users: bool = False
    unsafe_debug_on_metrics_urls: bool = False
    enable_faults: bool = False
    peer_curve_secret_file: str = ""
    peer_curve_allow_dir: str = ""
    unsafe_peer_plaintext: bool = False
    standby_gateways: int = 0
    cores: int = 1
    initial_cluster_text: str = ""
    auto_compaction_seconds: float = 0.0
    auto_compaction_revisions: int = 0
    # Derived from several flags.
    speaks_peer_tls: bool = False
    requires_client_certificates: bool = False
    speaks: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """Which protocols each listening socket accepts: "plaintext", "tls" or "both".

    The key is the sockets' purpose, such as "client" or "peer". The value has one item for each
    socket with that purpose.
    """

    @property
    def request_timeout_seconds(self) -> float:
        """How long a request may take: etcd's ReqTimeout, 5 s plus two election timeouts."""
        return 5.0 + 2 * self.election_timeout_ms / 1000

    def has_feature(self, gate: str) -> bool:
        """Whether a feature gate is on."""
        return self.feature_gates.get(gate, False)

    def to_dict(self) -> dict[str, Any]:
        """Return the fields, for sending to a child process."""
        return {name: getattr(self, name) for name in field_names(ActorConfig)}

    @classmethod
    def from_dict(cls, values: Mapping[str, Any]) -> ActorConfig:
        """Build the settings from decoded JSON, converting lists to tuples."""
        return cls(**{name: _with_tuples(values[name]) for name in field_names(cls)})


def _with_tuples(value: Any) -> Any:
    if isinstance(value, Mapping):
        return {key: _with_tuples(item) for key, item in value.items()}
    return tuple(value) if isinstance(value, list) else value
