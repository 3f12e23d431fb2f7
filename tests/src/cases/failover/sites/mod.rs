//! Cases for a cluster that `primacy init --site` and `primacy join --site` have spread over three sites.

mod load;
mod loss;
mod operation;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cases::harness::{Case, Cluster, Node, TIMEOUT, wait_for, wait_until};
use crate::cluster::deployment;
use crate::network::{Action, Peer, Rule, SPARES};

pub(crate) const CASES: &[Case] = &[
    Case::quick("sites-setup", operation::from_setup_to_site_loss).with_spares(),
    Case::full("sites-operation", operation::modes_and_planned_changes).with_spares(),
    Case::full("sites-loss-three-2ms", |cluster| loss::every_site(cluster, Third::Database, 2)).with_spares(),
    Case::full("sites-loss-three-30ms", |cluster| loss::every_site(cluster, Third::Database, 30))
        .with_spares(),
    Case::full("sites-loss-witness-2ms", |cluster| loss::every_site(cluster, Third::Witness, 2))
        .with_spares(),
    Case::full("sites-loss-witness-30ms", |cluster| loss::every_site(cluster, Third::Witness, 30))
        .with_spares(),
];

/// The site of each host, in the order of joining. The second host in `east` votes in etcd until `north` has joined.
const SITES: [&str; 5] = ["east", "east", "west", "west", "north"];

/// The time limit for a site's return, in seconds. It can include a rewind.
const RETURN_TIMEOUT: u64 = 120;

/// What the host in the third site runs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Third {
    Database,
    Witness,
}

/// Five hosts in the [`SITES`].
struct Layout<'a> {
    cluster: &'a Cluster,
    hosts: Vec<Node>,
    third: Third,
    round_trip_ms: u64,
}

impl<'a> Layout<'a> {
    /// Starts the first `count` hosts. The first one leads.
    fn start(cluster: &'a Cluster, third: Third, round_trip_ms: u64, count: usize) -> Result<Layout<'a>> {
        let mut hosts = cluster.nodes::<3>().to_vec();
        hosts.extend([cluster.spare(SPARES[0])?, cluster.spare(SPARES[1])?]);
        let layout = Layout { cluster, hosts, third, round_trip_ms };
        layout.cut(Vec::new())?;
        let first = &layout.hosts[0];
        deployment::init(first, &["--site", SITES[0]])?.checked()?;
        first.start()?;
        first.wait_ok("/primary")?;
        (1..count).try_for_each(|index| layout.join(index))?;
        Ok(layout)
    }

    fn join(&self, index: usize) -> Result<()> {
        let node = &self.hosts[index];
        let is_witness = index >= self.members().len();
        let options: Vec<&str> =
            ["--site", SITES[index]].into_iter().chain(is_witness.then_some("--witness")).collect();
        deployment::join(node, &self.hosts[0], &options)?.checked()?;
        node.start()?;
        if is_witness { Ok(()) } else { node.wait_ok("/replica") }
    }

    /// The hosts with a database.
    fn members(&self) -> &[Node] {
        &self.hosts[..if self.third == Third::Witness { 4 } else { 5 }]
    }

    fn site_of(&self, node: &Node) -> &'static str {
        self.hosts.iter().zip(SITES).find(|(host, _)| *host == node).map_or("", |(_, site)| site)
    }

    fn hosts_in(&self, site: &str) -> Vec<Node> {
        self.hosts.iter().filter(|node| self.site_of(node) == site).cloned().collect()
    }

    /// Applies these rules, and the delay between the sites.
    fn cut(&self, mut rules: Vec<Rule>) -> Result<()> {
        for from in &self.hosts {
            let others = self
                .hosts
                .iter()
                .filter(|to| self.site_of(to) != self.site_of(from) && self.round_trip_ms > 0);
            rules.extend(others.map(|to| link(from, to, Action::Delay { millis: self.round_trip_ms / 2 })));
        }
        self.cluster.lab().set_rules(rules).map(drop)
    }

    /// Makes these hosts silent in one step, and kills their processes.
    fn lose(&self, hosts: &[Node]) -> Result<()> {
        self.cut(hosts.iter().flat_map(|node| Rule::isolate(node.host)).collect())?;
        hosts.iter().try_for_each(Node::crash)
    }

    /// Cuts a site off from the others. Its hosts still reach each other, and the client reaches them.
    fn isolate(&self, site: &str) -> Result<()> {
        let mut rules = Vec::new();
        for inside in self.hosts_in(site) {
            for outside in self.hosts.iter().filter(|node| self.site_of(node) != site) {
                rules.extend([link(&inside, outside, Action::Drop), link(outside, &inside, Action::Drop)]);
            }
        }
        self.cut(rules)
    }

    /// The primary among the members that are not `excluded`.
    fn wait_primary(&self, excluded: &[Node]) -> Result<Node> {
        let find =
            || self.members().iter().find(|node| !excluded.contains(node) && node.is_ok("/primary")).cloned();
        wait_for("a primary", TIMEOUT, || Ok(find()))
    }

    /// Waits until all members stream and `doctor` finds that any site can be lost. Returns the primary.
    fn wait_whole(&self) -> Result<Node> {
        wait_for("all sites are back", RETURN_TIMEOUT, || {
            let primary = self.wait_primary(&[])?;
            let streaming =
                primary.sql("SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'")?;
            ensure!(streaming == (self.members().len() - 1).to_string(), "{streaming} standbys stream");
            let findings = findings(&primary)?;
            ensure!(findings.len() == 3 && findings.iter().all(|it| it["status"] == "ok"), "{findings:?}");
            Ok(Some(primary))
        })
    }
}

fn link(from: &Node, to: &Node, action: Action) -> Rule {
    Rule { from: Peer::Only(from.host), to: Peer::Only(to.host), ports: Vec::new(), action }
}

/// The outcomes of the check `cluster.sites`.
fn findings(node: &Node) -> Result<Vec<Value>> {
    let output = node.cli(&["doctor", "-o", "json"])?.text;
    let report: Value = serde_json::from_str(&output[output.find('{').context("no JSON")?..])?;
    let checks = report["checks"].as_array().context("no checks")?;
    Ok(checks.iter().filter(|check| check["id"] == "cluster.sites").cloned().collect())
}

/// Waits until the finding of `doctor` for `subject` contains `expected`.
fn wait_finding(node: &Node, subject: &str, expected: &str) -> Result<()> {
    wait_until(&format!("doctor reports {expected:?} for {subject}"), TIMEOUT, || {
        let findings = findings(node)?;
        let is_expected =
            |it: &Value| it["subject"] == subject && it["message"].to_string().contains(expected);
        ensure!(findings.iter().any(is_expected), "{findings:?}");
        Ok(true)
    })
}

/// Waits until the commits of `primary` wait for `count` of exactly these standbys.
fn wait_standbys(primary: &Node, count: usize, standbys: &[&Node]) -> Result<()> {
    let mut names: Vec<String> = standbys.iter().map(|node| node.name()).collect();
    names.sort();
    let query = "SELECT substring(current_setting('synchronous_standby_names') FROM '\\d+') || ' of ' || \
                 string_agg(application_name, ' ' ORDER BY application_name) FROM pg_stat_replication WHERE sync_state <> 'async'";
    primary.wait_sql(query, &format!("{count} of {}", names.join(" ")))
}
