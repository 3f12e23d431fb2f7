//! Whether the PgBouncer of each proxy serves its clients.

use super::subjects::answering;
use crate::doctor::facts::Facts;
use crate::doctor::outcome::Outcome;
use primacy_features::pooler::protocol::{KeyState, Pool, PoolerReport, SeenPooler};
use primacy_features::pooler::{INSTALL_PGBOUNCER, Version};

/// A longer wait for a server connection shows that a pool is too small.
const WAIT_SECONDS_MAX: u64 = 2;

const RENEW_KEY: &str = "run `primacy token --pooler` on a member, and its command with --update-ca on that host \
                         (/usr/share/primacy/docs/operations/pooler.md, \"Rotation\")";

/// Poolers report only to the leader. `route.proxy` finds a proxy that has stopped.
pub(super) fn pooler(facts: &Facts) -> Vec<Outcome> {
    let mut leaders =
        answering(facts).filter(|(_, it)| ["primary", "standby_leader"].contains(&it.role.as_str()));
    let Some((leader, _)) = leaders.next() else { return vec![Outcome::unknown("no leader answered")] };
    let poolers = facts.reports.get(leader).map(|report| report.poolers.as_slice()).unwrap_or_default();
    if poolers.is_empty() {
        return vec![Outcome::skipped("no proxy reports a pooler")];
    }
    poolers.iter().map(|seen| judge(seen).about(&seen.report.name)).collect()
}

fn judge(SeenPooler { report, key, .. }: &SeenPooler) -> Outcome {
    let pools: Vec<String> = report.pools.iter().map(describe).collect();
    let pools = if pools.is_empty() { "no client has connected".to_owned() } else { pools.join("; ") };
    let pools = format!("{pools} ({})", describe_process(report));
    if *key == KeyState::Refused {
        let effect = if report.is_running {
            "it gets no changes of roles, its clients fail in a switchover, and PgBouncer cannot start again"
        } else {
            "PgBouncer does not start"
        };
        // Any client can send such a report.
        return Outcome::warning(format!("the pooler's key is not valid, so {effect}"), RENEW_KEY);
    }
    if let Some(problem) = &report.problem {
        let outcome = Outcome::warning(problem.clone(), "see the proxy's log on that host");
        return outcome.critical_if(!report.is_running);
    }
    if *key == KeyState::Outgoing {
        return Outcome::warning(
            "an unfinished `primacy rotate` is about to replace the pooler's key",
            RENEW_KEY,
        );
    }
    if report.is_stopping {
        return Outcome::skipped("the proxy is stopping");
    }
    if !report.is_running {
        return Outcome::unknown("PgBouncer is starting");
    }
    if report.is_paused {
        return Outcome::ok(format!("PgBouncer is paused for a planned change; {pools}"));
    }
    if report.pools.iter().any(|pool| pool.wait_seconds >= WAIT_SECONDS_MAX) {
        return Outcome::warning(
            format!("clients wait for a server connection; {pools}"),
            "end long transactions, or raise default_pool_size in proxy.pooler.settings; the proxy's log shows failed logins",
        );
    }
    let Some(version) = Version::parse(&report.version) else {
        return Outcome::warning(
            format!(
                "the proxy is of 0.4.0, and a later one does not start a PgBouncer before {}; {pools}",
                Version::OLDEST
            ),
            format!(
                "check `pgbouncer --version` on that host. If it is older, {INSTALL_PGBOUNCER}. Then restart the proxy"
            ),
        );
    };
    let has_several_roles = report.pools.windows(2).any(|pair| pair[0].user != pair[1].user);
    if version < Version::ISOLATES_ROLES && has_several_roles {
        return Outcome::warning(
            format!("this PgBouncer lets a client run SQL as another pooled role (CVE-2026-145683); {pools}"),
            format!(
                "install PgBouncer {} or later on that host, and reload the proxy",
                Version::ISOLATES_ROLES
            ),
        );
    }
    Outcome::ok(pools)
}

fn describe_process(report: &PoolerReport) -> String {
    let version = if report.version.is_empty() { "of an unknown version" } else { &report.version };
    let mut text = format!("PgBouncer {version}");
    if report.is_read_only {
        text += ", for reads";
    }
    if report.is_replaced {
        text += ", replaced; it ends with its last client";
    }
    text
}

fn describe(pool: &Pool) -> String {
    format!(
        "{} in {}: {} clients, {} waiting, {} of {} server connections busy",
        pool.user, pool.database, pool.clients, pool.waiting, pool.busy_servers, pool.servers
    )
}
