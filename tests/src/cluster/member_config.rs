//! The part of a member's configuration file that Primacy and Patroni read alike.

use std::path::Path;

use anyhow::Result;
use serde_json::{Value, json};

use crate::client::REST_PORT;
use crate::host::store;
use crate::network::{CLIENT, Host, SUBNET};
use crate::system::postgres;
use crate::system::stores::Store;

/// The name, addresses, directories and roles of `host`, whose files are in `directory`. The caller adds `etcd3` and `bootstrap`.
///
/// # Errors
/// Fails if PostgreSQL is not installed.
pub fn common(host: Host, directory: &Path) -> Result<Value> {
    let [rest, postgres] = [REST_PORT, 5432].map(|port| format!("{}:{port}", host.address()));
    Ok(json!({
        "scope": "lab",
        "name": host,
        "restapi": { "listen": rest, "connect_address": rest },
        "postgresql": {
            "listen": postgres,
            "connect_address": postgres,
            "data_dir": directory.join("postgres/data"),
            "bin_dir": postgres::bin_dir()?,
            "authentication": {
                "superuser": { "username": "postgres", "password": "lab-superuser" },
                "replication": { "username": "replicator", "password": "lab-replication" },
                "rewind": { "username": "rewinder", "password": "lab-rewind" },
            },
            "pg_hba": [
                "local all all trust",
                "local replication all trust",
                format!("host replication replicator {SUBNET} scram-sha-256"),
                format!("host all all {SUBNET} trust"),
            ],
            "parameters": { "unix_socket_directories": directory.join("run") },
        },
    }))
}

/// The file of a member whose store runs on the client host.
pub(super) fn with_client_store(store: Store, host: Host, directory: &Path) -> Result<Value> {
    let mut config = common(host, directory)?;
    let (name, section) = store::section(store, &[CLIENT], host);
    config[name] = if store == Store::Etcd { json!({ "hosts": section["hosts"][0] }) } else { section };
    config["watchdog"] = json!({ "mode": "off" });
    config["bootstrap"] = json!({
        "dcs": { "synchronous_mode": "off", "postgresql": { "use_pg_rewind": true, "parameters": { "shared_buffers": "32MB" } } },
        "initdb": [{ "encoding": "UTF8" }, "data-checksums"],
    });
    Ok(config)
}
