# Unit tests for the alerts. Run them with: promtool test rules alerts.test.yaml
rule_files: [../../deploy/prometheus/alerts.yaml]
evaluation_interval: 1m
tests:
  - name: two members report the same findings
    interval: 1m
    input_series:
      - {series: 'trouped_findings{job="trouped", instance="m1", kind="disk-hung", member="m3", severity="critical"}', values: 1x20}
      - {series: 'trouped_findings{job="trouped", instance="m2", kind="disk-hung", member="m3", severity="critical"}', values: 1x20}
      - {series: 'trouped_findings{job="trouped", instance="m1", kind="certificate", member="m2", severity="warning"}', values: 1x20}
    alert_rule_test:
      - alertname: TroupedFindingCritical
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, job: trouped, kind: disk-hung, member: m3}
            exp_annotations:
              summary: Requests fail or data is at risk; `troupectl doctor` says why, and what to do.
              description: "trouped: disk-hung m3"
      - {alertname: TroupedFindingWarning, eval_time: 9m}
      - alertname: TroupedFindingWarning
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: trouped, kind: certificate, member: m2}
            exp_annotations:
              summary: The cluster is degraded; `troupectl doctor` says why, and what to do.
              description: "trouped: certificate m2"

  - name: the last target vanishes after 10 minutes
    interval: 1m
    input_series:
      - {series: 'up{job="trouped", instance="m1"}', values: 1x9 stale}
    alert_rule_test:
      - {alertname: TroupedTargetsMissing, eval_time: 12m}
      - alertname: TroupedTargetsMissing
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: Members have vanished from service discovery, so the other alerts cannot see them.
              description: 0 targets are left.

  - name: one of three members goes down after 10 minutes, a second after 20
    interval: 1m
    input_series:
      - {series: 'up{job="trouped", instance="m1"}', values: 1x60}
      - {series: 'up{job="trouped", instance="m2"}', values: 1x9 0x50}
      - {series: 'up{job="trouped", instance="m3"}', values: 1x19 0x40}
    alert_rule_test:
      - {alertname: TroupedMemberDown, eval_time: 12m}
      - alertname: TroupedMemberDown
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: trouped, instance: m2}
            exp_annotations:
              summary: A member cannot be scraped.
              description: m2 of trouped has not answered for 5 minutes.
      - {alertname: TroupedQuorumLost, eval_time: 19m}
      - alertname: TroupedQuorumLost
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: critical, job: trouped}
            exp_annotations:
              summary: A majority of the voters is not reachable, so the cluster cannot accept writes.
              description: 1 voters of trouped are left.

  - name: read replicas neither cost nor make a quorum
    interval: 1m
    input_series:
      - {series: 'up{job="trouped", instance="m1"}', values: 1x60}
      - {series: 'up{job="trouped", instance="m2"}', values: 1x29 0x30}
      - {series: 'up{job="trouped", instance="m3"}', values: 0x60}
      - {series: 'up{job="trouped", instance="r1"}', values: 0x29 1x30}
      - {series: 'up{job="trouped", instance="r2"}', values: 0x29 1x30}
      - {series: 'trouped_voters{job="trouped", instance="m1"}', values: 3x60}
      - {series: 'trouped_is_voter{job="trouped", instance="m1"}', values: 1x60}
      - {series: 'trouped_is_voter{job="trouped", instance="m2"}', values: 1x29 stale}
      - {series: 'trouped_is_voter{job="trouped", instance="r1"}', values: _x30 0x30}
      - {series: 'trouped_is_voter{job="trouped", instance="r2"}', values: _x30 0x30}
      - {series: 'up{job="trouped-replica", instance="r3"}', values: 1x9 0x50}
      - {series: 'trouped_is_voter{job="trouped-replica", instance="r3"}', values: 0x9 stale}
      - {series: 'up{job="trouped-learner", instance="l1"}', values: 1x60}
      - {series: 'trouped_is_voter{job="trouped-learner", instance="l1"}', values: 0x60}
    alert_rule_test:
      - {alertname: TroupedQuorumLost, eval_time: 29m}
      - alertname: TroupedQuorumLost
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: critical, job: trouped}
            exp_annotations:
              summary: A majority of the voters is not reachable, so the cluster cannot accept writes.
              description: 1 voters of trouped are left.

  - name: a healthy member under heavy load
    interval: 1m
    input_series:
      - {series: 'up{job="trouped", instance="m1"}', values: 1x120}
      - {series: 'etcd_server_has_leader{job="trouped", instance="m1"}', values: 1x120}
      # It was restarted once, and the others have seen more leaders than it has since.
      - {series: 'etcd_server_leader_changes_seen_total{job="trouped", instance="m1"}', values: 9x60 1x60}
      - {series: 'etcd_server_leader_changes_seen_total{job="trouped", instance="m2"}', values: 2x120}
      - {series: 'etcd_network_active_peers{job="trouped", instance="m1", Local="a", Remote="b"}', values: 1x120}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="trouped", instance="m1", To="b", le="0.1024"}', values: 0+2x120}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="trouped", instance="m1", To="b", le="+Inf"}', values: 0+2x120}
      - {series: 'etcd_server_proposals_failed_total{job="trouped", instance="m1"}', values: 0+60x120}
      - {series: 'grpc_server_handled_total{job="trouped", instance="m1", grpc_method="Put", grpc_type="unary", grpc_code="OK"}', values: 0+1000x120}
      - {series: 'grpc_server_handled_total{job="trouped", instance="m1", grpc_method="Put", grpc_type="unary", grpc_code="Unavailable"}', values: 0+10x120}
      - {series: 'grpc_server_handled_total{job="trouped", instance="m1", grpc_method="Put", grpc_type="unary", grpc_code="InvalidArgument"}', values: 0+900x120}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="trouped", instance="m1"}', values: 700x120}
      - {series: 'etcd_server_quota_backend_bytes{job="trouped", instance="m1"}', values: 1000x120}
      - {series: 'trouped_actor_restarts_total{job="trouped", instance="m1", actor="applier"}', values: 0x40 1x80}
      - {series: 'trouped_actor_state{job="trouped", instance="m1", actor="applier"}', values: 2x40 1 2x80}
      - {series: 'trouped_actor_frozen{job="trouped", instance="m1", actor="applier"}', values: 0x120}
      - {series: 'trouped_actor_current_message_seconds{job="trouped", instance="m1", actor="applier"}', values: 0x40 31 0x80}
      - {series: 'trouped_actor_oldest_message_seconds{job="trouped", instance="m1", actor="applier"}', values: 0x40 2 0x80}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 41m}
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 70m}
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 120m}

  - name: members that cannot reach each other
    interval: 1m
    input_series:
      - {series: 'up{job="trouped", instance="m1"}', values: 1x600}
      - {series: 'etcd_server_has_leader{job="trouped", instance="m1"}', values: 0x60}
      - {series: 'etcd_server_leader_changes_seen_total{job="trouped", instance="m1"}', values: 0+1x60}
      - {series: 'etcd_network_active_peers{job="trouped", instance="m1", Local="a", Remote="b"}', values: 0x60}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="trouped", instance="m1", To="c", le="0.1024"}', values: 0+1x60}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="trouped", instance="m1", To="c", le="0.2048"}', values: 0+2x60}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="trouped", instance="m1", To="c", le="+Inf"}', values: 0+2x60}
      - {series: 'etcd_server_proposals_failed_total{job="trouped", instance="m1"}', values: 0+600x60}
      - {series: 'grpc_server_handled_total{job="trouped", instance="m1", grpc_method="Put", grpc_type="unary", grpc_code="OK"}', values: 0+90x60}
      - {series: 'grpc_server_handled_total{job="trouped", instance="m1", grpc_method="Put", grpc_type="unary", grpc_code="Unavailable"}', values: 0+10x60}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="trouped", instance="m1", type="Put", success="true", le="0.4096"}', values: 0+10x60}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="trouped", instance="m1", type="Put", success="true", le="0.8192"}', values: 0+20x60}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="trouped", instance="m1", type="Put", success="true", le="+Inf"}', values: 0+20x60}
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 50m
        exp_samples:
          - {labels: '{alertname="TroupedNoLeader", severity="critical"}', value: 1}
          - {labels: '{alertname="TroupedLeaderChanges", severity="warning"}', value: 1}
          - {labels: '{alertname="TroupedPeerUnreachable", severity="warning"}', value: 1}
          - {labels: '{alertname="TroupedPeerSlow", severity="warning"}', value: 1}
          - {labels: '{alertname="TroupedProposalsFail", severity="warning"}', value: 1}
          - {labels: '{alertname="TroupedRequestsFail", severity="critical"}', value: 1}
          - {labels: '{alertname="TroupedRequestsSlow", severity="warning"}', value: 1}

  - name: a disk that is slow and filling up
    interval: 1m
    input_series:
      - {series: 'up{job="trouped", instance="m1"}', values: 1x600}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="trouped", instance="m1", le="0.512"}', values: 0+1x120}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="trouped", instance="m1", le="1.024"}', values: 0+2x120}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="trouped", instance="m1", le="+Inf"}', values: 0+2x120}
      - {series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="trouped", instance="m1", le="0.256"}', values: 0+1x120}
      - {series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="trouped", instance="m1", le="0.512"}', values: 0+2x120}
      - {series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="trouped", instance="m1", le="+Inf"}', values: 0+2x120}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="trouped", instance="m1"}', values: 0+10x120}
      - {series: 'etcd_server_quota_backend_bytes{job="trouped", instance="m1"}', values: 1200x120}
      - {series: 'process_open_fds{job="trouped", instance="m1"}', values: 900x120}
      - {series: 'process_max_fds{job="trouped", instance="m1"}', values: 1000x120}
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="TroupedLogSyncSlow", severity="warning"}', value: 1}
          - {labels: '{alertname="TroupedCommitSlow", severity="warning"}', value: 1}
          - {labels: '{alertname="TroupedDatabaseGrowsFast", severity="warning"}', value: 1}
          - {labels: '{alertname="TroupedFileDescriptors", severity="warning"}', value: 1}
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing", alertname=~"TroupedDatabase.*"})
        eval_time: 118m
        exp_samples:
          - {labels: '{alertname="TroupedDatabaseGrowsFast", severity="warning"}', value: 1}
          - {labels: '{alertname="TroupedDatabaseNearQuota", severity="warning"}', value: 1}
          - {labels: '{alertname="TroupedDatabaseFull", severity="critical"}', value: 1}

  - name: a backup that is behind, and one that no member writes
    interval: 1m
    input_series:
      - {series: 'up{job="trouped", instance="m1"}', values: 1x600}
      - {series: 'trouped_backup_archiving{job="a", instance="m1"}', values: 1x180}
      - {series: 'trouped_backup_archiving{job="a", instance="m2"}', values: 0x180}
      - {series: 'trouped_backup_lag_seconds{job="a", instance="m1"}', values: 0+60x180}
      - {series: 'trouped_backup_gaps_total{job="a", instance="m1"}', values: 0x140 1x40}
      - {series: 'trouped_backup_failures_total{job="a", instance="m1"}', values: 0+1x180}
      - {series: 'trouped_backup_archiving{job="b", instance="m1"}', values: 0x180}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 150m
        exp_samples:
          - {labels: '{alertname="TroupedBackupLags", job="a"}', value: 1}
          - {labels: '{alertname="TroupedBackupGap", job="a"}', value: 1}
          - {labels: '{alertname="TroupedBackupFails", job="a"}', value: 1}
          - {labels: '{alertname="TroupedBackupStopped", job="b"}', value: 1}

  - name: snapshots that have stopped, and ones that are rare by design
    interval: 1m
    input_series:
      - {series: 'up{job="trouped", instance="m1"}', values: 1x600}
      - {series: 'trouped_backup_archiving{job="a", instance="m1"}', values: 1x180}
      - {series: 'trouped_backup_snapshot_timestamp_seconds{job="a", instance="m1"}', values: 60x180}
      - {series: 'trouped_backup_snapshot_interval_seconds{job="a", instance="m1"}', values: 3600x180}
      - {series: 'trouped_backup_snapshot_timestamp_seconds{job="a", instance="m2"}', values: 0x180}
      - {series: 'trouped_backup_snapshot_interval_seconds{job="a", instance="m2"}', values: 3600x180}
      - {series: 'trouped_backup_archiving{job="c", instance="m1"}', values: 1x180}
      - {series: 'trouped_backup_snapshot_timestamp_seconds{job="c", instance="m1"}', values: 60x180}
      - {series: 'trouped_backup_snapshot_interval_seconds{job="c", instance="m1"}', values: 86400x180}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 150m
        exp_samples:
          - {labels: '{alertname="TroupedBackupSnapshotOld", job="a"}', value: 1}

  - name: actors that crash, are stuck or are overloaded
    interval: 1m
    input_series:
      - {series: 'up{job="trouped", instance="m1"}', values: 1x600}
      - {series: 'trouped_actor_restarts_total{instance="m1", actor="lessor"}', values: 0+1x60}
      - {series: 'trouped_actor_state{instance="m1", actor="lessor"}', values: 4x60}
      - {series: 'trouped_actor_current_message_seconds{instance="m1", actor="applier"}', values: 0+60x60}
      - {series: 'trouped_actor_frozen{instance="m1", actor="compactor"}', values: 1x60}
      - {series: 'trouped_actor_oldest_message_seconds{instance="m1", actor="applier"}', values: 0+60x60}
      - {series: 'trouped_actor_wait_seconds_bucket{instance="m1", actor="raft-node", le="0.268435456"}', values: 0+1x60}
      - {series: 'trouped_actor_wait_seconds_bucket{instance="m1", actor="raft-node", le="1.073741824"}', values: 0+2x60}
      - {series: 'trouped_actor_wait_seconds_bucket{instance="m1", actor="raft-node", le="+Inf"}', values: 0+2x60}
    promql_expr_test:
      - expr: count by (alertname, actor) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="TroupedActorRestarts", actor="lessor"}', value: 1}
          - {labels: '{alertname="TroupedActorDown", actor="lessor"}', value: 1}
          - {labels: '{alertname="TroupedActorStuck", actor="applier"}', value: 1}
          - {labels: '{alertname="TroupedActorStuck", actor="compactor"}', value: 1}
          - {labels: '{alertname="TroupedMailboxWaits", actor="applier"}', value: 1}
          - {labels: '{alertname="TroupedMailboxSlow", actor="raft-node"}', value: 1}
