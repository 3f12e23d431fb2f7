//! The configuration file as written. Every key is optional here; required keys are checked during validation.

#![allow(
    missing_docs,
    reason = "the names are those of the keys, which the configuration reference describes"
)]

use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// Deserializes null as the default value, so that a section whose keys are all commented out counts as
/// empty.
fn or_empty<'de, T, D>(deserializer: D) -> Result<T, D::Error>
where
    T: Default + Deserialize<'de>,
    D: Deserializer<'de>,
{
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct File {
    pub scope: Option<String>,
    pub namespace: Option<String>,
    pub name: Option<String>,
    #[serde(deserialize_with = "or_empty")]
    pub restapi: Restapi,
    #[serde(deserialize_with = "or_empty")]
    pub ctl: Ctl,
    #[serde(deserialize_with = "or_empty")]
    pub etcd: Etcd,
    #[serde(deserialize_with = "or_empty")]
    pub etcd3: Etcd,
    #[serde(deserialize_with = "or_empty")]
    pub bootstrap: Bootstrap,
    #[serde(deserialize_with = "or_empty")]
    pub postgresql: Postgresql,
    #[serde(deserialize_with = "or_empty")]
    pub tags: Tags,
    #[serde(deserialize_with = "or_empty")]
    pub log: Log,
    #[serde(deserialize_with = "or_empty")]
    pub watchdog: Watchdog,
    #[serde(deserialize_with = "or_empty")]
    pub primacy: Primacy,
}

/// Settings that Patroni does not have.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Primacy {
    #[serde(deserialize_with = "or_empty")]
    pub aside: Aside,
    /// A number of seconds, or a number with a unit.
    pub health_age: Option<String>,
    pub kill_budget: Option<String>,
    pub run_dir: Option<String>,
    pub early_failover: Option<bool>,
    pub tls: Option<Tls>,
    pub pgbouncer: Option<PgBouncer>,
    #[serde(deserialize_with = "or_empty")]
    pub source_addresses: Vec<String>,
    pub etcd: Option<ManagedEtcd>,
    pub witness: Option<bool>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct ManagedEtcd {
    pub data_dir: Option<String>,
    pub address: Option<String>,
    pub listen: Option<String>,
    pub client_port: Option<u64>,
    pub peer_port: Option<u64>,
    pub bin: Option<String>,
    pub quota_bytes: Option<u64>,
    pub history: Option<String>,
    pub snapshot_interval: Option<String>,
    pub snapshot_keep: Option<usize>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Watchdog {
    pub mode: Option<String>,
    pub device: Option<String>,
    pub driver: Option<String>,
    pub safety_margin: Option<i64>,
    pub monitor: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Tls {
    pub dir: Option<String>,
    pub validity: Option<String>,
    pub names: Option<Vec<String>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct PgBouncer {
    pub hosts: Option<Vec<String>>,
    pub username: Option<String>,
    pub password: Option<String>,
    pub cacert: Option<String>,
    pub certfile: Option<String>,
    pub keyfile: Option<String>,
    pub config_dir: Option<String>,
    pub databases: Option<Vec<String>>,
    pub drain_timeout: Option<String>,
    pub pause_timeout: Option<String>,
    pub resume_delay: Option<String>,
}

/// Cluster-wide settings that Patroni does not have.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct DynamicPrimacy {
    pub automatic_restart: Option<bool>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Aside {
    pub keep: Option<usize>,
    /// A number of seconds, or a number with a unit.
    pub max_age: Option<String>,
    pub dir: Option<String>,
    pub delete_for_space: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Restapi {
    pub listen: Option<String>,
    pub connect_address: Option<String>,
    pub certfile: Option<String>,
    pub keyfile: Option<String>,
    pub keyfile_password: Option<String>,
    pub cafile: Option<String>,
    pub verify_client: Option<String>,
    pub ciphers: Value,
    pub request_queue_size: Value,
    pub server_tokens: Value,
    pub allowlist: Option<OneOrMany>,
    pub allowlist_include_members: Option<bool>,
    #[serde(deserialize_with = "or_empty")]
    pub http_extra_headers: BTreeMap<String, Option<String>>,
    #[serde(deserialize_with = "or_empty")]
    pub https_extra_headers: BTreeMap<String, Option<String>>,
    #[serde(deserialize_with = "or_empty")]
    pub authentication: Credentials,
}

/// Client settings for requests to other members.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Ctl {
    #[serde(deserialize_with = "or_empty")]
    pub authentication: Credentials,
    pub insecure: Option<bool>,
    pub cacert: Option<String>,
    pub certfile: Option<String>,
    pub keyfile: Option<String>,
    pub keyfile_password: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Etcd {
    pub host: Option<String>,
    pub hosts: Option<OneOrMany>,
    pub url: Option<String>,
    pub proxy: Option<String>,
    pub use_proxies: Option<bool>,
    pub srv: Value,
    pub srv_suffix: Value,
    pub protocol: Option<String>,
    pub username: Option<String>,
    pub password: Option<String>,
    pub cacert: Option<String>,
    pub cert: Option<String>,
    pub key: Option<String>,
}

/// A list, or one comma-separated string.
#[derive(Clone, Deserialize)]
#[serde(untagged)]
pub enum OneOrMany {
    One(String),
    Many(Vec<String>),
}

impl OneOrMany {
    pub fn list(self) -> Vec<String> {
        match self {
            OneOrMany::Many(texts) => texts,
            OneOrMany::One(text) => text.split(',').map(|text| text.trim().to_owned()).collect(),
        }
    }
}

impl Etcd {
    /// Clears the hosts from the file, which would otherwise take precedence over those from an environment
    /// variable.
    pub fn without_hosts(&mut self) -> &mut Etcd {
        (self.hosts, self.host, self.url) = (None, None, None);
        self
    }

    pub fn hosts(&self) -> Vec<String> {
        let one = [&self.host, &self.url, &self.proxy].into_iter().find_map(Clone::clone).map(OneOrMany::One);
        self.hosts.clone().or(one).map(OneOrMany::list).unwrap_or_default()
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Bootstrap {
    #[serde(deserialize_with = "or_empty")]
    pub dcs: Dcs,
    #[serde(deserialize_with = "or_empty")]
    pub initdb: Options,
    #[serde(deserialize_with = "or_empty")]
    pub pg_hba: Vec<String>,
    #[serde(alias = "post_init")]
    pub post_bootstrap: Option<String>,
}

/// Options of a program: names, with or without values.
#[derive(Clone, Deserialize)]
#[serde(untagged)]
pub enum Options {
    Many(Vec<Options>),
    Valued(BTreeMap<String, Value>),
    Alone(String),
}

impl Default for Options {
    fn default() -> Options {
        Options::Many(Vec::new())
    }
}

impl Options {
    pub fn list(&self) -> Vec<String> {
        match self {
            Options::Many(options) => options.iter().flat_map(Options::list).collect(),
            Options::Valued(map) => map.iter().filter_map(|(name, value)| option(name, value)).collect(),
            Options::Alone(name) => vec![name.clone()],
        }
    }
}

/// Formats one option. Null and true enable a flag, and false omits it.
fn option(name: &str, value: &Value) -> Option<String> {
    match value {
        Value::Null | Value::Bool(true) => Some(name.to_owned()),
        Value::Bool(false) => None,
        Value::String(text) => Some(format!("{name}={text}")),
        other => Some(format!("{name}={other}")),
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Dcs {
    #[serde(deserialize_with = "or_empty")]
    pub primacy: DynamicPrimacy,
    pub ttl: Option<u64>,
    pub loop_wait: Option<u64>,
    /// A number of seconds, or a number with a unit.
    pub member_slots_ttl: Option<String>,
    #[serde(deserialize_with = "or_empty")]
    pub slots: Map<String, Value>,
    #[serde(deserialize_with = "or_empty")]
    pub permanent_slots: Map<String, Value>,
    #[serde(deserialize_with = "or_empty")]
    pub permanent_replication_slots: Map<String, Value>,
    pub ignore_slots: Value,
    pub retry_timeout: Option<u64>,
    pub maximum_lag_on_failover: Option<u64>,
    pub primary_start_timeout: Option<u64>,
    pub master_start_timeout: Option<u64>,
    pub primary_stop_timeout: Option<u64>,
    pub master_stop_timeout: Option<u64>,
    /// A string, because it can be a YAML boolean or `quorum`.
    pub synchronous_mode: Option<String>,
    pub synchronous_mode_strict: Option<bool>,
    pub synchronous_node_count: Option<usize>,
    pub maximum_lag_on_syncnode: Option<i64>,
    pub failsafe_mode: Option<bool>,
    pub pause: Option<bool>,
    pub pause_until: Option<String>,
    #[serde(deserialize_with = "or_empty")]
    pub postgresql: DcsPostgresql,
}

/// PostgreSQL parameters. A null value removes a parameter.
pub type Parameters = BTreeMap<String, Option<String>>;

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct DcsPostgresql {
    /// Values are read as strings, so that PostgreSQL gets them as written (`on`, `0700`).
    #[serde(deserialize_with = "or_empty")]
    pub parameters: Parameters,
    #[serde(deserialize_with = "or_empty")]
    pub parameters_primary: Parameters,
    #[serde(deserialize_with = "or_empty")]
    pub parameters_replica: Parameters,
    #[serde(deserialize_with = "or_empty")]
    pub parameters_standby_leader: Parameters,
    #[serde(deserialize_with = "or_empty")]
    pub pg_hba: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    pub pg_hba_primary: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    pub pg_hba_replica: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    pub pg_hba_standby_leader: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    pub pg_ident: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    pub pg_ident_primary: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    pub pg_ident_replica: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    pub pg_ident_standby_leader: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    pub recovery_conf: Parameters,
    #[serde(deserialize_with = "or_empty")]
    pub callbacks: BTreeMap<String, Option<String>>,
    pub rewind: Value,
    pub pg_ctl_timeout: Value,
    pub krbsrvname: Value,
    pub use_unix_socket: Value,
    pub use_unix_socket_repl: Value,
    pub remove_data_directory_on_rewind_failure: Value,
    pub remove_data_directory_on_diverged_timelines: Value,
    pub pre_promote: Option<String>,
    pub before_stop: Option<String>,
    pub use_pg_rewind: Option<bool>,
    pub use_slots: Option<bool>,
    #[serde(deserialize_with = "or_empty")]
    pub basebackup: Options,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Postgresql {
    pub use_pg_rewind: Option<bool>,
    #[serde(deserialize_with = "or_empty")]
    pub basebackup: Options,
    #[serde(deserialize_with = "or_empty")]
    pub recovery_conf: Parameters,
    pub listen: Option<String>,
    pub connect_address: Option<String>,
    pub proxy_address: Option<String>,
    pub data_dir: Option<String>,
    pub bin_dir: Option<String>,
    pub bin_name: Value,
    pub pgpass: Value,
    pub rewind: Value,
    pub pg_ctl_timeout: Value,
    pub krbsrvname: Value,
    pub use_unix_socket: Value,
    pub use_unix_socket_repl: Value,
    pub remove_data_directory_on_rewind_failure: Value,
    pub remove_data_directory_on_diverged_timelines: Value,
    pub database: Option<String>,
    pub config_dir: Option<String>,
    /// The older place of the member's name.
    pub name: Option<String>,
    pub config_base_name: Option<String>,
    pub custom_conf: Option<String>,
    pub pre_promote: Option<String>,
    pub before_stop: Option<String>,
    #[serde(deserialize_with = "or_empty")]
    pub callbacks: BTreeMap<String, Option<String>>,
    #[serde(deserialize_with = "or_empty")]
    pub authentication: Authentication,
    #[serde(deserialize_with = "or_empty")]
    pub parameters: Parameters,
    #[serde(deserialize_with = "or_empty")]
    pub parameters_primary: Parameters,
    #[serde(deserialize_with = "or_empty")]
    pub parameters_replica: Parameters,
    #[serde(deserialize_with = "or_empty")]
    pub parameters_standby_leader: Parameters,
    #[serde(deserialize_with = "or_empty")]
    pub pg_hba: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    pub pg_hba_primary: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    pub pg_hba_replica: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    pub pg_hba_standby_leader: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    pub pg_ident: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    pub pg_ident_primary: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    pub pg_ident_replica: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    pub pg_ident_standby_leader: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Authentication {
    #[serde(deserialize_with = "or_empty")]
    pub superuser: Role,
    #[serde(deserialize_with = "or_empty")]
    pub replication: Role,
    #[serde(deserialize_with = "or_empty")]
    pub rewind: Role,
}

/// A database role's credentials and libpq connection options.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Role {
    pub username: Option<String>,
    pub password: Option<String>,
    sslmode: Option<String>,
    sslcert: Option<String>,
    sslkey: Option<String>,
    sslrootcert: Option<String>,
    sslcrl: Option<String>,
    sslcrldir: Option<String>,
    gssencmode: Option<String>,
    channel_binding: Option<String>,
    pub sslpassword: Option<String>,
    pub sslnegotiation: Option<String>,
}

impl Role {
    /// The keys that are libpq connection options.
    pub const CONNECTION: [&str; 8] = [
        "sslmode",
        "sslcert",
        "sslkey",
        "sslrootcert",
        "sslcrl",
        "sslcrldir",
        "gssencmode",
        "channel_binding",
    ];

    /// The field for `key`, if there is one.
    pub fn key(&mut self, key: &str) -> Option<&mut Option<String>> {
        Some(match key {
            "username" => &mut self.username,
            "password" => &mut self.password,
            "sslpassword" => &mut self.sslpassword,
            "sslnegotiation" => &mut self.sslnegotiation,
            "sslmode" => &mut self.sslmode,
            "sslcert" => &mut self.sslcert,
            "sslkey" => &mut self.sslkey,
            "sslrootcert" => &mut self.sslrootcert,
            "sslcrl" => &mut self.sslcrl,
            "sslcrldir" => &mut self.sslcrldir,
            "gssencmode" => &mut self.gssencmode,
            "channel_binding" => &mut self.channel_binding,
            _ => return None,
        })
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Credentials {
    pub username: Option<String>,
    pub password: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Tags {
    pub nofailover: Option<bool>,
    pub failover_priority: Option<i64>,
    pub nosync: Option<bool>,
    pub sync_priority: Option<i64>,
}

impl Tags {
    /// Describes tags that contradict each other, in Patroni's wording, which existing alerts may match.
    pub fn contradictions(&self) -> Vec<String> {
        let pairs = [
            ("nofailover", "failover_priority", self.nofailover.zip(self.failover_priority)),
            ("nosync", "sync_priority", self.nosync.zip(self.sync_priority)),
        ];
        let messages = pairs.into_iter().filter_map(|(flag, rank, given)| {
            let (never, priority) = given.filter(|(never, priority)| *never == (*priority > 0))?;
            let flag = format!("{flag}: {}", if never { "True" } else { "False" });
            Some(format!(
                "tags: Conflicting configuration between {flag} and {rank}: {priority}. Defaulting to {flag}; remove one of them"
            ))
        });
        messages.collect()
    }

    /// The failover priority; 0 excludes the member. `nofailover` overrides `failover_priority`.
    pub fn priority(&self) -> u32 {
        priority(self.nofailover, self.failover_priority)
    }

    /// The priority as a synchronous standby; 0 excludes the member. `nosync` overrides `sync_priority`.
    pub fn sync_priority(&self) -> u32 {
        priority(self.nosync, self.sync_priority)
    }
}

fn priority(never: Option<bool>, given: Option<i64>) -> u32 {
    let least = match never {
        Some(true) => return 0,
        Some(false) => 1,
        None => 0,
    };
    given.unwrap_or(1).max(least).try_into().unwrap_or(u32::MAX)
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Log {
    pub r#type: Option<String>,
    pub level: Option<String>,
    pub dir: Option<String>,
    pub file_num: Option<usize>,
    pub file_size: Option<u64>,
    pub format: Value,
    pub dateformat: Value,
    pub static_fields: Value,
    pub mode: Value,
    pub loggers: Value,
    pub traceback_level: Value,
    pub max_queue_size: Value,
    pub deduplicate_heartbeat_logs: Value,
}
