# Unit tests for `promtool test rules`. Each fault begins at minute 20.
rule_files:
  - alerts.yml
evaluation_interval: 1m
tests:
  - input_series:
      - series: 'patroni_primary{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 1x19 0x40
      - series: 'patroni_standby_leader{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 0x60
      - series: 'patroni_primary{job="primacy",instance="db1:8008",scope="dr",name="db1"}'
        values: 0x60
      - series: 'patroni_standby_leader{job="primacy",instance="db1:8008",scope="dr",name="db1"}'
        values: 1x60
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyNoPrimary
        eval_time: 20m
      - alertname: PrimacyNoPrimary
        eval_time: 21m
        exp_alerts:
          - exp_labels: {job: primacy, scope: main, severity: critical}
            exp_annotations:
              summary: "Cluster main has no primary"
              description: "Run primacy list, which gives the reason."
              manual: /usr/share/primacy/docs/operations/runbook.md#no-leader-is-elected
  - input_series:
      - series: 'patroni_primary{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 1x60
      - series: 'patroni_primary{job="primacy",instance="db2:8008",scope="main",name="db2"}'
        values: 0x19 1x40
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyMultiplePrimaries
        eval_time: 20m
      - alertname: PrimacyMultiplePrimaries
        eval_time: 21m
        exp_alerts:
          - exp_labels: {job: primacy, scope: main, severity: critical}
            exp_annotations:
              summary: "Cluster main has more than one primary"
              description: "Stop one primary, save the logs and report a bug."
              manual: /usr/share/primacy/docs/operations/runbook.md#two-primaries
  - input_series:
      - series: 'up{job="primacy",instance="db1:8008"}'
        values: 1x19 0x40
      - series: 'up{job="other",instance="x"}'
        values: 0x60
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyTargetDown
        eval_time: 20m
      - alertname: PrimacyTargetDown
        eval_time: 21m
        exp_alerts:
          - exp_labels: {job: primacy, instance: "db1:8008", severity: critical}
            exp_annotations:
              summary: "The agent or proxy at db1:8008 does not answer"
              description: "Check the host, and the log of its service."
              manual: /usr/share/primacy/docs/operations/troubleshooting.md#the-agent-does-not-start
  - input_series:
      - series: 'primacy_needs_operator{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 0x19 1x40
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyNeedsOperator
        eval_time: 19m
      - alertname: PrimacyNeedsOperator
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: primacy, instance: "db1:8008", scope: main, name: db1, severity: critical}
            exp_annotations:
              summary: "main/db1 has stopped and needs an operator"
              description: "Run primacy list, which names the state."
              manual: /usr/share/primacy/docs/operations/runbook.md
  - input_series:
      - series: 'primacy_waits{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 0x19 1x40
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyMemberBlocked
        eval_time: 20m
      - alertname: PrimacyMemberBlocked
        eval_time: 21m
        exp_alerts:
          - exp_labels: {job: primacy, instance: "db1:8008", scope: main, name: db1, severity: critical}
            exp_annotations:
              summary: "main/db1 waits for other members or for disk space"
              description: "Read waits in GET /patroni."
              manual: /usr/share/primacy/docs/operations/runbook.md#primary-waits-for-synchronous-standbys
  - input_series:
      - series: 'patroni_postgres_running{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 1x19 0x40
      - series: 'patroni_postgres_running{job="primacy",instance="db2:8008",scope="main",name="db2"}'
        values: 0x60
      - series: 'patroni_postgres_state{job="primacy",instance="db2:8008",scope="main",name="db2"}'
        values: 4x60
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyPostgresDown
        eval_time: 24m
      - alertname: PrimacyPostgresDown
        eval_time: 25m
        exp_alerts:
          - exp_labels: {job: primacy, instance: "db1:8008", scope: main, name: db1, severity: warning}
            exp_annotations:
              summary: "PostgreSQL is not running on main/db1"
              description: "Read PostgreSQL's log."
              manual: /usr/share/primacy/docs/operations/troubleshooting.md#postgresql-does-not-start
  - input_series:
      - series: 'patroni_postgres_timeline{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 3x3 0x7 3x7 4x40
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyLeaderChanged
        eval_time: 19m
      - alertname: PrimacyLeaderChanged
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: primacy, scope: main, severity: info}
            exp_annotations:
              summary: "Cluster main has had a failover or switchover in the last 10 minutes"
              description: "Run primacy history, which shows any data loss."
              manual: /usr/share/primacy/docs/operations/troubleshooting.md#why-did-a-member-do-that
      - alertname: PrimacyLeaderChanged
        eval_time: 31m
  - input_series:
      - series: 'patroni_replica{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 1x60
      - series: 'patroni_postgres_streaming{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 1x19 0x40
      - series: 'patroni_xlog_replayed_location{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 9x60
      - series: 'patroni_replica{job="primacy",instance="db2:8008",scope="main",name="db2"}'
        values: 1x60
      - series: 'patroni_xlog_replayed_location{job="primacy",instance="db2:8008",scope="main",name="db2"}'
        values: 0+1x60
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyStandbyNotReplicating
        eval_time: 24m
      - alertname: PrimacyStandbyNotReplicating
        eval_time: 25m
        exp_alerts:
          - exp_labels: {job: primacy, instance: "db1:8008", scope: main, name: db1, severity: warning}
            exp_annotations:
              summary: "The standby main/db1 receives no WAL"
              description: "Read the standby's log."
              manual: /usr/share/primacy/docs/operations/troubleshooting.md#a-standby-does-not-stream
  - input_series:
      - series: 'primacy_lag_bytes{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 1000000x19 2000000000x40
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyStandbyLagging
        eval_time: 24m
      - alertname: PrimacyStandbyLagging
        eval_time: 25m
        exp_alerts:
          - exp_labels: {job: primacy, instance: "db1:8008", scope: main, name: db1, severity: warning}
            exp_annotations:
              summary: "The standby main/db1 is more than 1 GB behind"
              description: "Check its network and disk. It cannot be promoted while it lags."
              manual: /usr/share/primacy/docs/concepts/failover.md#which-standby-is-promoted
  - input_series:
      - series: 'patroni_primary{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 1x60
      - series: 'patroni_postgres_streaming{job="primacy",instance="db2:8008",scope="main",name="db2"}'
        values: 1x60
      - series: 'patroni_failover_priority{job="primacy",instance="db2:8008",scope="main",name="db2"}'
        values: 1x19 0x40
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyNoFailoverCandidate
        eval_time: 29m
      - alertname: PrimacyNoFailoverCandidate
        eval_time: 30m
        exp_alerts:
          - exp_labels: {job: primacy, scope: main, severity: warning}
            exp_annotations:
              summary: "Cluster main has no streaming standby that can be promoted"
              description: "Repair a standby or add one."
              manual: /usr/share/primacy/docs/operations/members.md
  - input_series:
      - series: 'patroni_dcs_last_seen{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 0+60x19 1140x40
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyEtcdUnreachable
        eval_time: 20m
      - alertname: PrimacyEtcdUnreachable
        eval_time: 21m
        exp_alerts:
          - exp_labels: {job: primacy, instance: "db1:8008", scope: main, name: db1, severity: warning}
            exp_annotations:
              summary: "main/db1 cannot reach etcd"
              description: "Run primacy doctor on that host."
              manual: /usr/share/primacy/docs/operations/doctor.md
  - input_series:
      - series: 'patroni_failsafe_mode_is_active{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 0x19 1x40
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyFailsafeActive
        eval_time: 20m
      - alertname: PrimacyFailsafeActive
        eval_time: 21m
        exp_alerts:
          - exp_labels: {job: primacy, instance: "db1:8008", scope: main, name: db1, severity: critical}
            exp_annotations:
              summary: "The primary main/db1 runs without etcd, so failover is impossible"
              description: "Restore etcd."
              manual: /usr/share/primacy/docs/concepts/failsafe.md#during-an-etcd-outage
  - input_series:
      - series: 'patroni_is_paused{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 0x19 1x40
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyMaintenanceMode
        eval_time: 49m
      - alertname: PrimacyMaintenanceMode
        eval_time: 50m
        exp_alerts:
          - exp_labels: {job: primacy, scope: main, severity: warning}
            exp_annotations:
              summary: "Cluster main is in maintenance mode, so failover is disabled"
              description: "Run primacy resume when the work is done."
              manual: /usr/share/primacy/docs/operations/maintenance.md#maintenance-mode
  - input_series:
      - series: 'patroni_pending_restart{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 0x19 1x40
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyRestartPending
        eval_time: 49m
      - alertname: PrimacyRestartPending
        eval_time: 50m
        exp_alerts:
          - exp_labels: {job: primacy, instance: "db1:8008", scope: main, name: db1, severity: info}
            exp_annotations:
              summary: "A changed parameter needs a restart of main/db1"
              description: "Run primacy restart --rolling --pending."
              manual: /usr/share/primacy/docs/operations/maintenance.md#rolling-restart
  - input_series:
      - series: 'primacy_guard_weak{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 0x19 1x40
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyFencingDegraded
        eval_time: 24m
      - alertname: PrimacyFencingDegraded
        eval_time: 25m
        exp_alerts:
          - exp_labels: {job: primacy, instance: "db1:8008", scope: main, name: db1, severity: warning}
            exp_annotations:
              summary: "Fencing is degraded on main/db1"
              description: "Read guard in GET /patroni."
              manual: /usr/share/primacy/docs/concepts/fencing.md#degraded-fencing
  - input_series:
      - series: 'primacy_opted_out{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 0x19 1x40
    interval: 1m
    alert_rule_test:
      - alertname: PrimacySynchronousCommitBypassed
        eval_time: 24m
      - alertname: PrimacySynchronousCommitBypassed
        eval_time: 25m
        exp_alerts:
          - exp_labels: {job: primacy, instance: "db1:8008", scope: main, name: db1, severity: warning}
            exp_annotations:
              summary: "Sessions or subscriptions on main/db1 bypass synchronous replication"
              description: "Run primacy doctor for the remedy."
              manual: /usr/share/primacy/docs/concepts/replication-modes.md#limits
  - input_series:
      - series: 'primacy_commit_library_missing{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 0x19 1x40
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyCommitLibraryMissing
        eval_time: 49m
      - alertname: PrimacyCommitLibraryMissing
        eval_time: 50m
        exp_alerts:
          - exp_labels: {job: primacy, instance: "db1:8008", scope: main, name: db1, severity: warning}
            exp_annotations:
              summary: "PostgreSQL runs without the commit library on main/db1"
              description: "A cancelled commit can succeed before it is replicated. Run primacy doctor for the remedy."
              manual: /usr/share/primacy/docs/concepts/replication-modes.md#the-commit-library
  - input_series:
      - series: 'primacy_checksum_failures_total{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 0x19 1x40
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyChecksumFailure
        eval_time: 19m
      - alertname: PrimacyChecksumFailure
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: primacy, instance: "db1:8008", scope: main, name: db1, severity: critical}
            exp_annotations:
              summary: "PostgreSQL has read a corrupted page on main/db1"
              description: "Run primacy doctor on that host."
              manual: /usr/share/primacy/docs/operations/doctor.md
  - input_series:
      - series: 'primacy_connections{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 50x19 95x40
      - series: 'primacy_connection_limit{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 100x60
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyConnectionsNearLimit
        eval_time: 21m
      - alertname: PrimacyConnectionsNearLimit
        eval_time: 22m
        exp_alerts:
          - exp_labels: {job: primacy, instance: "db1:8008", scope: main, name: db1, severity: warning}
            exp_annotations:
              summary: "PostgreSQL uses at least 90% of its connections on main/db1"
              description: "End idle sessions, or lower the pool sizes."
              manual: /usr/share/primacy/docs/operations/troubleshooting.md#too-many-connections
  - input_series:
      - series: 'primacy_connections{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 95x19 100x40
      - series: 'primacy_connection_limit{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 100x60
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyConnectionsExhausted
        eval_time: 19m
      - alertname: PrimacyConnectionsExhausted
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: primacy, instance: "db1:8008", scope: main, name: db1, severity: critical}
            exp_annotations:
              summary: "PostgreSQL refuses new connections on main/db1"
              description: "End idle sessions, or lower the pool sizes."
              manual: /usr/share/primacy/docs/operations/troubleshooting.md#too-many-connections
  - input_series:
      - series: 'primacy_lock_wait_seconds{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 40x60
      - series: 'primacy_lock_waiting_sessions{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 1x19 8x40
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyLockQueue
        eval_time: 19m
      - alertname: PrimacyLockQueue
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: primacy, instance: "db1:8008", scope: main, name: db1, severity: warning}
            exp_annotations:
              summary: "Sessions have waited 30 seconds for a lock on main/db1"
              description: "Run primacy doctor, which names the blocking session."
              manual: /usr/share/primacy/docs/operations/troubleshooting.md#sessions-wait-for-a-lock
  - input_series:
      - series: 'primacy_slot_retained_bytes{job="primacy",instance="db1:8008",scope="main",name="db1",slot="cdc"}'
        values: 1500000000x60
      - series: 'primacy_slot_active{job="primacy",instance="db1:8008",scope="main",name="db1",slot="cdc"}'
        values: 1x19 0x40
      - series: 'primacy_max_wal_size_bytes{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 1073741824x60
      - series: 'patroni_primary{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 1x60
    interval: 1m
    alert_rule_test:
      - alertname: PrimacySlotRetainsWal
        eval_time: 29m
      - alertname: PrimacySlotRetainsWal
        eval_time: 30m
        exp_alerts:
          - exp_labels: {job: primacy, instance: "db1:8008", scope: main, name: db1, slot: cdc, severity: warning}
            exp_annotations:
              summary: "The slot cdc retains much WAL on main/db1"
              description: "Start its consumer, or drop the slot."
              manual: /usr/share/primacy/docs/operations/troubleshooting.md#a-slot-retains-wal
  - input_series:
      - series: 'primacy_transaction_id_age{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 900000000x19 1100000000x40
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyTransactionIdAge
        eval_time: 29m
      - alertname: PrimacyTransactionIdAge
        eval_time: 30m
        exp_alerts:
          - exp_labels: {job: primacy, scope: main, severity: critical}
            exp_annotations:
              summary: "Cluster main approaches a transaction ID wraparound"
              description: "Run primacy doctor, which names the database and the cause."
              manual: /usr/share/primacy/docs/operations/troubleshooting.md#transaction-id-wraparound
  - input_series:
      - series: 'primacy_replay_stalled_seconds{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 0x19 70x40
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyReplayStalled
        eval_time: 19m
      - alertname: PrimacyReplayStalled
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: primacy, instance: "db1:8008", scope: main, name: db1, severity: warning}
            exp_annotations:
              summary: "The standby main/db1 receives WAL, but replays none"
              description: "End the conflicting queries, or restart its PostgreSQL."
              manual: /usr/share/primacy/docs/operations/troubleshooting.md#a-standby-does-not-replay
  - input_series:
      - series: 'primacy_archive_error{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 0x19 1x40
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyArchiveFailing
        eval_time: 24m
      - alertname: PrimacyArchiveFailing
        eval_time: 25m
        exp_alerts:
          - exp_labels: {job: primacy, instance: "db1:8008", scope: main, name: db1, severity: critical}
            exp_annotations:
              summary: "WAL archiving fails on main/db1"
              description: "Read archive in GET /patroni."
              manual: /usr/share/primacy/docs/operations/backups.md#monitoring
  - input_series:
      - series: 'primacy_backup_overdue{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 0x19 1x70
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyBackupOverdue
        eval_time: 79m
      - alertname: PrimacyBackupOverdue
        eval_time: 80m
        exp_alerts:
          - exp_labels: {job: primacy, scope: main, severity: critical}
            exp_annotations:
              summary: "Cluster main has no recent backup"
              description: "Run primacy backup run."
              manual: /usr/share/primacy/docs/operations/backups.md#monitoring
  - input_series:
      - series: 'primacy_backup_failures{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 0x19 1x70
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyBackupFailing
        eval_time: 34m
      - alertname: PrimacyBackupFailing
        eval_time: 35m
        exp_alerts:
          - exp_labels: {job: primacy, scope: main, severity: warning}
            exp_annotations:
              summary: "The last backup of cluster main has failed"
              description: "Run primacy doctor for the cause."
              manual: /usr/share/primacy/docs/operations/backups.md#monitoring
  - input_series:
      - series: 'primacy_backup_repository_error{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 0x19 1x70
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyBackupRepositoryError
        eval_time: 34m
      - alertname: PrimacyBackupRepositoryError
        eval_time: 35m
        exp_alerts:
          - exp_labels: {job: primacy, instance: "db1:8008", scope: main, name: db1, severity: warning}
            exp_annotations:
              summary: "main/db1 cannot use the backup repository"
              description: "Mount the repository or repair the access."
              manual: /usr/share/primacy/docs/operations/backups.md#monitoring
  - input_series:
      - series: 'primacy_backup_verification_failures{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 0x19 1x70
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyBackupVerificationFailed
        eval_time: 24m
      - alertname: PrimacyBackupVerificationFailed
        eval_time: 25m
        exp_alerts:
          - exp_labels: {job: primacy, scope: main, severity: critical}
            exp_annotations:
              summary: "A test restore of cluster main has failed"
              description: "Run primacy doctor for the cause."
              manual: /usr/share/primacy/docs/operations/backups.md#monitoring
  - input_series:
      - series: 'primacy_backup_gap{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 0x19 1x70
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyBackupGap
        eval_time: 20m
      - alertname: PrimacyBackupGap
        eval_time: 21m
        exp_alerts:
          - exp_labels: {job: primacy, scope: main, severity: critical}
            exp_annotations:
              summary: "The newest commits of cluster main cannot be recovered from its backups"
              description: "Run primacy doctor for the cause."
              manual: /usr/share/primacy/docs/operations/backups.md#monitoring
  - input_series:
      - series: 'primacy_backup_other_writer{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 0x19 1x70
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyBackupOtherWriter
        eval_time: 20m
      - alertname: PrimacyBackupOtherWriter
        eval_time: 21m
        exp_alerts:
          - exp_labels: {job: primacy, scope: main, severity: critical}
            exp_annotations:
              summary: "Another cluster writes to the backups of cluster main"
              description: "Move this cluster to a new stanza."
              manual: /usr/share/primacy/docs/operations/backups.md#two-clusters-in-one-stanza
  - input_series:
      - series: 'primacy_backup_recent_gap{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 0x19 1x70
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyBackupRecentGap
        eval_time: 20m
      - alertname: PrimacyBackupRecentGap
        eval_time: 21m
        exp_alerts:
          - exp_labels: {job: primacy, scope: main, severity: warning}
            exp_annotations:
              summary: "A recent period of cluster main cannot be recovered from its backups"
              description: "Run primacy doctor for the cause."
              manual: /usr/share/primacy/docs/operations/backups.md#monitoring
  - input_series:
      - series: 'primacy_backup_damaged{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 0x19 1x70
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyBackupDamaged
        eval_time: 20m
      - alertname: PrimacyBackupDamaged
        eval_time: 21m
        exp_alerts:
          - exp_labels: {job: primacy, scope: main, severity: warning}
            exp_annotations:
              summary: "The backup repository of cluster main has damaged files"
              description: "Run primacy doctor for the cause."
              manual: /usr/share/primacy/docs/operations/backups.md#monitoring
  - input_series:
      - series: 'primacy_etcd_has_quorum{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 1x19 0x40
      - series: 'primacy_etcd_has_quorum{job="primacy",instance="db2:8008",scope="main",name="db2"}'
        values: 0x60
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyEtcdNoQuorum
        eval_time: 20m
      - alertname: PrimacyEtcdNoQuorum
        eval_time: 21m
        exp_alerts:
          - exp_labels: {job: primacy, scope: main, severity: critical}
            exp_annotations:
              summary: "The etcd of cluster main has no quorum"
              description: "Start the missing hosts, or recover etcd."
              manual: /usr/share/primacy/docs/operations/managed-etcd.md#recovering-from-a-lost-quorum
  - input_series:
      - series: 'primacy_commits_alone{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 0x9 1x9
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyCommitsAlone
        eval_time: 9m
      - alertname: PrimacyCommitsAlone
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: primacy, instance: "db1:8008", scope: main, name: db1, severity: critical}
            exp_annotations:
              summary: "The primary of cluster main commits without a standby"
              description: "The loss of its disk would lose commits, and no standby can take over. Run primacy doctor."
              manual: /usr/share/primacy/docs/concepts/replication-modes.md#when-no-standby-is-available
  - input_series:
      - series: 'primacy_commits_reach_other_site{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 1x9 0x1 1x7 0x40
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyCommitsStayInSite
        eval_time: 12m
      - alertname: PrimacyCommitsStayInSite
        eval_time: 22m
        exp_alerts:
          - exp_labels: {job: primacy, instance: "db1:8008", scope: main, name: db1, severity: warning}
            exp_annotations:
              summary: "The commits of cluster main do not reach another site"
              description: "The loss of the primary's site would need an operator. Run primacy doctor."
              manual: /usr/share/primacy/docs/operations/sites.md#when-the-other-sites-are-down
  - input_series:
      - series: 'primacy_etcd_healthy{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 1x19 0x40
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyEtcdMemberUnhealthy
        eval_time: 24m
      - alertname: PrimacyEtcdMemberUnhealthy
        eval_time: 25m
        exp_alerts:
          - exp_labels: {job: primacy, instance: "db1:8008", scope: main, name: db1, severity: warning}
            exp_annotations:
              summary: "The etcd member on main/db1 is unhealthy"
              description: "Run primacy etcd status."
              manual: /usr/share/primacy/docs/operations/managed-etcd.md#the-etcd-process
  - input_series:
      - series: 'primacy_etcd_alarm{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 0x19 1x40
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyEtcdAlarm
        eval_time: 20m
      - alertname: PrimacyEtcdAlarm
        eval_time: 21m
        exp_alerts:
          - exp_labels: {job: primacy, scope: main, severity: critical}
            exp_annotations:
              summary: "An alarm blocks writes to the etcd of cluster main"
              description: "Run primacy etcd status."
              manual: /usr/share/primacy/docs/operations/managed-etcd.md#automatic-maintenance
  - input_series:
      - series: 'primacy_pgbouncer_failing{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 0x19 1x40
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyPgBouncerFailing
        eval_time: 20m
      - alertname: PrimacyPgBouncerFailing
        eval_time: 21m
        exp_alerts:
          - exp_labels: {job: primacy, instance: "db1:8008", scope: main, name: db1, severity: warning}
            exp_annotations:
              summary: "main/db1 cannot pause or repoint a PgBouncer"
              description: "Read the agent's log, which names the instance and the reason."
              manual: /usr/share/primacy/docs/operations/pgbouncer.md#troubleshooting
  - input_series:
      - series: 'primacy_pgbouncer_paused{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 0x19 1x40
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyPgBouncerPaused
        eval_time: 21m
      - alertname: PrimacyPgBouncerPaused
        eval_time: 22m
        exp_alerts:
          - exp_labels: {job: primacy, scope: main, severity: critical}
            exp_annotations:
              summary: "A PgBouncer of cluster main has been paused for 2 minutes"
              description: "Resume it in its admin console."
              manual: /usr/share/primacy/docs/operations/pgbouncer.md#troubleshooting
  - input_series:
      - series: 'primacy_proxy_pooler_failing{job="primacy-proxy",instance="app1:8009",scope="main"}'
        values: 0x19 1x40
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyPoolerFailing
        eval_time: 20m
      - alertname: PrimacyPoolerFailing
        eval_time: 21m
        exp_alerts:
          - exp_labels: {job: primacy-proxy, instance: "app1:8009", scope: main, severity: critical}
            exp_annotations:
              summary: "The pooler at app1:8009 does not run, or does not follow the cluster"
              description: "Run primacy doctor, and read the proxy's log."
              manual: /usr/share/primacy/docs/operations/pooler.md#monitoring
  - input_series:
      - series: 'primacy_proxy_route_available{job="primacy-proxy",instance="app1:8009",scope="main",port="read_write"}'
        values: 1x19 0x40
      - series: 'primacy_proxy_route_available{job="primacy-proxy",instance="app1:8009",scope="main",port="read_only"}'
        values: 0x60
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyProxyNoPrimary
        eval_time: 20m
      - alertname: PrimacyProxyNoPrimary
        eval_time: 21m
        exp_alerts:
          - exp_labels: {job: primacy-proxy, instance: "app1:8009", scope: main, port: read_write, severity: critical}
            exp_annotations:
              summary: "The proxy at app1:8009 has no route to a primary"
              description: "Check that it reaches the members' REST API and PostgreSQL."
              manual: /usr/share/primacy/docs/operations/proxy.md#running-it
  - input_series:
      - series: 'primacy_proxy_sessions_refused_total{instance="app1:8009",port="read_write",reason="limit"}'
        values: 7x19 8+1x40
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyProxyRefusesClients
        eval_time: 19m
      - alertname: PrimacyProxyRefusesClients
        eval_time: 20m
        exp_alerts:
          - exp_labels: {instance: "app1:8009", reason: limit, severity: warning}
            exp_annotations:
              summary: "The proxy at app1:8009 has refused clients (limit)"
              description: "Raise max_connections or hold_timeout."
              manual: /usr/share/primacy/docs/operations/proxy.md#settings
  - input_series:
      - series: 'primacy_proxy_sessions{job="primacy-proxy",instance="app1:8009",scope="main",port="read_write"}'
        values: 50x60
      - series: 'primacy_proxy_sessions{job="primacy-proxy",instance="app1:8009",scope="main",port="read_only"}'
        values: 40x19 45x40
      - series: 'primacy_proxy_max_connections{job="primacy-proxy",instance="app1:8009",scope="main"}'
        values: 100x60
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyProxyNearLimit
        eval_time: 24m
      - alertname: PrimacyProxyNearLimit
        eval_time: 25m
        exp_alerts:
          - exp_labels: {job: primacy-proxy, instance: "app1:8009", scope: main, severity: warning}
            exp_annotations:
              summary: "The proxy at app1:8009 uses more than 90% of its connection limit"
              description: "Raise max_connections."
              manual: /usr/share/primacy/docs/operations/proxy.md#settings
  - input_series:
      - series: 'primacy_proxy_store_reachable{job="primacy-proxy",instance="app1:8009",scope="main"}'
        values: 1x19 0x40
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyProxyEtcdUnreachable
        eval_time: 24m
      - alertname: PrimacyProxyEtcdUnreachable
        eval_time: 25m
        exp_alerts:
          - exp_labels: {job: primacy-proxy, instance: "app1:8009", scope: main, severity: warning}
            exp_annotations:
              summary: "The proxy at app1:8009 cannot reach etcd"
              description: "Restore its access to etcd. It follows the agents meanwhile."
              manual: /usr/share/primacy/docs/operations/proxy.md#guarantees
  - input_series:
      - series: 'primacy_disk_headroom_bytes{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 500x19 99x40
      - series: 'primacy_disk_capacity_bytes{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 1000x60
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyDiskLow
        eval_time: 20m
      - alertname: PrimacyDiskLow
        eval_time: 21m
        exp_alerts:
          - exp_labels: {job: primacy, instance: "db1:8008", scope: main, name: db1, severity: warning}
            exp_annotations:
              summary: "A volume is nearly full on main/db1"
              description: "Enlarge it or delete data before writes stop."
              manual: /usr/share/primacy/docs/operations/storage.md#full-volumes
  - input_series:
      - series: 'primacy_disk_full{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 0x19 1x40
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyDiskFull
        eval_time: 20m
      - alertname: PrimacyDiskFull
        eval_time: 21m
        exp_alerts:
          - exp_labels: {job: primacy, instance: "db1:8008", scope: main, name: db1, severity: critical}
            exp_annotations:
              summary: "A full volume stops writes on main/db1"
              description: "Enlarge it or delete data."
              manual: /usr/share/primacy/docs/operations/runbook.md#disks-are-full
  - input_series:
      - series: 'primacy_standing_errors{job="primacy",instance="db1:8008",scope="main",name="db1"}'
        values: 0x19 1x40
    interval: 1m
    alert_rule_test:
      - alertname: PrimacyStandingError
        eval_time: 24m
      - alertname: PrimacyStandingError
        eval_time: 25m
        exp_alerts:
          - exp_labels: {job: primacy, instance: "db1:8008", scope: main, name: db1, severity: warning}
            exp_annotations:
              summary: "The agent keeps reporting an error on main/db1"
              description: "Run primacy doctor."
              manual: /usr/share/primacy/docs/operations/doctor.md#standing-errors
