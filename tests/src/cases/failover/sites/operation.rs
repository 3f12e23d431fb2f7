//! The setup of sites, what the commands show, and planned changes.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::{Layout, SITES, Third, wait_finding, wait_standbys};
use crate::cases::harness::{Cluster, Node, TIMEOUT, wait_for, wait_until};
use crate::cluster::deployment::{self, refused};
use crate::cluster::ledger::Ledger;

const METRIC: &str = "primacy_commits_reach_other_site";

/// Waits until etcd has one voter in each site and no other member, and returns those hosts in the order of the sites.
fn wait_voters(layout: &Layout, node: &Node) -> Result<Vec<Node>> {
    wait_for("one voter in each site", TIMEOUT, || {
        let output = node.cli(&["etcd", "status", "-o", "json"])?.text;
        let status: Value = serde_json::from_str(&output[output.find('{').context("no JSON")?..])?;
        let members = status["members"].as_array().context("no members")?;
        let votes =
            |host: &&Node| members.iter().any(|it| it["name"] == host.name() && it["role"] != "learner");
        let voters: Vec<Node> = layout.hosts.iter().filter(votes).cloned().collect();
        let sites: Vec<&str> = voters.iter().map(|voter| layout.site_of(voter)).collect();
        ensure!(members.len() == 3 && sites == ["east", "west", "north"], "{output}");
        Ok(Some(voters))
    })
}

fn wait_metric(primary: &Node, value: &str) -> Result<()> {
    wait_until(&format!("{METRIC} is {value}"), TIMEOUT, || {
        let page = primary.get("/metrics")?.text;
        Ok(page.lines().any(|line| line.starts_with(METRIC) && line.ends_with(value)))
    })
}

/// A host that has left etcd would otherwise raise the alert for an unhealthy member. Its agent removes the metrics at the
/// observation that follows the removal of the member.
fn wait_no_etcd_metrics(node: &Node) -> Result<()> {
    wait_until(&format!("{node:?} has no metrics of etcd"), TIMEOUT, || {
        let page = node.get("/metrics")?.text;
        Ok(page.contains("primacy_needs_operator") && !page.contains("primacy_etcd_"))
    })
}

fn wait_event(node: &Node, name: &str) -> Result<()> {
    wait_until(&format!("{node:?} logs the event {name}"), TIMEOUT, || Ok(node.has_logged_event(name)))
}

fn edit_config(node: &Node, setting: &str) -> Result<()> {
    node.cli(&["edit-config", "--force", "--set", setting])?.checked().map(drop)
}

pub(crate) fn from_setup_to_site_loss(cluster: &Cluster) -> Result<()> {
    let layout = Layout::start(cluster, Third::Witness, 0, 2)?;
    let [east1, east2, west1, west2, witness] = &layout.hosts[..] else {
        unreachable!("a layout has five hosts")
    };
    wait_metric(east1, " 0")?;
    wait_event(east1, "commits_stay_in_site")?;
    refused(deployment::join(west1, east1, &[])?, "pass --site")?;
    (2..SITES.len()).try_for_each(|index| layout.join(index))?;
    let voters = wait_voters(&layout, east2)?;
    ensure!(voters[0] == *east1 && voters[2] == *witness, "{voters:?}");
    layout.wait_whole()?;
    wait_standbys(east1, 2, &[east2, west1, west2])?;
    wait_metric(east1, " 1")?;
    wait_event(east1, "commits_reach_other_site")?;
    wait_no_etcd_metrics(east2)?;
    let list = east1.cli(&["list", "--site", "west"])?.checked()?;
    ensure!(list.matches("| west ").count() == 2 && !list.contains("east"), "{list}");

    let ledger = Ledger::create(cluster.client(), east1)?;
    ledger.write(east1)?;
    let east = layout.hosts_in("east");
    layout.lose(&east)?;
    let successor = layout.wait_primary(&east)?;
    ledger.write(&successor)?;
    ensure!(ledger.missing(&successor)?.is_empty());
    wait_finding(&successor, "east", "the site is down")?;
    wait_metric(&successor, " 0")
}

pub(crate) fn modes_and_planned_changes(cluster: &Cluster) -> Result<()> {
    let layout = Layout::start(cluster, Third::Database, 0, 1)?;
    let [east1, east2, west1, west2, north] = &layout.hosts[..] else {
        unreachable!("a layout has five hosts")
    };
    wait_finding(east1, "east", "no host is known to be in another site")?;
    (1..3).try_for_each(|index| layout.join(index))?;
    deployment::wait_voters(east1, 3)?;
    layout.join(3)?;
    wait_finding(east1, "east", "etcd needs 2 voters, and only 1 work in other sites")?;
    wait_finding(east1, "west", "survives the loss")?;
    layout.join(4)?;
    wait_voters(&layout, east1)?;
    wait_standbys(east1, 2, &[east2, west1, west2, north])?;

    refused(
        east1.cli(&["edit-config", "--force", "--set", "synchronous_cross_site=remote"])?,
        "expected one of any, ",
    )?;
    for (mode, standbys) in [
        ("remote_only", &[west1, west2, north][..]),
        ("local_only", &[east2]),
        ("any", &[east2, west1, west2, north]),
        ("prefer_local", &[east2]),
    ] {
        edit_config(east1, &format!("synchronous_cross_site={mode}"))?;
        wait_standbys(east1, 1, standbys)?;
    }
    wait_finding(east1, "east", "without reaching another site")?;

    // The target is not listed in these modes.
    east1.cli(&["switchover", "--site", "north", "--force"])?.checked()?;
    north.wait_ok("/primary")?;
    edit_config(north, "synchronous_cross_site=remote_only")?;
    refused(north.cli(&["switchover", "--site", "south", "--force"])?, "are in east, north, west")?;
    let at = north.sh("date -Iseconds -d '3 seconds'")?;
    north.cli(&["switchover", "--site", "west", "--scheduled", at.trim(), "--force"])?.checked()?;
    let primary = layout.wait_primary(std::slice::from_ref(north))?;
    ensure!(layout.site_of(&primary) == "west", "{primary:?} was promoted");
    layout.wait_whole()?;
    primary.cli(&["restart", "--rolling", "--force"])?.checked()?;
    let successor = layout.wait_whole()?;
    ensure!(
        successor != primary && layout.site_of(&successor) == "west",
        "{successor:?} leads after {primary:?}"
    );

    // These need no local etcd member.
    let voters = wait_voters(&layout, north)?;
    east1.cli(&["switchover", "--candidate", &east2.name(), "--force"])?.checked()?;
    ensure!(layout.wait_whole()? == *east2 && !voters.contains(east2));
    east2.cli(&["switchover", "--scheduled", "2099-01-01T00:00:00+00:00", "--force"])?.checked()?;
    east2.cli(&["flush", "switchover", "--force"])?.checked()?;
    refused(east2.cli(&["rotate", "all", "--force"])?, "waiting for the clients")?;
    east2.cli(&["rotate", "all", "--force", "--clients-ready"])?.checked()?;
    layout.wait_whole()?;

    // Another host of the site takes the place of a voter that leaves.
    east1.cli(&["etcd", "leave", "--force"])?.checked()?;
    ensure!(wait_voters(&layout, north)?[0] == *east2);

    east1.configure(json!({"site": null}));
    east1.cli(&["reload", "--force"])?.checked()?;
    wait_finding(north, &east1.name(), "it has no site")
}
