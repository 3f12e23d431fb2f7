//! The commands of backups.md and restore.md that manage pgBackRest.

mod changes;
mod fixture;
mod mistakes;
mod recovery;
mod speed;

use crate::cases::harness::{Case, Cluster};
use anyhow::Result;

pub const CASES: &[Case] = &[
    Case::quick("backup-restore", |cluster| run(cluster, recovery::dropped_table)),
    Case::full("backup-directory", |cluster| run(cluster, |it| recovery::by_the_manual(it, false))),
    Case::full("backup-s3", |cluster| run(cluster, |it| recovery::by_the_manual(it, true))),
    Case::full("backup-schedule", |cluster| run(cluster, recovery::schedule)),
    Case::full("backup-second-cluster", |cluster| run(cluster, recovery::second_cluster)),
    Case::full("backup-changed-stanza", |cluster| run(cluster, changes::stanza)),
    Case::full("backup-later-recovery", |cluster| run(cluster, changes::later_recovery)),
    Case::full("backup-stalled-store", |cluster| run(cluster, changes::stalled_store)),
    Case::full("backup-unusual-wal", |cluster| run(cluster, changes::unusual_wal)),
    Case::full("backup-isolation", |cluster| run(cluster, recovery::isolation)),
    Case::full("backup-setup-mistakes", |cluster| run(cluster, mistakes::setup)),
    Case::full("backup-restore-mistakes", |cluster| run(cluster, mistakes::restore)),
    Case::full("backup-full-repository", |cluster| run(cluster, mistakes::full_repository)),
    Case::full("backup-s3-outage", |cluster| run(cluster, mistakes::s3_outage)),
    Case::full("backup-speed", |cluster| run(cluster, speed::compare)),
];

fn run(cluster: &Cluster, case: fn(&Cluster) -> Result<()>) -> Result<()> {
    if fixture::is_supported(cluster)? {
        return case(cluster);
    }
    println!("  skipped: Debian 12's pgBackRest supports PostgreSQL up to 15");
    Ok(())
}
