//! Cases for `primacy.pgbouncer`. They use the first `pgbouncer` in `PATH`.

mod faults;
mod planned;

use anyhow::Result;

use crate::cases::harness::{Case, Cluster, Job, Node, TIMEOUT, wait_until};
pub(crate) use crate::cluster::pgbouncer::{Pooler, section};
use crate::network::CLIENT;

pub(crate) const CASES: &[Case] = &[
    Case::full("pgbouncer-switchovers", planned::twenty_switchovers),
    Case::quick("pgbouncer-rolling-restart", planned::rolling_restart),
    Case::full("pgbouncer-planned", planned::every_kind),
    Case::full("pgbouncer-haproxy", planned::behind_haproxy),
    Case::full("pgbouncer-proxy", planned::behind_the_proxy),
    Case::full("pgbouncer-operator", planned::operator_and_long_transactions),
    Case::full("pgbouncer-crashes", faults::crashes_during_a_pause),
    Case::full("pgbouncer-failover", faults::black_holed_primary),
    Case::full("pgbouncer-mistakes", faults::mistakes),
    Case::full("pgbouncer-new-member", faults::unprepared_candidate),
    Case::full("pgbouncer-unattended", faults::unattended_switchovers),
    Case::full("pgbouncer-other-entries", faults::failover_spares_other_entries),
];

/// Starts a PgBouncer on the client host and `N` members that control it, with these further keys of `primacy.pgbouncer`.
fn start<const N: usize>(cluster: &Cluster, keys: serde_json::Value) -> Result<([Node; N], Pooler)> {
    let pooler = Pooler::start(&cluster.client(), CLIENT, "")?;
    println!("  {}", pooler.admin("SHOW VERSION")?);
    cluster.configure(section(&[&pooler]));
    cluster.configure(serde_json::json!({ "primacy": { "pgbouncer": keys } }));
    let nodes = cluster.start::<N>()?;
    pooler.wait_serves(nodes[0].host)?;
    Ok((nodes, pooler))
}

/// Opens a transaction through PgBouncer that lasts for ten minutes.
fn long_transaction(pooler: &Pooler, primary: &Node) -> Result<Job> {
    const SLEEPERS: &str = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    let before = primary.sql(SLEEPERS)?.parse::<u32>()?;
    let job = pooler.spawn_sql(&["SELECT pg_sleep(600)"])?;
    wait_until("the transaction runs", TIMEOUT, || Ok(primary.sql(SLEEPERS)?.parse::<u32>()? > before))?;
    Ok(job)
}

/// Requests a switchover from the client host, once the primary of a cluster of two has listed its standby.
fn spawn_switchover(cluster: &Cluster, primary: &Node) -> Result<Job> {
    let [first, second] = cluster.nodes();
    let standby = if *primary == first { second } else { first };
    wait_until("the primary sees its standby", TIMEOUT, || {
        Ok(primary.get("/patroni")?.body["replication"][0]["state"] == "streaming")
    })?;
    cluster.wait_electable(&[&standby])?;
    cluster.client().spawn(&[&primary.program(), "switchover", "--force", "-c", &primary.config_file()])
}
