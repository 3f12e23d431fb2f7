//! The store of a lab, and its server on a host.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::network::{CLIENT, Host, NODES};
use crate::system::stores::{Server, Store};

/// The file in the lab's directory that names the store.
const MARKER: &str = "store";

/// Every store uses etcd's ports, so that the same network rules apply. The last one is for Consul's DNS.
pub(crate) const PORTS: [u16; 4] = [2379, 2380, 2381, 8600];

/// The store of the lab in `root`.
pub fn of(root: &Path) -> Store {
    let name = fs::read_to_string(root.join(MARKER)).unwrap_or_default();
    [Store::Consul, Store::ZooKeeper].into_iter().find(|store| store.name() == name).unwrap_or_default()
}

/// Chooses the store of the lab in `root`. Call this before the hosts' files are installed.
pub fn choose(root: &Path, store: Store) -> Result<()> {
    store.install()?;
    fs::write(root.join(MARKER), store.name()).context("record the lab's store")
}

/// The server on `host`. That on the client host is a cluster of its own.
pub fn server(root: &Path, host: Host) -> Server {
    let hosts: &[Host] = if host == CLIENT { &[CLIENT] } else { &NODES };
    Server {
        directory: root.join(format!("{host}/etcd")),
        addresses: hosts.iter().map(|host| host.address()).collect(),
        index: hosts.iter().position(|other| *other == host).unwrap_or_default(),
        ports: PORTS,
    }
}

/// The name and the contents of the store's section in the file of the member on `host`.
pub fn section(store: Store, servers: &[Host], host: Host) -> (&'static str, Value) {
    let endpoint = |host: &Host| format!("{}:{}", host.address(), PORTS[0]);
    let hosts: Vec<_> = servers.iter().map(endpoint).collect();
    match store {
        Store::Etcd => ("etcd3", json!({ "hosts": hosts })),
        Store::ZooKeeper => ("zookeeper", json!({ "hosts": hosts })),
        Store::Consul => {
            let agent = servers.iter().find(|server| **server == host).unwrap_or(&servers[0]);
            ("consul", json!({ "host": endpoint(agent), "register_service": true }))
        }
    }
}
