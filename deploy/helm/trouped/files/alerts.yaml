# Prometheus alerts for members whose scrape job has "trouped" in its name. The labels `instance` and
# `pod` identify a member; all other labels identify its cluster. After a change, run:
# promtool test rules tests/testdata/alerts.test.yaml, and `make manifest` for the chart's copy.
groups:
  # The findings of `troupectl doctor`. Every member reports those of the whole cluster. The groups
  # below overlap with them, but also cover longer periods.
  - name: trouped-findings
    rules:
      - alert: TroupedFindingCritical
        expr: max without (instance, pod) (trouped_findings{severity="critical"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Requests fail or data is at risk; `troupectl doctor` says why, and what to do.
          description: "{{ $labels.job }}: {{ $labels.kind }} {{ $labels.member }}"

      - alert: TroupedFindingWarning
        expr: max without (instance, pod) (trouped_findings{severity="warning"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The cluster is degraded; `troupectl doctor` says why, and what to do.
          description: "{{ $labels.job }}: {{ $labels.kind }} {{ $labels.member }}"

  - name: trouped-cluster
    rules:
      - alert: TroupedMemberDown
        expr: up{job=~".*trouped.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A member cannot be scraped.
          description: "{{ $labels.instance }} of {{ $labels.job }} has not answered for 5 minutes."

      # A pod that cannot be scheduled is no target at all, so it has no `up` of 0. Replace the 1
      # with the number of members, as the chart does.
      - alert: TroupedTargetsMissing
        expr: >-
          (count by (job, namespace) (up{job=~".*trouped.*"}) or 0 * absent(up{job=~".*trouped.*"}))
          < 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Members have vanished from service discovery, so the other alerts cannot see them.
          description: "{{ $value }} targets are left."

      # Learners and read replicas do not count, and a job of only those has no quorum to lose.
      - alert: TroupedQuorumLost
        expr: >-
          sum without (instance, pod) (up{job=~".*trouped.*"} * trouped_is_voter or up{job=~".*trouped.*"})
          < (min without (instance, pod) (
            trouped_voters or count without (instance, pod) (up{job=~".*trouped.*"})
          ) + 1) / 2
          and count without (instance, pod) (
            up{job=~".*trouped.*"} unless last_over_time(trouped_is_voter[1d]) == 0
          )
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: A majority of the voters is not reachable, so the cluster cannot accept writes.
          description: "{{ $value }} voters of {{ $labels.job }} are left."

      - alert: TroupedNoLeader
        expr: etcd_server_has_leader{job=~".*trouped.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A member has no leader, so it can serve only serializable reads.
          description: "{{ $labels.instance }} of {{ $labels.job }} has had no leader for a minute."

      - alert: TroupedLeaderChanges
        expr: >-
          max without (instance, pod) (
            increase(etcd_server_leader_changes_seen_total{job=~".*trouped.*"}[15m])
          ) >= 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The leader changes frequently, usually because of a slow disk, network or machine.
          description: "{{ $labels.job }}: {{ $value | humanize }} changes in 15 minutes."

      - alert: TroupedPeerUnreachable
        expr: etcd_network_active_peers{job=~".*trouped.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A member cannot reach one of its peers.
          description: "{{ $labels.instance }} of {{ $labels.job }} cannot reach {{ $labels.Remote }}."

      - alert: TroupedPeerSlow
        expr: >-
          histogram_quantile(0.99,
            rate(etcd_network_peer_round_trip_time_seconds_bucket{job=~".*trouped.*"}[5m])
          ) > 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Round trips between members are slow.
          description: "{{ $labels.instance }} to {{ $labels.To }}: {{ $value | humanizeDuration }} (p99)."

      - alert: TroupedProposalsFail
        expr: rate(etcd_server_proposals_failed_total{job=~".*trouped.*"}[15m]) > 5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Raft proposals are failing, usually because there is no leader.
          description: "{{ $labels.instance }} of {{ $labels.job }}: {{ $value | humanize }} per second."

      - alert: TroupedRequestsFail
        expr: >-
          sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total{job=~".*trouped.*",
            grpc_type="unary", grpc_code=~"Unknown|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m]))
          / sum without (grpc_type, grpc_code) (
            rate(grpc_server_handled_total{job=~".*trouped.*", grpc_type="unary"}[5m])
          ) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Many requests are failing with server-side errors.
          description: "{{ $labels.instance }}: {{ $value | humanizePercentage }} of {{ $labels.grpc_method }}."

      - alert: TroupedRequestsSlow
        expr: >-
          histogram_quantile(0.99, sum without (success) (
            rate(etcd_server_request_duration_seconds_bucket{job=~".*trouped.*"}[5m])
          )) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Requests are slow; `troupectl explain` shows where the time goes.
          description: "{{ $labels.instance }}: {{ $labels.type }} takes {{ $value | humanizeDuration }} (p99)."

  - name: trouped-disk
    rules:
      - alert: TroupedLogSyncSlow
        expr: >-
          histogram_quantile(0.99,
            rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*trouped.*"}[5m])
          ) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Syncing the Raft log to disk is slow, which delays every write.
          description: "{{ $labels.instance }} of {{ $labels.job }}: {{ $value | humanizeDuration }} (p99)."

      - alert: TroupedCommitSlow
        expr: >-
          histogram_quantile(0.99,
            rate(etcd_disk_backend_commit_duration_seconds_bucket{job=~".*trouped.*"}[5m])
          ) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Database commits are slow.
          description: "{{ $labels.instance }} of {{ $labels.job }}: {{ $value | humanizeDuration }} (p99)."

      # The quota applies to the bytes in use, because space freed by compaction is reused.
      - alert: TroupedDatabaseNearQuota
        expr: >-
          etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*trouped.*"}
          / etcd_server_quota_backend_bytes{job=~".*trouped.*"} > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The database is close to its quota. Compact, or raise --quota-backend-bytes.
          description: "{{ $labels.instance }} of {{ $labels.job }} has used {{ $value | humanizePercentage }}."

      - alert: TroupedDatabaseFull
        expr: >-
          etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*trouped.*"}
          / etcd_server_quota_backend_bytes{job=~".*trouped.*"} > 0.95
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The database is about to refuse writes. Compact now, then disarm the alarm.
          description: "{{ $labels.instance }} of {{ $labels.job }} has used {{ $value | humanizePercentage }}."

      - alert: TroupedDatabaseGrowsFast
        expr: >-
          predict_linear(etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*trouped.*"}[4h], 4 * 3600)
          > etcd_server_quota_backend_bytes{job=~".*trouped.*"}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The database will reach its quota within four hours at its current growth rate.
          description: "{{ $labels.instance }} of {{ $labels.job }} would have {{ $value | humanize1024 }}B then."

      - alert: TroupedFileDescriptors
        expr: process_open_fds{job=~".*trouped.*"} / process_max_fds{job=~".*trouped.*"} > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A member is running out of file descriptors and will soon refuse clients.
          description: "{{ $labels.instance }} of {{ $labels.job }} has used {{ $value | humanizePercentage }}."

  # Only members with --backup-url have these metrics.
  - name: trouped-backup
    rules:
      - alert: TroupedBackupLags
        expr: trouped_backup_lag_seconds > 60
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Recent writes are not backed up; `troupectl state archiver` shows why.
          description: "{{ $labels.instance }} of {{ $labels.job }}: the backup is {{ $value | humanizeDuration }} behind."

      - alert: TroupedBackupStopped
        expr: sum without (instance, pod) (trouped_backup_archiving) == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No member writes the backup; set --backup-url on every member.
          description: "{{ $labels.job }} has no leader with --backup-url."

      - alert: TroupedBackupSnapshotOld
        expr: >-
          time() - trouped_backup_snapshot_timestamp_seconds
          > 2 * trouped_backup_snapshot_interval_seconds
          and trouped_backup_snapshot_timestamp_seconds > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Full snapshots have stopped, so a restore takes ever longer; `troupectl state archiver` shows why.
          description: "{{ $labels.instance }} of {{ $labels.job }}: the newest snapshot is {{ $value | humanizeDuration }} old."

      - alert: TroupedBackupGap
        expr: increase(trouped_backup_gaps_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: Some revisions cannot be restored; `troupectl backup list` shows which.
          description: "{{ $labels.instance }} of {{ $labels.job }} has started a new chain."

      - alert: TroupedBackupFails
        expr: increase(trouped_backup_failures_total[90m]) > 0
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: Uploads, snapshots, deletions or a follower's checks keep failing; the member's log shows why.
          description: "{{ $labels.instance }} of {{ $labels.job }}: {{ $value | humanize }} failures in 90 minutes."

  - name: trouped-actors
    rules:
      - alert: TroupedActorRestarts
        expr: increase(trouped_actor_restarts_total[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: An actor keeps restarting; `troupectl crash list` shows why.
          description: "{{ $labels.actor }} of {{ $labels.instance }}: {{ $value | humanize }} restarts in 15 minutes."

      - alert: TroupedActorDown
        expr: trouped_actor_state != 2
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: An actor is not running; `troupectl tree` shows why.
          description: "{{ $labels.actor }} of {{ $labels.instance }} is in state {{ $value }}."

      # The supervisor restarts stuck actors. This alert covers the cases that it tolerates: a long
      # operation, or a process that was stopped on purpose.
      - alert: TroupedActorStuck
        expr: trouped_actor_current_message_seconds > 30 or trouped_actor_frozen == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: An actor is frozen or busy with a single message; `troupectl peek` shows which.
          description: "{{ $labels.actor }} of {{ $labels.instance }} has made no progress for a minute."

      - alert: TroupedMailboxWaits
        expr: trouped_actor_oldest_message_seconds > 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: An actor's mailbox has a backlog; `troupectl peek` shows the queued messages.
          description: "{{ $labels.actor }} of {{ $labels.instance }}: the oldest message has waited {{ $value | humanizeDuration }}."

      - alert: TroupedMailboxSlow
        expr: histogram_quantile(0.99, rate(trouped_actor_wait_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: An actor is overloaded.
          description: "{{ $labels.actor }} of {{ $labels.instance }}: messages wait {{ $value | humanizeDuration }} (p99)."
