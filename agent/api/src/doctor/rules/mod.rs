//! Judges the facts. Nothing here performs I/O or reads a clock.

mod agent;
mod backup;
mod cluster;
mod crash;
mod etcd;
mod etcd_storage;
mod host;
mod memory;
mod poolers;
mod postgres;
mod routes;
mod scheduling;
mod sites;
mod slots;
mod store;
mod subjects;
#[cfg(test)]
mod tests;
mod workload;

use super::facts::Facts;
use super::outcome::Outcome;
use primacy_member::status::advice::Available;

type Rule = fn(&Facts) -> Vec<Outcome>;

/// All checks. Monitoring systems match the identifiers, so they never change.
const CHECKS: &[(&str, Rule)] = &[
    ("cluster.leader", cluster::leader),
    ("cluster.failover", cluster::failover),
    ("cluster.members", cluster::members),
    ("cluster.redundancy", cluster::redundancy),
    ("cluster.replication", cluster::replication),
    ("cluster.sites", sites::sites),
    ("cluster.crash", crash::crash),
    ("cluster.slots", slots::slots),
    ("cluster.unlogged", slots::unlogged),
    ("cluster.maintenance", cluster::maintenance),
    ("cluster.versions", cluster::versions),
    ("agent.errors", agent::errors),
    ("agent.bootstrap", agent::bootstrap),
    ("postgres.fencing", postgres::fencing),
    ("postgres.connections", workload::connections),
    ("postgres.locks", workload::locks),
    ("postgres.retained_wal", workload::retained_wal),
    ("postgres.wraparound", workload::wraparound),
    ("postgres.archive", postgres::archive),
    ("postgres.unarchived", postgres::unarchived),
    ("postgres.checksums", postgres::checksums),
    ("postgres.commit_library", postgres::commit_library),
    ("postgres.restart", postgres::restart),
    ("postgres.versions", postgres::versions),
    ("postgres.software", postgres::software),
    ("postgres.huge_pages", memory::huge_pages),
    ("backup.repository", backup::repository),
    ("backup.age", backup::age),
    ("backup.recoverable", backup::recoverable),
    ("backup.history", backup::history),
    ("backup.results", backup::results),
    ("backup.verification", backup::verification),
    ("backup.checksums", backup::checksums),
    ("backup.copies", backup::copies),
    ("route.proxy", routes::proxy),
    ("route.pooler", poolers::pooler),
    ("route.pgbouncer", routes::pgbouncer),
    ("route.access", routes::access),
    ("host.rest", host::rest),
    ("host.exposure", host::exposure),
    ("host.certificates", host::certificates),
    ("host.services", host::services),
    ("host.debian", host::debian),
    ("host.disk", host::disk),
    ("host.reserve", host::reserve),
    ("host.clock", host::clock),
    ("host.priority", scheduling::priority),
    ("host.delay", scheduling::delay),
    ("etcd.members", etcd::members),
    ("etcd.redundancy", etcd::redundancy),
    ("etcd.alarms", etcd::alarms),
    ("etcd.latency", etcd::latency),
    ("etcd.elections", etcd::elections),
    ("etcd.fsync", etcd_storage::fsync),
    ("etcd.compaction", etcd_storage::compaction),
    ("etcd.quota", etcd_storage::quota),
    ("etcd.versions", etcd::versions),
    ("store.servers", store::servers),
    ("store.latency", etcd::latency),
];

/// Excludes checks from the verdict: `ID` or `GROUP`, optionally followed by `:SUBJECT`, or `all:SUBJECT`.
#[derive(Clone, Debug)]
pub struct Skip {
    checks: String,
    subject: Option<String>,
}

impl Skip {
    /// # Errors
    /// If `text` names no check.
    pub fn parse(text: &str) -> Result<Skip, String> {
        let (checks, subject) = text.split_once(':').map_or((text, None), |(id, name)| (id, Some(name)));
        let skip = Skip { checks: checks.to_owned(), subject: subject.map(str::to_owned) };
        if CHECKS.iter().any(|(id, _)| skip.names(id)) {
            return Ok(skip);
        }
        let known: Vec<_> = CHECKS.iter().map(|(id, _)| *id).collect();
        Err(format!("--skip: there is no check {checks:?}; the checks are {}", known.join(", ")))
    }

    fn names(&self, id: &str) -> bool {
        self.checks == id
            || (self.checks == "all" && self.subject.is_some())
            || id.split('.').next() == Some(&self.checks)
    }

    fn covers(&self, outcome: &Outcome) -> bool {
        self.names(outcome.id) && (self.subject.is_none() || self.subject == outcome.subject)
    }
}

/// Runs all checks that apply to the store. Each yields at least one outcome.
pub fn judge(facts: &Facts, skips: &[Skip]) -> Vec<Outcome> {
    let mut all = Vec::new();
    let primary = subjects::answering(facts).any(|(_, status)| cluster::is_primary(status));
    let available = Available { etcd: facts.leader.is_ok(), primary };
    let inapplicable = if facts.servers.is_some() { "etcd." } else { "store." };
    for (id, rule) in CHECKS.iter().filter(|(id, _)| !id.starts_with(inapplicable)) {
        let mut outcomes = rule(facts);
        if outcomes.is_empty() {
            outcomes.push(Outcome::unknown(subjects::NO_MEMBER));
        }
        for outcome in outcomes {
            let remedy = outcome.remedy.map(|remedy| available.limit(&remedy));
            let outcome = Outcome { id, message: available.limit(&outcome.message), remedy, ..outcome };
            all.push(if skips.iter().any(|skip| skip.covers(&outcome)) {
                Outcome { id, subject: outcome.subject, ..Outcome::skipped("excluded with --skip") }
            } else {
                outcome
            });
        }
    }
    all
}
