//! Cases for the pooler of `primacy setup-proxy --pooler`, in a cluster that `primacy init` has made.

mod changes;
mod comparison;
mod faults;
mod handover;
mod planned;
mod reads;
mod scale;
mod session_state;
mod setup;
mod speed;

use std::path::Path;

use anyhow::{Result, ensure};
use serde_json::json;

use crate::application::{self, PoolerHost};
use crate::cases::harness::{Case, Cluster, Job, Node, TIMEOUT, wait_until};
use crate::cluster::deployment;

pub(crate) const CASES: &[Case] = &[
    Case::quick("pooler-setup", setup::from_setup_to_switchover),
    Case::full("pooler-operation", setup::keys_settings_and_restarts),
    Case::full("pooler-password", setup::changed_verifier),
    Case::full("pooler-session-state", session_state::ends_with_the_transaction),
    Case::full("pooler-tls", setup::client_tls),
    Case::full("pooler-planned", planned::every_change).with_spares(),
    Case::full("pooler-changes", changes::reach_new_clients),
    Case::full("pooler-comparison", comparison::with_the_unpooled_port),
    Case::full("pooler-handover", handover::refuses_no_client),
    Case::full("pooler-reads", reads::follow_the_standbys),
    Case::full("pooler-scale", scale::many_clients_and_roles),
    Case::full("pooler-cancel", faults::cancel_in_pause),
    Case::full("pooler-stalled-client", faults::stalled_client),
    Case::full("pooler-long-transaction", faults::long_transactions),
    Case::full("pooler-silence", faults::silent_proxy_and_leader),
    Case::full("pooler-failover", faults::failover),
    Case::full("pooler-crash", faults::login_after_crash),
    Case::full("pooler-speed", speed::beside_pgbouncer_alone),
];

/// Starts `N` members with the role `app`. The first one leads.
fn start<const N: usize>(cluster: &Cluster, bin_dir: Option<&Path>) -> Result<[Node; N]> {
    let nodes = cluster.nodes::<N>();
    let bin_dir = bin_dir.map(Path::to_string_lossy);
    let options: Vec<&str> = bin_dir.iter().flat_map(|dir| ["--bin-dir", dir]).collect();
    let first = &nodes[0];
    deployment::init(first, &options)?.checked()?;
    // The start of many clients can starve the agents on a small machine.
    first.configure(json!({"bootstrap": {"dcs": {"ttl": 30}}}));
    first.start()?;
    first.wait_ok("/primary")?;
    application::create_schema(first)?;
    for node in &nodes[1..] {
        deployment::join(node, first, &options)?.checked()?;
        node.start()?;
        node.wait_ok("/replica")?;
    }
    if N > 2 {
        deployment::wait_voters(first, N)?;
    }
    wait_synchronous(cluster)?;
    Ok(nodes)
}

/// Waits until every standby can take over, and returns the primary.
fn wait_synchronous(cluster: &Cluster) -> Result<Node> {
    let primary = cluster.wait_healthy()?;
    let members = primary.get("/cluster")?.body["members"].as_array().map_or(0, Vec::len);
    let listed = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'";
    wait_until("the standbys are synchronous", TIMEOUT, || {
        Ok(primary.sql(listed)? == (members - 1).to_string())
    })?;
    Ok(primary)
}

/// Moves the primary with `--force`, and returns the new one.
fn switch_over(cluster: &Cluster) -> Result<Node> {
    let old = wait_synchronous(cluster)?;
    old.cli(&["switchover", "--force"])?.checked()?;
    let new = cluster.wait_primary()?;
    ensure!(new != old, "{old:?} is still the primary");
    Ok(new)
}

/// Fails if the job of [`PoolerHost::spawn_writer`] has seen an error.
fn check_writer(writer: &mut Job) -> Result<()> {
    // pgbench continues with its other clients.
    let has_failed = !writer.is_running() || writer.text().contains("error");
    ensure!(!has_failed, "a pooled client has failed: {}", writer.text());
    Ok(())
}

/// Keeps a client connected. A database without any loses its server connections, and with them all outdated state.
fn connect_idle(host: &PoolerHost, login: &str) -> Result<Job> {
    let client = host.spawn_sql(login, &["SELECT 'connected'", r"\! sleep 3600"])?;
    wait_until("the idle client has connected", TIMEOUT, || Ok(client.text().contains("connected")))?;
    Ok(client)
}

/// Waits until the finding of `primacy doctor` for the pooler contains `expected`.
fn wait_for_diagnosis(member: &Node, expected: &str) -> Result<()> {
    wait_until(&format!("doctor reports {expected:?}"), TIMEOUT, || {
        let report = member.cli(&["doctor", "--verbose"])?.text;
        // The host has two poolers, and the text of a problem follows its check.
        let finding: String =
            report.lines().skip_while(|line| !line.contains("route.pooler")).take(6).collect();
        ensure!(finding.contains(expected), "{finding}");
        Ok(true)
    })
}
