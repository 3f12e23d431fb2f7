//! Configuration files with the keys and values of Patroni's samples, and of their usual variations.

use std::path::Path;

use anyhow::Result;
use serde_json::{Value, json};

use crate::system::postgres;

/// The member names. They contain a dash to test quoting.
pub const MEMBERS: [&str; 3] = ["pg-1", "pg-2", "pg-3"];

/// The password of all roles, with many characters that need quoting. It is ASCII because Patroni cannot
/// bootstrap otherwise.
pub const PASSWORD: &str = r#"hush: it's "$a" \ #%@/"#;

/// The address of etcd.
pub const ETCD: &str = "127.0.0.1:23790";

/// A variant of the sample configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sample {
    /// Asynchronous, with a password for REST.
    Plain,
    /// One self-signed certificate for etcd, REST, PostgreSQL and all their clients.
    Tls,
    /// `synchronous_mode: true`.
    Synchronous,
    /// `synchronous_mode: quorum`.
    Quorum,
}

impl Sample {
    /// All variants.
    pub const ALL: [Sample; 4] = [Sample::Plain, Sample::Tls, Sample::Synchronous, Sample::Quorum];

    /// The configuration of a member whose working directory is `directory`.
    pub(super) fn file(self, member: &str, directory: &Path) -> Result<Value> {
        let [rest, postgres] = [rest_port(member), port(member)].map(|port| format!("127.0.0.1:{port}"));
        let role = |name: &str| json!({"username": name, "password": PASSWORD});
        let mut file = json!({
            "scope": "batman",
            "name": member,
            "restapi": {"listen": rest, "connect_address": rest, "authentication": {"username": "u", "password": "p"}},
            "etcd3": {"host": ETCD},
            "bootstrap": {
                "dcs": {
                    "ttl": 30, "loop_wait": 10, "retry_timeout": 10, "maximum_lag_on_failover": 1 << 20,
                    "postgresql": {
                        "use_pg_rewind": true,
                        "pg_hba": ["host replication replicator 127.0.0.1/32 md5", "host all all 0.0.0.0/0 md5"],
                        "parameters": {"wal_level": "hot_standby", "wal_keep_segments": 8},
                    },
                },
                "initdb": [{"encoding": "UTF8"}, "data-checksums"],
            },
            "postgresql": {
                "listen": postgres, "connect_address": postgres,
                "data_dir": format!("data/{member}"),
                "bin_dir": postgres::bin_dir()?,
                "pgpass": directory.join(format!("{member}.pgpass")),
                "authentication": {
                    "replication": role("replicator"), "superuser": role("postgres"), "rewind": role("rewind_user"),
                },
                "parameters": {"unix_socket_directories": ".."},
            },
            "tags": {"noloadbalance": false, "clonefrom": false, "nostream": false, "zone": "a"},
        });
        match self {
            Sample::Plain => {}
            Sample::Tls => encrypt(&mut file, directory),
            Sample::Synchronous => file["bootstrap"]["dcs"]["synchronous_mode"] = json!(true),
            Sample::Quorum => file["bootstrap"]["dcs"]["synchronous_mode"] = json!("quorum"),
        }
        Ok(file)
    }
}

fn encrypt(file: &mut Value, directory: &Path) {
    let (certificate, key) = (directory.join("one.crt"), directory.join("one.key"));
    file["ctl"] = json!({"cacert": certificate, "certfile": certificate, "keyfile": key});
    for (section, more) in [
        ("/restapi", json!({"cafile": certificate, "certfile": certificate, "keyfile": key})),
        ("/restapi", json!({"verify_client": "required", "allowlist_include_members": true})),
        ("/etcd3", json!({"protocol": "https", "cacert": certificate, "cert": certificate, "key": key})),
        ("/postgresql/parameters", json!({"ssl": "on", "ssl_cert_file": certificate, "ssl_key_file": key})),
        (
            "/postgresql/authentication/replication",
            json!({"sslmode": "verify-full", "sslrootcert": certificate}),
        ),
    ] {
        if let (Some(Value::Object(section)), Value::Object(more)) = (file.pointer_mut(section), more) {
            section.extend(more);
        }
    }
}

/// The PostgreSQL port of a member.
pub fn port(member: &str) -> usize {
    15_431 + MEMBERS.iter().position(|known| *known == member).unwrap_or_default()
}

/// The REST API port of a member.
pub fn rest_port(member: &str) -> usize {
    port(member) + 3_000
}
