//! Cases for Consul and ZooKeeper.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::cases::harness::{Case, Cluster, Node, Signal, TIMEOUT, Target, wait_until};
use crate::host::store::PORTS;
use crate::network::{CLIENT, Host};
use crate::system::packages::{self, Requirement};
use crate::system::stores::Store;

pub(crate) const CASES: &[Case] = &[
    // Debian has no Consul, and the quick cases must run without micromamba.
    Case::full("consul-commands", commands).on(Store::Consul),
    Case::quick("zookeeper-commands", commands).on(Store::ZooKeeper),
    Case::full("consul-damaged-document", damaged_document).on(Store::Consul),
    Case::full("zookeeper-damaged-document", damaged_document).on(Store::ZooKeeper),
    Case::full("consul-services", services).on(Store::Consul),
    Case::full("consul-noloadbalance", noloadbalance).on(Store::Consul),
    Case::full("consul-revert", revert).on(Store::Consul),
];

const DOCUMENT: &str = "/service/lab/primacy/document";

/// The command line and the dashboard work, and name the store.
fn commands(cluster: &Cluster) -> Result<()> {
    let ([a, b], store) = (cluster.start()?, cluster.etcd().store.name());
    let doctor = a.cli(&["doctor", "--format", "json"])?.text;
    ensure!(doctor.contains("store.servers") && doctor.contains(&format!("a read of {store}")), "{doctor}");
    ensure!(!doctor.contains("etcd."), "{doctor}");
    ensure!(a.get("/ui/state")?.body["store"]["name"] == store, "the dashboard does not name {store}");
    let status = a.cli(&["etcd", "status"])?;
    ensure!(!status.success && status.text.contains(store), "{}", status.text);

    b.cli(&["edit-config", "--force", "--pg", "work_mem=9MB"])?.checked()?;
    a.wait_sql("SHOW work_mem", "9MB")?;
    cluster.switchover(&a, &b)?;
    cluster.wait_healthy()?;
    a.configure(json!({ "etcd3": { "host": "127.0.0.1:1" } }));
    let rebuild = a.cli(&["rebuild-store", "--accept-loss"])?;
    ensure!(!rebuild.success && rebuild.text.contains("etcd is configured too"), "{}", rebuild.text);
    a.configure(json!({ "etcd3": null }));
    wait_until("list shows the new leader", TIMEOUT, || {
        let list: Value = serde_json::from_str(&a.cli(&["list", "--format", "json"])?.checked()?)?;
        Ok(list[0]["Role"] == "Replica" && list[1]["Role"] == "Leader")
    })?;

    cluster.lab().signal(CLIENT, &[Target::Etcd], Signal::Stop)?;
    b.wait_log(&format!("{store} unreachable; staying primary in failsafe mode"))?;
    b.sql("CREATE TABLE written_in_failsafe_mode ()")?;
    cluster.lab().thaw(CLIENT, &[Target::Etcd]);
    b.wait_log(&format!("{store} confirmed a heartbeat again"))
}

/// An edit stops no primary. After a deletion, a new member runs no `initdb`, and `rebuild-store` repairs the cluster.
fn damaged_document(cluster: &Cluster) -> Result<()> {
    let (store, [a, b], [.., c]) = (cluster.etcd(), cluster.start()?, cluster.nodes::<3>());
    a.sql("CREATE TABLE kept AS SELECT 7 AS value")?;
    wait_until("the edit is noticed", TIMEOUT, || {
        let (_, text) = store.values(DOCUMENT)?.into_iter().next().context("no document")?;
        store.put(CLIENT, DOCUMENT, text.replace("h1", "h2").as_bytes())?;
        a.wait_log("has been edited").map(|()| true)
    })?;
    a.wait_log("staying primary in failsafe mode")?;
    let list = b.cli(&["list"])?.text;
    ensure!(a.is_ok("/primary") && !b.is_ok("/primary") && list.contains("has been edited"), "{list}");

    store.delete_prefix(DOCUMENT)?;
    a.wait_log(&format!("{} was wiped", store.store.name()))?;
    c.start()?;
    wait_until("the new member refuses to bootstrap", TIMEOUT, || {
        Ok(c.get("/patroni")?.body["needs_operator"].is_string())
    })?;
    ensure!(!c.data().join("PG_VERSION").exists(), "h3 has run initdb");
    [&a, &b, &c].into_iter().try_for_each(Node::stop)?;
    a.cli(&["rebuild-store", "--accept-loss"])?.checked()?;
    [&a, &b, &c].into_iter().try_for_each(Node::start)?;
    ensure!(cluster.wait_healthy()? == a, "h1 is not the primary");
    c.wait_sql("SELECT value FROM kept", "7")
}

/// DNS, and what the templates in the manual read, follow a failover. The primary's name never has two addresses.
fn services(cluster: &Cluster) -> Result<()> {
    packages::install_for(&[Requirement { package: "bind9-dnsutils", program: "dig" }])?;
    cluster.configure(json!({ "consul": { "service_tags": ["eu"], "service_check_interval": "60s" } }));
    let [a, b] = cluster.start()?;
    let lists = |name: &str, hosts: &[Host]| {
        wait_until(&format!("{name} lists {hosts:?}"), TIMEOUT, || {
            ensure!(resolve(cluster, "lab-primary")?.len() < 2, "the primary's name has two addresses");
            Ok(resolve(cluster, name)? == Vec::from_iter(hosts.iter().map(|host| host.address())))
        })
    };
    for name in ["lab-primary", "primary.lab", "master.lab"] {
        lists(name, &[a.host])?;
    }
    lists("replica.lab", &[b.host])?;
    lists("eu.lab", &[a.host, b.host])?;

    a.cli(&["pause"])?.checked()?;
    a.stop()?;
    ensure!(
        resolve(cluster, "lab-primary")? == [a.host.address()],
        "a primary in maintenance mode has lost its name"
    );
    a.start()?;
    a.wait_ok("/primary")?;
    a.cli(&["resume"])?.checked()?;

    b.configure(json!({ "consul": { "register_service": false } }));
    b.cli(&["reload", "--force", "lab", "h2"])?.checked()?;
    lists("replica.lab", &[])?;
    a.crash()?;
    lists("lab-primary", &[b.host])?;
    let healthy: Value = serde_json::from_str(&cluster.client().sh(&format!(
        "curl -s 'http://{}:{}/v1/health/service/lab-primary?passing'",
        CLIENT.address(),
        PORTS[0]
    ))?)?;
    let service = &healthy[0]["Service"];
    ensure!(
        healthy[1].is_null() && service["Address"] == b.host.address() && service["Port"] == 5432,
        "{healthy}"
    );
    let (_, member) = cluster.etcd().values("/service/lab/members/h2")?.pop().context("no member key")?;
    let member: Value = serde_json::from_str(&member)?;
    ensure!(member["conn_url"] == format!("postgres://{}:5432/postgres", b.host.address()), "{member}");
    ensure!(member["api_url"] == format!("http://{}:8008/patroni", b.host.address()), "{member}");

    a.start()?;
    lists("replica.lab", &[a.host])?;
    a.stop()?;
    lists("lab", &[])?;
    b.stop()?;
    lists("lab-primary", &[])
}

fn wait_listed(cluster: &Cluster, name: &str, nodes: &[&Node]) -> Result<()> {
    packages::install_for(&[Requirement { package: "bind9-dnsutils", program: "dig" }])?;
    let expected = Vec::from_iter(nodes.iter().map(|node| node.host.address()));
    wait_until(&format!("{name} lists {expected:?}"), TIMEOUT, || Ok(resolve(cluster, name)? == expected))
}

/// The tag takes effect without Consul's check, and does not hide a primary.
fn noloadbalance(cluster: &Cluster) -> Result<()> {
    cluster.configure(
        json!({ "consul": { "service_check_interval": "24h" }, "tags": { "noloadbalance": true } }),
    );
    let [a, b] = cluster.nodes();
    a.start()?;
    wait_listed(cluster, "primary.lab", &[&a])?;
    b.start()?;
    b.wait_sql("SELECT status FROM pg_stat_wal_receiver", "streaming")?;
    ensure!(resolve(cluster, "replica.lab")?.is_empty(), "the noloadbalance standby is listed");
    for (tag, listed) in [(false, &[&b][..]), (true, &[])] {
        b.configure(json!({ "tags": { "noloadbalance": tag } }));
        b.cli(&["reload", "--force", "lab", "h2"])?.checked()?;
        wait_listed(cluster, "replica.lab", listed)?;
    }
    Ok(())
}

/// A held name lasts while the agent is stopped, until its next start. The name that only Primacy updates is removed.
fn revert(cluster: &Cluster) -> Result<()> {
    cluster.configure(json!({ "consul": { "service_check_interval": "1s" } }));
    let [a, b] = cluster.start()?;
    wait_listed(cluster, "lab", &[&a, &b])?;
    ensure!(!a.cli(&["adopt", "--hold-dns"])?.success, "a name was held without a pause");
    a.cli(&["pause", "--wait"])?.checked()?;
    for node in [&a, &b] {
        node.cli(&["adopt", "--hold-dns"])?.checked()?;
        node.stop()?;
    }
    b.start()?;
    let checks = format!("curl -s http://{}:{}/v1/agent/checks", CLIENT.address(), PORTS[0]);
    wait_until("h2 has a check again", TIMEOUT, || Ok(cluster.client().sh(&checks)?.contains("lab/h2")))?;
    b.stop()?;
    wait_listed(cluster, "lab", &[&a])?;
    a.cli(&["adopt", "--revert"])?.checked()?;
    wait_listed(cluster, "lab-primary", &[])?;
    wait_listed(cluster, "primary.lab", &[&a])
}

/// The sorted IPv4 addresses of `NAME.service.consul`.
fn resolve(cluster: &Cluster, name: &str) -> Result<Vec<String>> {
    let (server, port) = (format!("@{}", CLIENT.address()), PORTS[3].to_string());
    let answer =
        cluster.client().run(&["dig", "+short", &server, "-p", &port, &format!("{name}.service.consul")])?;
    let mut addresses: Vec<_> = answer.lines().map(str::to_owned).collect();
    addresses.sort();
    Ok(addresses)
}
