# Prometheus alert rules for Primacy. `manual` is a page of Primacy's manual that has the remedy.
# PrimacyTargetDown expects the names of the scrape jobs to begin with `primacy`.
groups:
  - name: primacy
    rules:
      - alert: PrimacyNoPrimary
        expr: sum by (job, scope) (patroni_primary + patroni_standby_leader) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Cluster {{ $labels.scope }} has no primary"
          description: "Run primacy list, which gives the reason."
          manual: /usr/share/primacy/docs/operations/runbook.md#no-leader-is-elected
      - alert: PrimacyMultiplePrimaries
        expr: sum by (job, scope) (patroni_primary) > 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Cluster {{ $labels.scope }} has more than one primary"
          description: "Stop one primary, save the logs and report a bug."
          manual: /usr/share/primacy/docs/operations/runbook.md#two-primaries
      - alert: PrimacyTargetDown
        expr: up{job=~"primacy.*"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The agent or proxy at {{ $labels.instance }} does not answer"
          description: "Check the host, and the log of its service."
          manual: /usr/share/primacy/docs/operations/troubleshooting.md#the-agent-does-not-start
      - alert: PrimacyNeedsOperator
        expr: primacy_needs_operator == 1
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.scope }}/{{ $labels.name }} has stopped and needs an operator"
          description: "Run primacy list, which names the state."
          manual: /usr/share/primacy/docs/operations/runbook.md
      - alert: PrimacyMemberBlocked
        expr: primacy_waits == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.scope }}/{{ $labels.name }} waits for other members or for disk space"
          description: "Read waits in GET /patroni."
          manual: /usr/share/primacy/docs/operations/runbook.md#primary-waits-for-synchronous-standbys
      - alert: PrimacyPostgresDown
        expr: patroni_postgres_running == 0 unless patroni_postgres_state == 4
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "PostgreSQL is not running on {{ $labels.scope }}/{{ $labels.name }}"
          description: "Read PostgreSQL's log."
          manual: /usr/share/primacy/docs/operations/troubleshooting.md#postgresql-does-not-start
      - alert: PrimacyLeaderChanged
        expr: |
          max by (job, scope) (patroni_postgres_timeline)
          > (max by (job, scope) (max_over_time(patroni_postgres_timeline[1h] offset 10m)) > 0)
        labels:
          severity: info
        annotations:
          summary: "Cluster {{ $labels.scope }} has had a failover or switchover in the last 10 minutes"
          description: "Run primacy history, which shows any data loss."
          manual: /usr/share/primacy/docs/operations/troubleshooting.md#why-did-a-member-do-that
      - alert: PrimacyStandbyNotReplicating
        expr: |
          patroni_replica == 1
          unless patroni_postgres_streaming == 1
          unless changes(patroni_xlog_replayed_location[5m]) > 0
          unless (primacy_lag_bytes == 0 and patroni_postgres_in_archive_recovery == 1)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The standby {{ $labels.scope }}/{{ $labels.name }} receives no WAL"
          description: "Read the standby's log."
          manual: /usr/share/primacy/docs/operations/troubleshooting.md#a-standby-does-not-stream
      - alert: PrimacyStandbyLagging
        expr: primacy_lag_bytes > 1e9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The standby {{ $labels.scope }}/{{ $labels.name }} is more than 1 GB behind"
          description: "Check its network and disk. It cannot be promoted while it lags."
          manual: /usr/share/primacy/docs/concepts/failover.md#which-standby-is-promoted
      - alert: PrimacyNoFailoverCandidate
        expr: |
          (sum by (job, scope) (patroni_primary) > 0)
          unless count by (job, scope) (patroni_postgres_streaming == 1 and patroni_failover_priority > 0)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.scope }} has no streaming standby that can be promoted"
          description: "Repair a standby or add one."
          manual: /usr/share/primacy/docs/operations/members.md
      - alert: PrimacyEtcdUnreachable
        expr: timestamp(patroni_dcs_last_seen) - patroni_dcs_last_seen > 30
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.scope }}/{{ $labels.name }} cannot reach etcd"
          description: "Run primacy doctor on that host."
          manual: /usr/share/primacy/docs/operations/doctor.md
      - alert: PrimacyFailsafeActive
        expr: patroni_failsafe_mode_is_active == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The primary {{ $labels.scope }}/{{ $labels.name }} runs without etcd, so failover is impossible"
          description: "Restore etcd."
          manual: /usr/share/primacy/docs/concepts/failsafe.md#during-an-etcd-outage
      - alert: PrimacyMaintenanceMode
        expr: max by (job, scope) (patroni_is_paused) == 1
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.scope }} is in maintenance mode, so failover is disabled"
          description: "Run primacy resume when the work is done."
          manual: /usr/share/primacy/docs/operations/maintenance.md#maintenance-mode
      - alert: PrimacyRestartPending
        expr: patroni_pending_restart == 1
        for: 30m
        labels:
          severity: info
        annotations:
          summary: "A changed parameter needs a restart of {{ $labels.scope }}/{{ $labels.name }}"
          description: "Run primacy restart --rolling --pending."
          manual: /usr/share/primacy/docs/operations/maintenance.md#rolling-restart
      - alert: PrimacyFencingDegraded
        expr: primacy_guard_weak == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Fencing is degraded on {{ $labels.scope }}/{{ $labels.name }}"
          description: "Read guard in GET /patroni."
          manual: /usr/share/primacy/docs/concepts/fencing.md#degraded-fencing
      - alert: PrimacySynchronousCommitBypassed
        expr: primacy_opted_out > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Sessions or subscriptions on {{ $labels.scope }}/{{ $labels.name }} bypass synchronous replication"
          description: "Run primacy doctor for the remedy."
          manual: /usr/share/primacy/docs/concepts/replication-modes.md#limits
      - alert: PrimacyCommitsAlone
        expr: primacy_commits_alone == 1
        labels:
          severity: critical
        annotations:
          summary: "The primary of cluster {{ $labels.scope }} commits without a standby"
          description: "The loss of its disk would lose commits, and no standby can take over. Run primacy doctor."
          manual: /usr/share/primacy/docs/concepts/replication-modes.md#when-no-standby-is-available
      - alert: PrimacyCommitsStayInSite
        expr: primacy_commits_reach_other_site == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The commits of cluster {{ $labels.scope }} do not reach another site"
          description: "The loss of the primary's site would need an operator. Run primacy doctor."
          manual: /usr/share/primacy/docs/operations/sites.md#when-the-other-sites-are-down
      - alert: PrimacyDiskLow
        expr: primacy_disk_headroom_bytes < clamp_max(primacy_disk_capacity_bytes / 10, 100 * 2^30)
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A volume is nearly full on {{ $labels.scope }}/{{ $labels.name }}"
          description: "Enlarge it or delete data before writes stop."
          manual: /usr/share/primacy/docs/operations/storage.md#full-volumes
      - alert: PrimacyDiskFull
        expr: primacy_disk_full == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "A full volume stops writes on {{ $labels.scope }}/{{ $labels.name }}"
          description: "Enlarge it or delete data."
          manual: /usr/share/primacy/docs/operations/runbook.md#disks-are-full
      - alert: PrimacyStandingError
        expr: primacy_standing_errors > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The agent keeps reporting an error on {{ $labels.scope }}/{{ $labels.name }}"
          description: "Run primacy doctor."
          manual: /usr/share/primacy/docs/operations/doctor.md#standing-errors
      - alert: PrimacyCommitLibraryMissing
        expr: primacy_commit_library_missing == 1
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "PostgreSQL runs without the commit library on {{ $labels.scope }}/{{ $labels.name }}"
          description: "A cancelled commit can succeed before it is replicated. Run primacy doctor for the remedy."
          manual: /usr/share/primacy/docs/concepts/replication-modes.md#the-commit-library
      - alert: PrimacyChecksumFailure
        expr: primacy_checksum_failures_total > 0
        labels:
          severity: critical
        annotations:
          summary: "PostgreSQL has read a corrupted page on {{ $labels.scope }}/{{ $labels.name }}"
          description: "Run primacy doctor on that host."
          manual: /usr/share/primacy/docs/operations/doctor.md
      - alert: PrimacyConnectionsNearLimit
        expr: primacy_connections / primacy_connection_limit >= 0.9
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "PostgreSQL uses at least 90% of its connections on {{ $labels.scope }}/{{ $labels.name }}"
          description: "End idle sessions, or lower the pool sizes."
          manual: /usr/share/primacy/docs/operations/troubleshooting.md#too-many-connections
      - alert: PrimacyConnectionsExhausted
        expr: primacy_connections >= primacy_connection_limit
        labels:
          severity: critical
        annotations:
          summary: "PostgreSQL refuses new connections on {{ $labels.scope }}/{{ $labels.name }}"
          description: "End idle sessions, or lower the pool sizes."
          manual: /usr/share/primacy/docs/operations/troubleshooting.md#too-many-connections
      - alert: PrimacyLockQueue
        expr: primacy_lock_wait_seconds >= 30 and primacy_lock_waiting_sessions > 1
        labels:
          severity: warning
        annotations:
          summary: "Sessions have waited 30 seconds for a lock on {{ $labels.scope }}/{{ $labels.name }}"
          description: "Run primacy doctor, which names the blocking session."
          manual: /usr/share/primacy/docs/operations/troubleshooting.md#sessions-wait-for-a-lock
      - alert: PrimacySlotRetainsWal
        expr: |
          primacy_slot_retained_bytes >= 2^30
          and (
            primacy_slot_retained_bytes >= ignoring (slot) group_left 2 * primacy_max_wal_size_bytes
            or (primacy_slot_active == 0 and ignoring (slot) patroni_primary == 1)
          )
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The slot {{ $labels.slot }} retains much WAL on {{ $labels.scope }}/{{ $labels.name }}"
          description: "Start its consumer, or drop the slot."
          manual: /usr/share/primacy/docs/operations/troubleshooting.md#a-slot-retains-wal
      - alert: PrimacyTransactionIdAge
        expr: max by (job, scope) (primacy_transaction_id_age) >= 1e9
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "Cluster {{ $labels.scope }} approaches a transaction ID wraparound"
          description: "Run primacy doctor, which names the database and the cause."
          manual: /usr/share/primacy/docs/operations/troubleshooting.md#transaction-id-wraparound
      - alert: PrimacyReplayStalled
        expr: primacy_replay_stalled_seconds >= 60
        labels:
          severity: warning
        annotations:
          summary: "The standby {{ $labels.scope }}/{{ $labels.name }} receives WAL, but replays none"
          description: "End the conflicting queries, or restart its PostgreSQL."
          manual: /usr/share/primacy/docs/operations/troubleshooting.md#a-standby-does-not-replay
      - alert: PrimacyArchiveFailing
        expr: primacy_archive_error == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "WAL archiving fails on {{ $labels.scope }}/{{ $labels.name }}"
          description: "Read archive in GET /patroni."
          manual: /usr/share/primacy/docs/operations/backups.md#monitoring
      - alert: PrimacyBackupOverdue
        expr: min by (job, scope) (primacy_backup_overdue) == 1
        for: 1h
        labels:
          severity: critical
        annotations:
          summary: "Cluster {{ $labels.scope }} has no recent backup"
          description: "Run primacy backup run."
          manual: /usr/share/primacy/docs/operations/backups.md#monitoring
      - alert: PrimacyBackupFailing
        expr: max by (job, scope) (primacy_backup_failures) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The last backup of cluster {{ $labels.scope }} has failed"
          description: "Run primacy doctor for the cause."
          manual: /usr/share/primacy/docs/operations/backups.md#monitoring
      - alert: PrimacyBackupRepositoryError
        expr: primacy_backup_repository_error == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.scope }}/{{ $labels.name }} cannot use the backup repository"
          description: "Mount the repository or repair the access."
          manual: /usr/share/primacy/docs/operations/backups.md#monitoring
      - alert: PrimacyBackupVerificationFailed
        expr: max by (job, scope) (primacy_backup_verification_failures) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "A test restore of cluster {{ $labels.scope }} has failed"
          description: "Run primacy doctor for the cause."
          manual: /usr/share/primacy/docs/operations/backups.md#monitoring
      - alert: PrimacyBackupGap
        expr: max by (job, scope) (primacy_backup_gap) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The newest commits of cluster {{ $labels.scope }} cannot be recovered from its backups"
          description: "Run primacy doctor for the cause."
          manual: /usr/share/primacy/docs/operations/backups.md#monitoring
      - alert: PrimacyBackupRecentGap
        expr: max by (job, scope) (primacy_backup_recent_gap) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A recent period of cluster {{ $labels.scope }} cannot be recovered from its backups"
          description: "Run primacy doctor for the cause."
          manual: /usr/share/primacy/docs/operations/backups.md#monitoring
      - alert: PrimacyBackupOtherWriter
        expr: max by (job, scope) (primacy_backup_other_writer) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Another cluster writes to the backups of cluster {{ $labels.scope }}"
          description: "Move this cluster to a new stanza."
          manual: /usr/share/primacy/docs/operations/backups.md#two-clusters-in-one-stanza
      - alert: PrimacyBackupDamaged
        expr: max by (job, scope) (primacy_backup_damaged) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The backup repository of cluster {{ $labels.scope }} has damaged files"
          description: "Run primacy doctor for the cause."
          manual: /usr/share/primacy/docs/operations/backups.md#monitoring
  - name: primacy-managed-etcd
    rules:
      - alert: PrimacyEtcdNoQuorum
        expr: max by (job, scope) (primacy_etcd_has_quorum) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The etcd of cluster {{ $labels.scope }} has no quorum"
          description: "Start the missing hosts, or recover etcd."
          manual: /usr/share/primacy/docs/operations/managed-etcd.md#recovering-from-a-lost-quorum
      - alert: PrimacyEtcdMemberUnhealthy
        expr: primacy_etcd_healthy == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The etcd member on {{ $labels.scope }}/{{ $labels.name }} is unhealthy"
          description: "Run primacy etcd status."
          manual: /usr/share/primacy/docs/operations/managed-etcd.md#the-etcd-process
      - alert: PrimacyEtcdAlarm
        expr: max by (job, scope) (primacy_etcd_alarm) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "An alarm blocks writes to the etcd of cluster {{ $labels.scope }}"
          description: "Run primacy etcd status."
          manual: /usr/share/primacy/docs/operations/managed-etcd.md#automatic-maintenance
  - name: primacy-clients
    rules:
      - alert: PrimacyPgBouncerFailing
        expr: primacy_pgbouncer_failing > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.scope }}/{{ $labels.name }} cannot pause or repoint a PgBouncer"
          description: "Read the agent's log, which names the instance and the reason."
          manual: /usr/share/primacy/docs/operations/pgbouncer.md#troubleshooting
      - alert: PrimacyPgBouncerPaused
        expr: max by (job, scope) (primacy_pgbouncer_paused) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "A PgBouncer of cluster {{ $labels.scope }} has been paused for 2 minutes"
          description: "Resume it in its admin console."
          manual: /usr/share/primacy/docs/operations/pgbouncer.md#troubleshooting
      - alert: PrimacyPoolerFailing
        expr: primacy_proxy_pooler_failing == 1 or primacy_proxy_read_only_pooler_failing == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The pooler at {{ $labels.instance }} does not run, or does not follow the cluster"
          description: "Run primacy doctor, and read the proxy's log."
          manual: /usr/share/primacy/docs/operations/pooler.md#monitoring
      - alert: PrimacyProxyNoPrimary
        expr: primacy_proxy_route_available{port="read_write"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The proxy at {{ $labels.instance }} has no route to a primary"
          description: "Check that it reaches the members' REST API and PostgreSQL."
          manual: /usr/share/primacy/docs/operations/proxy.md#running-it
      - alert: PrimacyProxyRefusesClients
        expr: sum without (port) (increase(primacy_proxy_sessions_refused_total[5m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "The proxy at {{ $labels.instance }} has refused clients ({{ $labels.reason }})"
          description: "Raise max_connections or hold_timeout."
          manual: /usr/share/primacy/docs/operations/proxy.md#settings
      - alert: PrimacyProxyNearLimit
        expr: sum without (port) (primacy_proxy_sessions) / primacy_proxy_max_connections > 0.9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The proxy at {{ $labels.instance }} uses more than 90% of its connection limit"
          description: "Raise max_connections."
          manual: /usr/share/primacy/docs/operations/proxy.md#settings
      - alert: PrimacyProxyEtcdUnreachable
        expr: primacy_proxy_store_reachable == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The proxy at {{ $labels.instance }} cannot reach etcd"
          description: "Restore its access to etcd. It follows the agents meanwhile."
          manual: /usr/share/primacy/docs/operations/proxy.md#guarantees
