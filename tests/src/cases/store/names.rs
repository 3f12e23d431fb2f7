//! Cases in which the store and the members have host names.

use anyhow::Result;
use serde_json::json;

use crate::cases::harness::{Case, Cluster, Node, TIMEOUT, wait_until};
use crate::cluster::mounts::as_root;
use crate::network::{CLIENT, NODES};
use crate::system::packages::{self, Requirement};
use crate::system::stores::Store;

pub(crate) const CASES: &[Case] = &[
    Case::full("lost-name-servers", lost_name_servers),
    Case::full("consul-lost-name-servers", lost_name_servers).on(Store::Consul),
    Case::full("zookeeper-lost-name-servers", lost_name_servers).on(Store::ZooKeeper),
    Case::full("dead-addresses", dead_addresses),
    Case::full("consul-dead-addresses", dead_addresses).on(Store::Consul),
    Case::full("zookeeper-dead-addresses", dead_addresses).on(Store::ZooKeeper),
    Case::full("changed-addresses", changed_addresses),
];

/// An address of the lab's network that no host has.
const SILENT: &str = "192.0.2.77";

/// The command of a server that writes its PID to `ADDRESS-PORT.pid`.
fn dnsmasq(address: &str, port: u16) -> String {
    format!(
        "dnsmasq -C /dev/null -u root --no-resolv --no-hosts --local=/test/ --addn-hosts=$PWD/records --bind-interfaces \
         --listen-address={address} --port={port} --pid-file=$PWD/{address}-{port}.pid"
    )
}

/// The true addresses, in the format of `/etc/hosts`.
fn records() -> String {
    let members = NODES.map(|host| format!("{} db-{host}.test\n", host.address())).concat();
    format!("{members}{} store.test\n", CLIENT.address())
}

fn publish(node: &Node, records: &str) -> Result<()> {
    as_root(node, &format!("echo '{records}' > records; kill -HUP $(cat *-53.pid)"), &[]).map(drop)
}

/// Gives each node two name servers, and replaces the addresses in its file with names.
fn use_names(cluster: &Cluster) -> Result<()> {
    packages::install_for(&[Requirement { package: "dnsmasq-base", program: "dnsmasq" }])?;
    cluster.configure(match cluster.etcd().store {
        Store::Etcd => json!({ "etcd3": { "hosts": "store:2379" } }),
        Store::Consul => json!({ "consul": { "host": "store:2379", "register_service": false } }),
        Store::ZooKeeper => json!({ "zookeeper": { "hosts": "store:2379" } }),
    });
    // A shared mount would also replace the file outside the lab.
    let mount = "[ $(findmnt -no PROPAGATION -T /etc/resolv.conf | tail -n 1) = private ]
        printf 'nameserver 127.0.0.51\\nnameserver 127.0.0.52\\nsearch other.test test\\n' > resolv.conf
        mount --bind resolv.conf /etc/resolv.conf";
    for node in cluster.nodes::<3>() {
        as_root(&node, &[mount, &dnsmasq("127.0.0.51", 53), &dnsmasq("127.0.0.52", 53)].join("\n"), &[])?;
        publish(&node, &records())?;
        let at = |port| json!({ "connect_address": format!("db-{}.test:{port}", node.host) });
        node.configure(json!({ "restapi": at(8008), "postgresql": at(5432) }));
    }
    Ok(())
}

fn replicates(primary: &Node, standby: &Node, table: &str) -> Result<()> {
    primary.sql(&format!("CREATE TABLE {table} AS SELECT 1"))?;
    standby.wait_sql(&format!("TABLE {table}"), "1")
}

/// Without the first name server, commands work and a member joins. Without both, a standby follows the next primary.
fn lost_name_servers(cluster: &Cluster) -> Result<()> {
    use_names(cluster)?;
    let ([a, b], [.., c]) = (cluster.start()?, cluster.nodes::<3>());
    let lose = |server| {
        [&a, &b, &c]
            .into_iter()
            .try_for_each(|node| as_root(node, &format!("kill -STOP $(cat {server}-53.pid)"), &[]).map(drop))
    };
    lose("127.0.0.51")?;
    b.cli(&["reload", "--force", "lab", "h1"])?.checked()?;
    c.start()?;
    cluster.wait_healthy()?;
    lose("127.0.0.52")?;
    a.crash()?;
    let primary = cluster.wait_primary()?;
    replicates(&primary, if primary == b { &c } else { &b }, "without_dns")?;
    b.wait_log("DNS is slow or fails")?;
    wait_until("a command names DNS as the cause", TIMEOUT, || {
        Ok(b.cli(&["show-config"])?.text.contains("DNS does not resolve store"))
    })
}

/// The names of the store and the primary also lead to a lost host, and to a frozen server, which the C library sorts first.
fn dead_addresses(cluster: &Cluster) -> Result<()> {
    use_names(cluster)?;
    let [a, b] = cluster.nodes();
    for port in [2379, 5432, 8008] {
        as_root(&b, &format!("{}; kill -STOP $(cat 127.0.0.9-{port}.pid)", dnsmasq("127.0.0.9", port)), &[])?;
    }
    publish(&b, &format!("127.0.0.9 store.test db-h1.test\n{SILENT} store.test db-h1.test\n{}", records()))?;
    cluster.start::<1>()?;
    b.cli(&["reload", "--force", "lab", "h1"])?.checked()?;
    b.start()?;
    cluster.wait_healthy()?;
    replicates(&a, &b, "streamed")?;
    a.crash()?;
    b.wait_ok("/primary")
}

/// A standby finds the store and the primary at their new addresses, even in maintenance mode.
fn changed_addresses(cluster: &Cluster) -> Result<()> {
    use_names(cluster)?;
    let [a, b] = cluster.start()?;
    b.stop()?;
    let old = records().replace(&a.host.address(), SILENT);
    publish(&b, &old.replace(&CLIENT.address(), SILENT))?;
    b.start()?;
    b.wait_log("reads are failing")?;
    publish(&b, &old)?;
    b.wait_sql(&format!("SELECT current_setting('primary_conninfo') ~ '{SILENT}'"), "t")?;
    a.cli(&["pause", "--wait"])?.checked()?;
    publish(&b, &records())?;
    replicates(&a, &b, "streamed")
}
