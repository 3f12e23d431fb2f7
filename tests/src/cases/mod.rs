//! Regression cases for the whole agent on real servers: `cargo lab case`. Each feature has a folder, and each area in it a `CASES` list.

mod agent_upgrade;
mod api;
pub(crate) mod backup;
mod credentials;
mod failover;
pub mod fencing;
pub mod harness;
mod instance;
mod managed_etcd;
mod offline;
pub(crate) mod pooler;
mod procedure;
mod proxy;
mod runbook;
mod settings;
mod setup;
mod store;
mod warming;

use std::time::Instant;

use anyhow::{Result, ensure};

use self::harness::{Case, Cluster};
use crate::lab::Options;
use crate::system::released;
use crate::tally::Tally;

/// All cases, by area.
pub const AREAS: &[(&str, &[Case])] = &[
    ("basics", failover::basics::CASES),
    ("live", agent_upgrade::live::CASES),
    ("upgrade", agent_upgrade::rolling::CASES),
    ("security", api::access::CASES),
    ("clients", api::clients::CASES),
    ("dashboard", api::dashboard::CASES),
    ("doctor", api::doctor::CASES),
    ("doctor-workload", api::doctor_workload::CASES),
    ("logs", api::logs::CASES),
    ("monitoring", api::monitoring::CASES),
    ("rest-load", api::rest_load::CASES),
    ("backups", backup::CASES),
    ("rotation", credentials::CASES),
    ("commit-library", failover::commit_library::CASES),
    ("disturbance", failover::disturbance::CASES),
    ("election", failover::election::CASES),
    ("failover-losses", failover::failover_losses::CASES),
    ("failover-settings", failover::failover_settings::CASES),
    ("handover", failover::handover::CASES),
    ("health", failover::health::CASES),
    ("safe-defaults", failover::safe_defaults::CASES),
    ("right-answers", failover::right_answers::CASES),
    ("sites", failover::sites::CASES),
    ("sql", failover::sql::CASES),
    ("standby-queries", failover::standby_queries::CASES),
    ("synchronous", failover::synchronous::CASES),
    ("guard", fencing::guard::CASES),
    ("large-primary", fencing::large_primary::CASES),
    ("stale-routes", fencing::stale_routes::CASES),
    ("archive", instance::archive::CASES),
    ("full-disks", instance::full_disks::CASES),
    ("rejoin", instance::rejoin::CASES),
    ("restore", instance::restore::CASES),
    ("slot-copies", instance::slot_copies::CASES),
    ("planned-losses", instance::planned_losses::CASES),
    ("slots", instance::slots::CASES),
    ("standby-cluster", instance::standby_cluster::CASES),
    ("storage", instance::storage::CASES),
    ("topology", instance::topology::CASES),
    ("managed-etcd-hosts", managed_etcd::host_changes::CASES),
    ("managed-etcd-members", managed_etcd::members::CASES),
    ("managed-etcd", managed_etcd::operation::CASES),
    ("migrate", offline::CASES),
    ("pgbouncer", pooler::control::CASES),
    ("pooler", pooler::managed::CASES),
    ("major-upgrades", procedure::major_upgrade::CASES),
    ("rolling", procedure::rolling_restart::CASES),
    ("routes", proxy::doctor::CASES),
    ("drivers", proxy::drivers::CASES),
    ("proxy", proxy::routing::CASES),
    ("proxy-sessions", proxy::sessions::CASES),
    ("procedures", runbook::CASES),
    ("config", settings::config::CASES),
    ("keys", settings::keys::CASES),
    ("reconfigure", settings::reconfigure::CASES),
    ("setup", setup::CASES),
    ("container", setup::container::CASES),
    ("etcd", store::etcd::CASES),
    ("formats", store::formats::CASES),
    ("member-name", store::member_name::CASES),
    ("names", store::names::CASES),
    ("stores", store::stores::CASES),
    ("warming", warming::CASES),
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
