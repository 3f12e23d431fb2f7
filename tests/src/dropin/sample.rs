//! Configuration files with the keys and values of Patroni's samples, and of their usual variations.

use std::path::Path;

use anyhow::Result;
use serde_json::{Value, json};

use crate::place;

/// With a dash, which has to be quoted here and there.
pub const MEMBERS: [&str; 3] = ["pg-1", "pg-2", "pg-3"];

/// Of all roles, with everything that means something somewhere. Patroni begins no cluster with more than ASCII.
pub const PASSWORD: &str = r#"hush: it's "$a" \ #%@/"#;

/// Where etcd listens.
pub const ETCD: &str = "127.0.0.1:23790";

/// Which one.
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
    /// All of them.
    pub const ALL: [Sample; 4] = [Sample::Plain, Sample::Tls, Sample::Synchronous, Sample::Quorum];

    /// The file of a member that is started in this folder.
    pub(super) fn file(self, member: &str, folder: &Path) -> Result<Value> {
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
                "bin_dir": place::postgres_programs()?,
                "pgpass": folder.join(format!("{member}.pgpass")),
                "authentication": {
                    "replication": role("replicator"), "superuser": role("postgres"), "rewind": role("rewind_user"),
                },
                "parameters": {"unix_socket_directories": ".."},
            },
            "tags": {"noloadbalance": false, "clonefrom": false, "nostream": false, "zone": "a"},
        });
        match self {
            Sample::Plain => {}
            Sample::Tls => encrypt(&mut file, folder),
            Sample::Synchronous => file["bootstrap"]["dcs"]["synchronous_mode"] = json!(true),
            Sample::Quorum => file["bootstrap"]["dcs"]["synchronous_mode"] = json!("quorum"),
        }
        Ok(file)
    }
}

fn encrypt(file: &mut Value, folder: &Path) {
    let (certificate, key) = (folder.join("one.crt"), folder.join("one.key"));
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

/// Of a member's PostgreSQL.
pub fn port(member: &str) -> usize {
    15_431 + MEMBERS.iter().position(|known| *known == member).unwrap_or_default()
}

/// Of its REST interface.
pub fn rest_port(member: &str) -> usize {
    port(member) + 3_000
}
