//! Checks the shipped alert rules and Grafana dashboard against a real Prometheus that scrapes a cluster.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::cases::harness::{Case, Cluster, Shell, TIMEOUT, wait_until};
use crate::cases::managed_etcd::operation::manage;
use crate::client::REST_PORT;
use crate::cluster::pgbouncer::{Pooler, section};
use crate::network::CLIENT;
use crate::system::packages::{self, Requirement};

pub(crate) const CASES: &[Case] = &[Case::full("monitoring-prometheus", prometheus)];

const ALERTS: &str = include_str!("../../../../agent/packaging/monitoring/alerts.yml");
const DASHBOARD: &str = include_str!("../../../../agent/packaging/monitoring/grafana-dashboard.json");

const PROMETHEUS: &str = "127.0.0.1:9090";
const PROXY_HTTP_PORT: u16 = 5002;

/// Only a proxy with a pooler has this metric. The cases of the area `pooler` read it.
const POOLER_METRIC: &str = "primacy_proxy_pooler_failing";

/// The cluster has these features with metrics: backups, managed etcd, a proxy, PgBouncer and sites.
fn prometheus(cluster: &Cluster) -> Result<()> {
    packages::install_for(&[Requirement { package: "prometheus", program: "prometheus" }])?;
    let client = cluster.client();
    manage(cluster, json!({}))?;
    let repository = client.sh("mkdir backups; realpath backups")?;
    cluster.dcs(json!({ "primacy": { "backup": { "repository": repository } } }));
    let pooler = Pooler::start(&client, CLIENT, "")?;
    cluster.configure(section(&[&pooler]));
    cluster.mode("quorum");
    let [first, second] = cluster.nodes();
    cluster.dcs(json!({ "synchronous_cross_site": "prefer_remote" }));
    first.configure(json!({ "site": "east" }));
    second.configure(json!({ "site": "west" }));
    let on_first = |port: u16| format!("{}:{port}", first.host.address());
    let ports = json!({ "read_write": on_first(5000), "read_only": on_first(5001), "http": on_first(PROXY_HTTP_PORT) });
    first.configure(json!({ "proxy": ports, "primacy": { "require_proxy_source": false } }));
    cluster.start::<2>()?;

    let job = |name, targets| json!({ "job_name": name, "static_configs": [{ "targets": targets }] });
    let agents = [&first, &second].map(|node| format!("{}:{REST_PORT}", node.host.address()));
    let config = json!({
        "global": { "scrape_interval": "2s", "evaluation_interval": "2s" },
        "rule_files": ["alerts.yml"],
        "scrape_configs": [job("primacy", agents.to_vec()), job("primacy-proxy", vec![on_first(PROXY_HTTP_PORT)])],
    });
    fs::write(client.home().join("prometheus.yml"), config.to_string())?;
    fs::write(client.home().join("alerts.yml"), ALERTS)?;
    let listen = format!("--web.listen-address={PROMETHEUS}");
    let _server =
        client.spawn(&["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", &listen])?;

    let (metrics, queries) = (metric_names(&format!("{ALERTS}{DASHBOARD}")), panel_queries()?);
    ensure!(metrics.len() > 30 && queries.len() > 20, "the files were not understood");
    for expression in metrics.iter().chain(&queries).filter(|it| *it != POOLER_METRIC) {
        wait_until(&format!("{expression} has a value"), TIMEOUT, || {
            Ok(!query(&client, expression)?.is_empty())
        })?;
    }
    println!("  the metrics exist, and {} panel queries return data", queries.len());
    wait_until("no alert is pending in a healthy cluster", TIMEOUT, || {
        // The free space is that of this machine.
        let alerts = query(&client, r#"ALERTS{alertname!="PrimacyDiskLow"}"#)?;
        ensure!(alerts.is_empty(), "{alerts:?}");
        Ok(true)
    })?;

    second.stop()?;
    let firing = r#"ALERTS{alertname="PrimacyTargetDown", alertstate="firing"}"#;
    wait_until("the alert fires", TIMEOUT, || Ok(!query(&client, firing)?.is_empty()))?;
    assert_eq!(query(&client, firing)?[0]["metric"]["instance"], agents[1]);
    Ok(())
}

/// The series that an instant query returns.
fn query(client: &Shell, expression: &str) -> Result<Vec<Value>> {
    let (url, parameter) = (format!("http://{PROMETHEUS}/api/v1/query"), format!("query={expression}"));
    let reply = client.run(&["curl", "-sS", &url, "--data-urlencode", &parameter])?;
    let series = serde_json::from_str::<Value>(&reply)?["data"]["result"].as_array().cloned();
    series.with_context(|| format!("Prometheus answered {reply}"))
}

fn metric_names(text: &str) -> BTreeSet<String> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words
        .filter(|word| word.starts_with("primacy_") || word.starts_with("patroni_"))
        .map(str::to_owned)
        .collect()
}

/// The dashboard's queries, with the variables that Grafana would substitute.
fn panel_queries() -> Result<Vec<String>> {
    let dashboard: Value = serde_json::from_str(DASHBOARD)?;
    let panels = dashboard["panels"].as_array().context("no panels")?;
    let targets = panels.iter().filter_map(|panel| panel["targets"].as_array()).flatten();
    let expand = |text: &str| text.replace("$scope", "lab").replace("$__rate_interval", "10s");
    targets.map(|target| target["expr"].as_str().map(expand).context("a target has no query")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The repository's link check covers the manual, so this also shows that each `manual` annotation is valid.
    #[test]
    fn each_alert_has_a_unit_test_and_a_remedy_in_the_manual() {
        let manual = include_str!("../../../../docs/operations/monitoring.md");
        let unit_tests = include_str!("../../../../agent/packaging/monitoring/alerts.test.yml");
        let rules: Vec<_> = ALERTS.split("- alert: ").skip(1).collect();
        assert_eq!(rules.len(), manual.matches("\n| `Primacy").count());
        for rule in rules {
            let name = rule.lines().next().expect("a name");
            let page = rule
                .lines()
                .find_map(|line| line.trim().strip_prefix("manual: /usr/share/primacy/docs/"))
                .expect(name);
            let link = page.strip_prefix("operations/").map_or_else(|| format!("../{page}"), str::to_owned);
            let row = manual.lines().find(|line| line.starts_with(&format!("| `{name}` "))).expect(name);
            assert!(row.contains(&format!("]({link})")), "{name} does not link to {link}");
            assert!(unit_tests.contains(&format!("alertname: {name}\n")), "{name} has no unit test");
        }
    }
}
