//! The manual's procedures that restore, replace or discard data, with the likely mistakes.
//!
//! Each case runs the manual's commands on a [`Deployment`](crate::cluster::deployment::Deployment), and ends with its check that no
//! acknowledged row is lost except those whose loss was reported.

pub(crate) mod backups;
mod data_directory;
pub(super) mod hosts;
mod lost_keys;
mod lost_quorum;
mod major_upgrade;
mod no_leader;
mod recreate;
mod repairs;
mod reverted;
pub(super) mod standby_cluster;

use crate::cases::harness::Case;

pub(crate) const CASES: &[Case] = &[
    // restore-own-tool.md and backups.md
    Case::full("procedure-point-in-time", backups::point_in_time),
    Case::full("procedure-point-in-time-skipped", backups::point_in_time_skipped),
    Case::full("procedure-point-in-time-twice", backups::second_attempt),
    Case::full("procedure-restore-unarchived", backups::unarchived_commits),
    Case::full("procedure-bootstrap-backup", backups::bootstrap_beside_old_cluster),
    Case::full("procedure-restore-drill", backups::drill),
    Case::full("procedure-recovery-after-drill", backups::recovery_after_drill),
    Case::full("procedure-replica-method", backups::replica_method),
    Case::full("procedure-delta-restore", backups::delta_restore),
    Case::full("procedure-copy-standby", backups::copy_standby),
    // standby-cluster.md
    Case::full("procedure-switch-sites", |cluster| standby_cluster::switch(cluster, true)),
    Case::full("procedure-switch-sites-no-archive", |cluster| standby_cluster::switch(cluster, false)),
    Case::full("procedure-switch-sites-archive-only", standby_cluster::switch_through_archive),
    Case::full("procedure-site-loss", |cluster| standby_cluster::loss(cluster, true)),
    Case::full("procedure-site-loss-no-archive", |cluster| standby_cluster::loss(cluster, false)),
    Case::full("procedure-site-returns-as-primary", |cluster| standby_cluster::boots(cluster, true)),
    Case::full("procedure-site-boots", |cluster| standby_cluster::boots(cluster, false)),
    Case::full("procedure-site-keeps-running", standby_cluster::late_demotion),
    Case::full("procedure-site-failback", standby_cluster::hasty_failback),
    Case::full("procedure-site-old-snapshot", standby_cluster::old_snapshot),
    Case::full("procedure-site-upstream-restored", standby_cluster::upstream_restored),
    Case::full("procedure-site-archive-gap", standby_cluster::archive_gap),
    Case::full("procedure-site-join", standby_cluster::join_standby_site),
    // upgrades.md
    Case::full("procedure-failed-major-upgrade", major_upgrade::after_failure),
    // runbook.md, storage.md and maintenance.md
    Case::full("procedure-data-mode", repairs::changed_mode),
    Case::full("procedure-reset-wal", repairs::reset_wal),
    Case::full("procedure-lost-data-volume", repairs::lost_data_volume),
    Case::full("procedure-as-root", repairs::emergency_as_root),
    Case::full("procedure-skipped-adoption", recreate::without_adoption),
    Case::full("procedure-forced-failover", no_leader::forced_failover),
    Case::full("procedure-failover-exclude", no_leader::excluded_member),
    Case::full("procedure-harmless-remedies", no_leader::harmless_remedies),
    Case::full("procedure-replace-data", data_directory::replacing),
    Case::full("procedure-unusable-data", data_directory::unusable),
    Case::full("procedure-put-back", data_directory::putting_back),
    Case::full("procedure-reclone", data_directory::recloning),
    Case::full("procedure-recreate", recreate::from_stale_member),
    Case::full("procedure-recreate-paused", recreate::in_maintenance_mode),
    Case::full("procedure-keep-promoted", recreate::from_promoted_standby),
    Case::full("procedure-interrupted-rewind", recreate::after_interrupted_rewind),
    Case::full("procedure-existing-data", recreate::from_existing_data),
    Case::full("procedure-remove", recreate::removing),
    // managed-etcd.md, members.md, and etcd in runbook.md
    Case::full("procedure-lost-quorum", lost_quorum::hosts_return),
    Case::full("procedure-recover-hosts-boot", lost_quorum::hosts_boot_before_network),
    Case::full("procedure-lost-quorum-wrong-host", lost_quorum::wrong_host),
    Case::full("procedure-lost-quorum-survives", lost_quorum::quorum_survives),
    Case::full("procedure-lost-quorum-no-keys", lost_quorum::without_keys),
    Case::full("procedure-keep-recovered", lost_quorum::keep_recovered),
    Case::full("procedure-lost-keys", lost_keys::wrong_host),
    Case::full("procedure-etcd-backup", lost_keys::external_backups),
    Case::full("procedure-etcd-backup-outdated-standby", lost_keys::outdated_standby),
    Case::full("procedure-reverted-primary", reverted::primary),
    Case::full("procedure-reverted-standby", reverted::standby),
    Case::full("procedure-reverted-unnoticed", reverted::unnoticed),
    Case::full("procedure-reverted-same-segment", reverted::same_segment),
    Case::full("procedure-lost-etcd-directory", hosts::lose_etcd_directory),
    Case::full("procedure-replace-host", hosts::replace),
    Case::full("procedure-replace-isolated-host", hosts::replace_isolated),
    Case::full("procedure-remove-member", hosts::remove),
];
