//! The commands of backups.md and restore.md that manage pgBackRest.

mod archive_speed;
mod changes;
mod damaged_backup;
mod damaged_wal;
pub(crate) mod fixture;
mod hanging;
mod mistakes;
mod open_api;
mod other_writer;
mod privileges;
mod recovery;
mod released;
mod retention;
mod speed;
mod unarchived_wal;
mod unreadable;
mod watching;
mod whole_cluster;

use crate::cases::harness::{Case, Cluster, Store};
use crate::system::postgres;
use crate::system::released::{BASELINE, V0_3};
use anyhow::Result;

pub(crate) const CASES: &[Case] = &[
    Case::quick("backup-restore", |cluster| run(cluster, recovery::dropped_table)),
    Case::quick("backup-open-api", |cluster| run(cluster, open_api::commands)),
    Case::full("backup-open-api-consul", |cluster| run(cluster, open_api::commands)).on(Store::Consul),
    Case::full("backup-open-api-zookeeper", |cluster| run(cluster, open_api::commands)).on(Store::ZooKeeper),
    Case::full("backup-open-api-no-store", |cluster| run(cluster, open_api::without_store)),
    Case::quick("privileges-role", |cluster| run(cluster, privileges::ordinary_role)),
    Case::quick("privileges-root", privileges::root),
    Case::full("backup-directory", |cluster| run(cluster, |it| recovery::by_the_manual(it, false))),
    Case::full("backup-s3", |cluster| run(cluster, |it| recovery::by_the_manual(it, true))),
    Case::full("backup-schedule", |cluster| run(cluster, recovery::schedule)),
    Case::full("backup-retention", |cluster| run(cluster, retention::by_days)),
    Case::full("backup-second-cluster", |cluster| run(cluster, recovery::second_cluster)),
    Case::full("backup-changed-stanza", |cluster| run(cluster, changes::stanza)),
    Case::full("backup-later-recovery", |cluster| run(cluster, changes::later_recovery)),
    Case::full("backup-stalled-store", |cluster| run(cluster, changes::stalled_store)),
    Case::full("backup-unusual-wal", |cluster| run(cluster, changes::unusual_wal)),
    Case::full("backup-unreadable", |cluster| run(cluster, unreadable::manifests)),
    Case::full("backup-damaged-wal", |cluster| run(cluster, damaged_wal::recoveries)),
    Case::full("backup-unarchived-wal", |cluster| run(cluster, unarchived_wal::newest_commit)),
    Case::full("backup-large-configuration", |cluster| run(cluster, changes::large_configuration)),
    Case::full("backup-damaged-backup", |cluster| run(cluster, damaged_backup::fall_back)),
    Case::full("backup-page-errors", |cluster| run(cluster, damaged_backup::page_errors)),
    Case::full("backup-ended", |cluster| run(cluster, damaged_backup::after_end)),
    Case::full("backup-other-writer", |cluster| run(cluster, other_writer::two_histories)),
    Case::full("backup-hanging-switchover", |cluster| run(cluster, hanging::switchover)),
    Case::full("backup-archive-speed", |cluster| run(cluster, archive_speed::compare)),
    Case::full("backup-watching", |cluster| run(cluster, watching::gap_and_damage)),
    Case::full("backup-isolation", |cluster| run(cluster, recovery::isolation)),
    Case::full("backup-setup-mistakes", |cluster| run(cluster, mistakes::setup)),
    Case::full("backup-restore-mistakes", |cluster| run(cluster, mistakes::restore)),
    Case::full("backup-full-repository", |cluster| run(cluster, mistakes::full_repository)),
    Case::full("backup-s3-outage", |cluster| run(cluster, mistakes::s3_outage)),
    Case::full("backup-speed", |cluster| run(cluster, speed::compare)),
    Case::full("stored-backups-0.3", |cluster| run(cluster, |it| released::stopped(it, V0_3))),
    Case::full("stored-backups-0.4", |cluster| run(cluster, |it| released::stopped(it, BASELINE))),
    Case::full("upgrade-backups", |cluster| run(cluster, released::upgrade)),
    Case::quick("restore-cluster", |cluster| run(cluster, whole_cluster::once)),
    Case::full("restore-cluster-consul", |cluster| run(cluster, whole_cluster::once)).on(Store::Consul),
    Case::full("restore-cluster-zookeeper", |cluster| run(cluster, whole_cluster::once)).on(Store::ZooKeeper),
    Case::full("restore-cluster-twice", |cluster| run(cluster, whole_cluster::twice)),
    Case::full("restore-cluster-aftermath", |cluster| run(cluster, whole_cluster::aftermath)),
    Case::full("restore-cluster-tablespace", |cluster| run(cluster, whole_cluster::tablespace)),
    Case::full("restore-cluster-no-primary", |cluster| run(cluster, whole_cluster::without_primary)),
    Case::full("restore-cluster-mistakes", |cluster| run(cluster, whole_cluster::mistakes)),
    Case::full("restore-cluster-kill-source", |cluster| run(cluster, |it| whole_cluster::killed(it, 0))),
    Case::full("restore-cluster-kill-primary", |cluster| run(cluster, |it| whole_cluster::killed(it, 1))),
    Case::full("restore-cluster-kill-standby", |cluster| run(cluster, |it| whole_cluster::killed(it, 2))),
];

fn run(cluster: &Cluster, case: fn(&Cluster) -> Result<()>) -> Result<()> {
    fixture::provide_pgbackrest(cluster, postgres::major()?)?;
    case(cluster)
}
