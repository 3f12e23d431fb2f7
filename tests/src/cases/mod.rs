//! Regression cases for the whole agent on real servers: `cargo lab case`. Each area has a file with a `CASES` list.

mod access;
mod archive;
mod basics;
mod clients;
mod commit_library;
mod config;
mod container;
mod dashboard;
mod disturbance;
mod doctor;
mod drivers;
mod election;
mod etcd;
mod failover_losses;
mod failover_settings;
pub mod fence;
mod formats;
mod full_disks;
mod guard;
mod handover;
pub mod harness;
mod health;
mod keys;
mod large_primary;
mod live_upgrade;
mod logs;
mod managed_etcd;
mod managed_etcd_hosts;
mod managed_etcd_members;
mod member_name;
mod migrate;
mod monitoring;
mod names;
pub(crate) mod pgbouncer;
mod pooler;
pub(crate) mod procedures;
mod proxy;
mod proxy_sessions;
mod reconfigure;
mod rejoin;
mod rest_load;
mod restore;
mod rolling_restart;
mod rotation;
mod routes;
mod safe_defaults;
mod setup;
mod sites;
mod slot_copies;
mod slots;
mod slow_exit;
mod sql;
mod stale_routes;
mod standby_cluster;
mod standby_queries;
pub(crate) mod storage;
mod stores;
mod synchronous;
mod topology;
mod upgrade;
mod warming;

use std::time::Instant;

use anyhow::{Result, ensure};

use self::harness::{Case, Cluster};
use crate::lab::Options;
use crate::system::released;
use crate::tally::Tally;

/// All cases, by area.
pub const AREAS: &[(&str, &[Case])] = &[
    ("basics", basics::CASES),
    ("archive", archive::CASES),
    ("config", config::CASES),
    ("container", container::CASES),
    ("dashboard", dashboard::CASES),
    ("disturbance", disturbance::CASES),
    ("doctor", doctor::CASES),
    ("election", election::CASES),
    ("failover-losses", failover_losses::CASES),
    ("failover-settings", failover_settings::CASES),
    ("large-primary", large_primary::CASES),
    ("etcd", etcd::CASES),
    ("managed-etcd", managed_etcd::CASES),
    ("managed-etcd-hosts", managed_etcd_hosts::CASES),
    ("managed-etcd-members", managed_etcd_members::CASES),
    ("guard", guard::CASES),
    ("handover", handover::CASES),
    ("rejoin", rejoin::CASES),
    ("topology", topology::CASES),
    ("slots", slots::CASES),
    ("slot-copies", slot_copies::CASES),
    ("restore", restore::CASES),
    ("procedures", procedures::CASES),
    ("full-disks", full_disks::CASES),
    ("security", access::CASES),
    ("rotation", rotation::CASES),
    ("backups", procedures::managed_backups::CASES),
    ("major-upgrades", procedures::upgrade_postgres::CASES),
    ("standby-cluster", standby_cluster::CASES),
    ("standby-queries", standby_queries::CASES),
    ("storage", storage::CASES),
    ("names", names::CASES),
    ("stores", stores::CASES),
    ("setup", setup::CASES),
    ("sql", sql::CASES),
    ("synchronous", synchronous::CASES),
    ("commit-library", commit_library::CASES),
    ("safe-defaults", safe_defaults::CASES),
    ("member-name", member_name::CASES),
    ("formats", formats::CASES),
    ("upgrade", upgrade::CASES),
    ("live", live_upgrade::CASES),
    ("rolling", rolling_restart::CASES),
    ("pgbouncer", pgbouncer::CASES),
    ("pooler", pooler::CASES),
    ("sites", sites::CASES),
    ("monitoring", monitoring::CASES),
    ("health", health::CASES),
    ("rest-load", rest_load::CASES),
    ("reconfigure", reconfigure::CASES),
    ("keys", keys::CASES),
    ("clients", clients::CASES),
    ("proxy", proxy::CASES),
    ("logs", logs::CASES),
    ("proxy-sessions", proxy_sessions::CASES),
    ("drivers", drivers::CASES),
    ("routes", routes::CASES),
    ("stale-routes", stale_routes::CASES),
    ("warming", warming::CASES),
    ("migrate", migrate::CASES),
];

/// The cases selected by names of cases or areas, `quick` or `all`.
pub fn select(names: &[String]) -> Result<Vec<Case>> {
    let mut selected = Vec::new();
    for name in names.iter().map(String::as_str) {
        let before = selected.len();
        for (area, cases) in AREAS {
            let matches =
                |case: &&Case| ["all", area, case.name].contains(&name) || (name == "quick" && case.quick);
            selected.extend(cases.iter().filter(matches));
        }
        ensure!(selected.len() > before, "no case matches \"{name}\"; `cargo lab case` lists them");
    }
    Ok(selected)
}

/// Builds the released agents that the cases need. Call this before switching to root, whose `PATH`
/// may lack cargo.
pub fn prepare(cases: &[Case]) -> Result<()> {
    for name in cases.iter().map(|case| case.name) {
        if name.starts_with("upgrade-") {
            released::BASELINE.agent()?;
        } else if name == "archive-upgrade" {
            released::OLDEST.agent()?;
        } else if name.starts_with("stored-files") {
            for release in released::ALL {
                release.agent()?;
            }
        } else if name.starts_with("stored-backups") || name == "older-member" {
            released::V0_3.agent()?;
            released::BASELINE.agent()?;
        }
    }
    Ok(())
}

/// Runs each case in a new lab. The logs of a failed case are always kept.
pub fn run(cases: &[Case], options: &Options, keep_logs: bool) -> Tally {
    let mut tally = Tally::default();
    for case in cases {
        let start = Instant::now();
        let mut options = options.clone();
        options.etcd.store = case.store.unwrap_or(options.etcd.store);
        options.has_spares |= case.has_spares;
        let result = Cluster::run(case.name, &options, keep_logs, case.run);
        tally.log(case.name, result.map(|()| format!("{:.1} s", start.elapsed().as_secs_f64())));
    }
    tally
}
