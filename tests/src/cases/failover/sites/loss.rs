//! The loss and the isolation of each site under load, beside the loss of single hosts.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::load::Load;
use super::{Layout, Third};
use crate::cases::harness::{Cluster, Node};

const ROUNDS: usize = 3;

/// A fault lasts longer than `ttl`, so that an isolated primary is fenced and the member keys expire.
const FAULT_TIME: Duration = Duration::from_secs(8);

/// An early failover is possible only 10 s after the previous one, and etcd's leader moves after about as long.
const CALM_TIME: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    PrimaryHostLost,
    SiteLost(&'static str),
    SiteIsolated(&'static str),
}

pub(crate) fn every_site(cluster: &Cluster, third: Third, round_trip_ms: u64) -> Result<()> {
    let layout = Layout::start(cluster, third, round_trip_ms, 5)?;
    let mut load = Load::start(cluster.client(), layout.members(), &layout.wait_whole()?)?;
    let sites = ["west", "north", "east"]
        .into_iter()
        .flat_map(|site| [Fault::SiteLost(site), Fault::SiteIsolated(site)]);
    let faults: Vec<Fault> = sites.chain([Fault::PrimaryHostLost]).collect();
    let mut outages: BTreeMap<Fault, Vec<f64>> = BTreeMap::new();
    let mut has_new_primary = true;
    for fault in faults.repeat(ROUNDS) {
        let primary = primary_in_east(&layout, has_new_primary)?;
        load.end_period(&primary)?;
        let affected = strike(&layout, fault, &primary)?;
        sleep(FAULT_TIME);
        let successor = layout.wait_primary(&affected)?;
        let outage = load.end_period(&successor)?;
        println!("  {fault:?}: {outage:.2} s; the primary is in {}", layout.site_of(&successor));
        has_new_primary = successor != primary;
        ensure!(affected.contains(&primary) || !has_new_primary, "{primary:?} was replaced without need");
        outages.entry(fault).or_default().push(outage);
        layout.cut(Vec::new())?;
        affected.iter().filter(|_| !matches!(fault, Fault::SiteIsolated(_))).try_for_each(Node::start)?;
        load.end_period(&layout.wait_whole()?)?;
    }
    outages.values_mut().for_each(|values| values.sort_by(f64::total_cmp));
    let host = outages[&Fault::PrimaryHostLost][ROUNDS / 2];
    for (fault, values) in outages {
        let median = values[ROUNDS / 2];
        println!(
            "  {fault:?}: median {median:.2} s ({:.2} to {:.2}), {:.2} times a lost host",
            values[0],
            values[ROUNDS - 1],
            median / host
        );
    }
    Ok(())
}

/// Moves the primary back to its first site, so that each fault has the same meaning in each round.
fn primary_in_east(layout: &Layout, is_new: bool) -> Result<Node> {
    let primary = layout.wait_primary(&[])?;
    if layout.site_of(&primary) != "east" {
        primary.cli(&["switchover", "--site", "east", "--force"])?.checked()?;
    }
    if is_new {
        sleep(CALM_TIME);
        return layout.wait_whole();
    }
    Ok(primary)
}

/// Returns the hosts that the fault affects.
fn strike(layout: &Layout, fault: Fault, primary: &Node) -> Result<Vec<Node>> {
    let hosts = match fault {
        Fault::PrimaryHostLost => vec![primary.clone()],
        Fault::SiteLost(site) | Fault::SiteIsolated(site) => layout.hosts_in(site),
    };
    match fault {
        Fault::SiteIsolated(site) => layout.isolate(site)?,
        Fault::PrimaryHostLost | Fault::SiteLost(_) => layout.lose(&hosts)?,
    }
    Ok(hosts)
}
