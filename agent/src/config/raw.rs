//! The file as it is written. Every key is optional here; what must be there is checked with the rest.

use super::{Login, Wrong};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// A section of which everything is commented out is an empty one.
fn or_empty<'de, T, D>(deserializer: D) -> Result<T, D::Error>
where
    T: Default + Deserialize<'de>,
    D: Deserializer<'de>,
{
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct File {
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

/// The rest of Patroni's section follows from the lease.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Watchdog {
    pub mode: Option<String>,
    pub device: Option<String>,
}

/// What Patroni has no keys for.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Primacy {
    #[serde(deserialize_with = "or_empty")]
    pub aside: Aside,
    /// As text: a number of seconds, or one with a unit.
    pub health_age: Option<String>,
    pub kill_budget: Option<String>,
    pub early_failover: Option<bool>,
    #[serde(deserialize_with = "or_empty")]
    pub source_addresses: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Aside {
    pub keep: Option<usize>,
    /// As text: a number of seconds, or one with a unit.
    pub max_age: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Restapi {
    pub listen: Option<String>,
    pub connect_address: Option<String>,
    pub certfile: Option<String>,
    pub keyfile: Option<String>,
    pub keyfile_password: Option<String>,
    pub cafile: Option<String>,
    pub verify_client: Option<String>,
    pub allowlist: Option<OneOrMany>,
    pub allowlist_include_members: Option<bool>,
    #[serde(deserialize_with = "or_empty")]
    pub http_extra_headers: BTreeMap<String, Option<String>>,
    #[serde(deserialize_with = "or_empty")]
    pub https_extra_headers: BTreeMap<String, Option<String>>,
    #[serde(deserialize_with = "or_empty")]
    pub authentication: Credentials,
}

/// How members are asked.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Ctl {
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
pub(super) struct Etcd {
    pub host: Option<String>,
    pub hosts: Option<OneOrMany>,
    pub url: Option<String>,
    pub proxy: Option<String>,
    pub use_proxies: Option<bool>,
    pub protocol: Option<String>,
    pub username: Option<String>,
    pub password: Option<String>,
    pub cacert: Option<String>,
    pub cert: Option<String>,
    pub key: Option<String>,
}

/// A list, or one text with commas.
#[derive(Clone, Deserialize)]
#[serde(untagged)]
pub(super) enum OneOrMany {
    One(String),
    Many(Vec<String>),
}

impl OneOrMany {
    pub(super) fn list(self) -> Vec<String> {
        match self {
            OneOrMany::Many(texts) => texts,
            OneOrMany::One(text) => text.split(',').map(|text| text.trim().to_owned()).collect(),
        }
    }
}

impl Etcd {
    /// For a variable, which is one text: what the file names would win over it.
    pub(super) fn without_list(&mut self) -> &mut Etcd {
        (self.hosts, self.host, self.url) = (None, None, None);
        self
    }

    pub(super) fn hosts(&self) -> Vec<String> {
        let one = [&self.host, &self.url, &self.proxy].into_iter().find_map(Clone::clone).map(OneOrMany::One);
        self.hosts.clone().or(one).map(OneOrMany::list).unwrap_or_default()
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Bootstrap {
    #[serde(deserialize_with = "or_empty")]
    pub dcs: Dcs,
    #[serde(deserialize_with = "or_empty")]
    pub initdb: Options,
    #[serde(deserialize_with = "or_empty")]
    pub pg_hba: Vec<String>,
    #[serde(alias = "post_init")]
    pub post_bootstrap: Option<String>,
}

/// Options of a program: names, alone or with their values.
#[derive(Clone, Deserialize)]
#[serde(untagged)]
pub(super) enum Options {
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
    pub(super) fn list(&self) -> Vec<String> {
        match self {
            Options::Many(options) => options.iter().flat_map(Options::list).collect(),
            Options::Valued(map) => map.iter().filter_map(|(name, value)| option(name, value)).collect(),
            Options::Alone(name) => vec![name.clone()],
        }
    }
}

/// A number needs no quotes, and an option without a value is one that is switched on.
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
pub(super) struct Dcs {
    pub ttl: Option<u64>,
    pub loop_wait: Option<u64>,
    /// As text: a number of seconds, or one with a unit.
    pub member_slots_ttl: Option<String>,
    #[serde(deserialize_with = "or_empty")]
    pub slots: Map<String, Value>,
    #[serde(deserialize_with = "or_empty")]
    pub permanent_slots: Map<String, Value>,
    #[serde(deserialize_with = "or_empty")]
    pub permanent_replication_slots: Map<String, Value>,
    pub retry_timeout: Option<u64>,
    pub maximum_lag_on_failover: Option<u64>,
    pub primary_start_timeout: Option<u64>,
    pub master_start_timeout: Option<u64>,
    pub primary_stop_timeout: Option<u64>,
    pub master_stop_timeout: Option<u64>,
    /// As text: `on` may be quoted or not.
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

/// Settings of PostgreSQL; null takes one away.
pub(super) type Parameters = BTreeMap<String, Option<String>>;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct DcsPostgresql {
    /// As text, so that what PostgreSQL gets is what the file says (`on`, `0700`).
    #[serde(deserialize_with = "or_empty")]
    pub parameters: Parameters,
    #[serde(deserialize_with = "or_empty")]
    pub parameters_primary: Parameters,
    #[serde(deserialize_with = "or_empty")]
    pub parameters_replica: Parameters,
    #[serde(deserialize_with = "or_empty")]
    pub pg_hba: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    pub pg_hba_primary: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    pub pg_hba_replica: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    pub pg_ident: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    pub pg_ident_primary: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    pub pg_ident_replica: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    pub recovery_conf: Parameters,
    #[serde(deserialize_with = "or_empty")]
    pub callbacks: BTreeMap<String, Option<String>>,
    pub pre_promote: Option<String>,
    pub before_stop: Option<String>,
    pub use_pg_rewind: Option<bool>,
    #[serde(deserialize_with = "or_empty")]
    pub basebackup: Options,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Postgresql {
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
    pub database: Option<String>,
    pub config_dir: Option<String>,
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
    pub pg_hba: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    pub pg_hba_primary: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    pub pg_hba_replica: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    pub pg_ident: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    pub pg_ident_primary: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    pub pg_ident_replica: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Authentication {
    #[serde(deserialize_with = "or_empty")]
    pub superuser: Role,
    #[serde(deserialize_with = "or_empty")]
    pub replication: Role,
    #[serde(deserialize_with = "or_empty")]
    pub rewind: Role,
}

/// A role of PostgreSQL, and how a member's server is reached as it.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Role {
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
}

/// What libpq takes; a file has to be there for who connects.
const CHOICES: [(&str, &[&str]); 3] = [
    ("sslmode", &["disable", "allow", "prefer", "require", "verify-ca", "verify-full"]),
    ("gssencmode", &["disable", "prefer", "require"]),
    ("channel_binding", &["disable", "prefer", "require"]),
];

impl Role {
    /// Of all keys but those for who it is.
    pub(super) const CONNECTION: [&str; 8] = [
        "sslmode",
        "sslcert",
        "sslkey",
        "sslrootcert",
        "sslcrl",
        "sslcrldir",
        "gssencmode",
        "channel_binding",
    ];

    /// The place of a key's value.
    pub(super) fn key(&mut self, key: &str) -> Option<&mut Option<String>> {
        Some(match key {
            "username" => &mut self.username,
            "password" => &mut self.password,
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

    /// This role of the section `name`; `other` if it has no name of its own.
    pub(super) fn into_login(mut self, name: &str, other: Login, wrong: &mut Wrong) -> Login {
        let given = Role::CONNECTION.into_iter().filter_map(|key| Some((key, self.key(key)?.take()?)));
        let connection: Vec<_> = given.filter(|(_, value)| !value.is_empty()).collect();
        for (key, value) in &connection {
            let known = CHOICES.iter().find(|(choice, _)| choice == key).map(|(_, words)| *words);
            if let Some(words) = known.filter(|words| !words.contains(&value.as_str())) {
                let words = words.join(", ");
                wrong.push(format!(
                    "postgresql.authentication.{name}.{key}: expected one of {words}, found {value:?}"
                ));
            }
        }
        let connection = if connection.is_empty() { other.connection } else { connection };
        match self.username {
            Some(username) => Login { username, password: self.password, connection },
            None => Login { connection, ..other },
        }
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Credentials {
    pub username: Option<String>,
    pub password: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Tags {
    pub nofailover: Option<bool>,
    pub failover_priority: Option<i64>,
    pub nosync: Option<bool>,
    pub sync_priority: Option<i64>,
}

impl Tags {
    /// Where two say the opposite of each other, in the words that people's alerts look for.
    pub(super) fn contradictions(&self) -> Vec<String> {
        let pairs = [
            ("nofailover", "failover_priority", self.nofailover.zip(self.failover_priority)),
            ("nosync", "sync_priority", self.nosync.zip(self.sync_priority)),
        ];
        let told = pairs.into_iter().filter_map(|(flag, rank, given)| {
            let (never, priority) = given.filter(|(never, priority)| *never == (*priority > 0))?;
            let flag = format!("{flag}: {}", if never { "True" } else { "False" });
            Some(format!(
                "tags: Conflicting configuration between {flag} and {rank}: {priority}. Defaulting to {flag}; remove one of them"
            ))
        });
        told.collect()
    }

    /// `nofailover` wins if both are given.
    pub(super) fn priority(&self) -> u32 {
        priority(self.nofailover, self.failover_priority)
    }

    /// The same for `nosync`.
    pub(super) fn sync_priority(&self) -> u32 {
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
pub(super) struct Log {
    pub r#type: Option<String>,
    pub level: Option<String>,
    pub dir: Option<String>,
    pub file_num: Option<usize>,
    pub file_size: Option<u64>,
}
