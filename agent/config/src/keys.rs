//! The configuration file as written. Every key is optional here; required keys are checked during validation.
//!
//! Each key is declared here, in a row of the form `Type.property(): key, key = default;`. The row yields a field, a method
//! that returns the value or else the default, and an entry in the [table](super::known::all). `env` gives the keys environment
//! variables, and `reload` overrides the reload class of the section. `expects` checks the type of a key that is read as JSON, so that
//! YAML's booleans and numbers are not taken as they are spelled.

#![allow(
    missing_docs,
    reason = "the names are those of the keys, which the configuration reference describes"
)]

use super::declaration::Kind::{self, Used};
use super::declaration::Reload::{Agent, Postgres, Restart};
use super::declaration::{Field, Key, sections};
use super::shape::Shape;
use super::timing::TTL_SECONDS;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};
use std::any::Any;
use std::collections::BTreeMap;

/// Names the Rust type of each kind of key. A section that may be absent also names its struct.
macro_rules! types {
    ($($name:ident = $type:ty: $kind:expr $(, $section:ty)?;)*) => {$(
        type $name = $type;
        impl Field for $type {
            fn kind() -> Kind {
                $kind
            }
            $(fn keys(section: &Key) -> Vec<Key> {
                <$section>::keys(section)
            })?
        }
    )*};
}

types! {
    Text = Option<String>: Used(Shape::Text);
    Flag = Option<bool>: Used(Shape::Flag);
    Count = Option<u64>: Used(Shape::Count);
    Size = Option<usize>: Used(Shape::Count);
    Integer = Option<i64>: Used(Shape::Integer);
    Texts = Vec<String>: Used(Shape::Texts);
    OptionalTexts = Option<Vec<String>>: Used(Shape::Texts);
    CommaList = Option<OneOrMany>: Used(Shape::Hosts);
    ProgramOptions = Options: Used(Shape::Options);
    TextMap = Parameters: Used(Shape::Settings);
    AnyMap = Map<String, Value>: Used(Shape::Names);
    // The key's reader checks the value, usually with a warning instead of an error.
    Lenient = Value: Used(Shape::Any);
    Ignored = IgnoredAny: Kind::Ignored;
    OptionalTls = Option<Tls>: Kind::Section, Tls;
    OptionalPgBouncer = Option<PgBouncer>: Kind::Section, PgBouncer;
    OptionalManagedEtcd = Option<ManagedEtcd>: Kind::Section, ManagedEtcd;
    OptionalBackup = BackupSection: Kind::Section, Backup;
}

/// A [`Backup`] section as JSON, or null. Only JSON tells an option that is a boolean from one that is the text `off`.
#[derive(Default, Deserialize)]
#[serde(transparent)]
pub struct BackupSection(pub Value);

/// PostgreSQL parameters, as strings so that it gets them as written (`on`, `0700`). A null value removes a parameter.
pub type Parameters = BTreeMap<String, Option<String>>;

sections! {
    struct File {
        pub Text.env(): scope, namespace = "service", name;
        pub Watchdog: watchdog;
        pub Restapi.reload(Agent): restapi;
        pub Ctl.reload(Agent): ctl;
        pub Etcd: etcd, etcd3;
        pub Primacy.reload(Agent): primacy;
        pub Tags.reload(Agent).with(Lenient::kind(), &["*"]): tags;
        pub Log.reload(Agent): log;
        pub Bootstrap.reload(Agent): bootstrap;
        pub Postgresql: postgresql;
        pub Lenient.expects(Shape::Text).env().reload(Agent): site;
        pub Lenient.reload(Agent): proxy;
        Ignored: thread_pool_size, thread_stack_size;
        Ignored.unsupported("Citus clusters are not supported; keep this cluster on Patroni"): citus;
        pub Consul: consul;
        pub ZooKeeper: zookeeper;
        pub Kubernetes: kubernetes;
        Ignored.other_store("Exhibitor"): exhibitor;
        Ignored.other_store("Raft"): raft;
    }

    struct Consul {
        pub Text.env(): host, url, port, scheme = "http", cacert, cert, key, dc;
        pub Flag.env(): verify = true;
        pub Text.env().reload(Agent): token, service_check_interval = "5s", service_check_tls_server_name;
        pub Flag.env().reload(Agent): register_service = false;
        pub CommaList.env().reload(Agent): service_tags;
        Ignored: checks, consistency;
    }

    struct ZooKeeper {
        pub CommaList.env(): hosts;
        pub Flag.env(): use_ssl = false, verify = true;
        pub Text.env(): cacert, cert, key, key_password;
        pub TextMap.env(): auth_data;
        pub Lenient.env(): set_acls;
    }

    struct Kubernetes {
        pub Text.env(): namespace = "default", scope_label = "cluster-name", role_label = "role", tmp_role_label;
        pub Text.env(): leader_label_value = "primary", follower_label_value = "replica";
        pub Text.env(): standby_leader_label_value = "primary", pod_ip, cacert;
        pub Text: kubeconfig, context;
        pub TextMap.env(): labels, bootstrap_labels;
        pub Flag.env(): use_endpoints = false;
        pub Lenient.env(): ports;
        pub Text: site_label;
        Ignored: bypass_api_service, retriable_http_codes;
    }

    /// Settings that Patroni does not have.
    struct Primacy {
        pub Text: health_age, kill_budget;
        pub Flag: early_failover = true, commit_library = true;
        pub Texts: source_addresses;
        pub Text.reload(Restart): run_dir;
        pub Flag.reload(Restart): witness;
        pub OptionalManagedEtcd.reload(Restart): etcd;
        pub OptionalTls: tls;
        pub OptionalPgBouncer: pgbouncer;
        pub Aside: aside;
        // A restore command may wait long for a remote backup server.
        pub Text: restore_stall_timeout = "10min", suspend_timeout = "30s";
        pub Lenient.expects(Shape::Text): pooler_key_file;
        pub Count: disk_reserve_mb = 0;
        pub Flag: require_proxy_source = true, forward_postgres_log = false;
        pub BackupSecrets: backup_secrets;
    }

    struct BackupSecrets {
        pub Text: encryption_key, s3_key, s3_secret, dir;
    }

    struct ManagedEtcd {
        pub Text: data_dir, address, listen, bin = "etcd", history = "600s", snapshot_interval = "3600s";
        pub Count: client_port = 2379, peer_port = 2380, quota_bytes = 2_u64 << 30;
        pub Size: snapshot_keep = 24;
    }

    struct Watchdog {
        pub Text: mode = "off", device = "/dev/watchdog", driver = "default", monitor;
        pub Integer: safety_margin;
    }

    struct Tls {
        pub Text: dir, validity = "90d";
        pub OptionalTexts: names;
    }

    struct PgBouncer {
        pub OptionalTexts: hosts, databases;
        pub Text: username, password, cacert, certfile, keyfile, config_dir;
        pub Text: drain_timeout, pause_timeout, resume_delay;
    }

    struct Aside {
        pub Size: keep = 3;
        pub Text: max_age = "7d", dir, delete_for_space = "never";
    }

    struct Restapi {
        // The listening socket stays open during a reload.
        pub Text.env().reload(Restart): listen, connect_address;
        pub Lenient.env().reload(Restart): request_queue_size;
        pub Text.env(): certfile, keyfile, keyfile_password, cafile, verify_client = "none";
        pub Lenient.env(): ciphers, server_tokens;
        pub CommaList.env(): allowlist;
        pub Flag.env(): allowlist_include_members = false;
        pub TextMap.env(): http_extra_headers, https_extra_headers;
        pub Credentials: authentication;
        pub Flag: mask_config = true;
        Ignored: thread_pool_size;
    }

    /// Client settings for requests to other members.
    struct Ctl {
        pub Credentials: authentication;
        pub Flag.env(): insecure = false;
        pub Text.env(): cacert, certfile, keyfile, keyfile_password;
        pub Flag: verify_name = true;
    }

    struct Credentials {
        pub Text.env(): username, password;
    }

    struct Etcd {
        pub CommaList.env(): hosts;
        pub Text.env(): host, url, proxy, protocol = "http", username, password, cacert, cert, key;
        pub Flag.env(): use_proxies = false;
        pub Lenient.env(): srv, srv_suffix;
    }

    struct Tags {
        pub Flag: nofailover, nosync;
        pub Integer: failover_priority, sync_priority;
    }

    struct Log {
        pub Text.env(): r#type = "plain", dir;
        pub Text.env().formerly("LOGLEVEL"): level = "INFO";
        pub Size.env(): file_num = 4;
        pub Count.env(): file_size = 25_000_000;
        pub Lenient.env().formerly("LOGFORMAT"): format;
        pub Lenient.env().formerly("LOG_DATEFMT"): dateformat;
        pub Lenient.env(): static_fields, mode, loggers, max_queue_size;
        pub Lenient.env(): traceback_level, deduplicate_heartbeat_logs;
    }

    struct Bootstrap {
        pub ProgramOptions: initdb;
        pub Texts: pg_hba;
        pub Text: post_bootstrap, post_init;
        pub Dcs: dcs;
        pub Text: method = "initdb";
        pub Lenient: from_backup;
        Ignored: users;
    }

    struct Dcs {
        pub Count: ttl = TTL_SECONDS, loop_wait = 1, retry_timeout, maximum_lag_on_failover = 1_048_576;
        pub Count: primary_start_timeout, master_start_timeout, primary_stop_timeout, master_stop_timeout;
        pub Text: synchronous_mode = "quorum", member_slots_ttl = "30min", pause_until;
        pub Flag: synchronous_mode_strict, failsafe_mode = true, pause;
        pub Size: synchronous_node_count = 1;
        pub Integer: maximum_lag_on_syncnode = -1;
        pub AnyMap: slots, permanent_slots, permanent_replication_slots;
        pub Lenient: ignore_slots;
        pub DynamicPrimacy: primacy;
        pub DcsPostgresql: postgresql;
        pub Text: pause_reason, synchronous_cross_site = "prefer_remote";
        pub Count: max_timelines_history = 0;
        pub Lenient.with(Lenient::kind(), STANDBY_CLUSTER): standby_cluster;
        pub Flag: manage_synchronized_standby_slots;
        Ignored: check_timeline, primary_race_backoff;
    }

    /// Cluster-wide settings that Patroni does not have.
    struct DynamicPrimacy {
        pub Flag: automatic_restart = false;
        pub Text: stale_route_timeout = "10s";
        pub Flag: warm_standbys = false;
        pub Count: warm_rate_mb = 32;
        pub OptionalBackup: backup;
        pub Flag: expendable_unlogged_tables = false;
    }

    struct Backup {
        pub Text: repository, stanza, s3_endpoint, s3_region = "us-east-1", s3_ca_file;
        pub Flag: encrypted = false;
        pub Text: start = "02:00", full_every = "7d", incremental_every = "1d", verify_every = "off";
        pub Text: retention = "14d", check_every = "off";
        pub TextMap: options;
    }

    struct Authentication {
        pub Role: superuser, replication, rewind;
    }

    /// A database role's credentials and libpq connection options.
    struct Role {
        // A role with a new name must be created first.
        pub Text.env().reload(Restart): username;
        pub Text.env(): password, sslpassword, sslnegotiation;
        Text.env(): sslmode, sslcert, sslkey, sslrootcert, sslcrl, sslcrldir, gssencmode, channel_binding;
    }
}

/// Adds the keys that are valid in both the member's and the cluster-wide `postgresql` section.
macro_rules! postgresql_sections {
    ($(struct $section:ident { $($fields:tt)* })*) => {sections! {$(
        struct $section {
            $($fields)*
            pub TextMap.reload(Agent).with(Text::kind(), RECOVERY).with(Kind::Ignored, &["*"]): recovery_conf;
            pub TextMap.reload(Postgres): parameters, parameters_primary, parameters_replica, parameters_standby_leader;
            pub Texts.reload(Postgres): pg_hba, pg_hba_primary, pg_hba_replica, pg_hba_standby_leader;
            pub Texts.reload(Postgres): pg_ident, pg_ident_primary, pg_ident_replica, pg_ident_standby_leader;
            pub TextMap.reload(Agent).with(Text::kind(), CALLBACKS): callbacks;
            pub Text.reload(Agent): pre_promote, before_stop;
            pub Flag.reload(Agent): use_pg_rewind = true;
            pub ProgramOptions.reload(Agent): basebackup;
            pub Lenient.reload(Agent): rewind, pg_ctl_timeout, krbsrvname;
            pub Lenient: use_unix_socket, use_unix_socket_repl;
            pub Lenient: remove_data_directory_on_rewind_failure, remove_data_directory_on_diverged_timelines;
            pub Lenient.expects(Shape::Hosts).reload(Agent): create_replica_methods, create_replica_method;
        }
    )*}};
}

/// The keys of `recovery_conf` that the agent does not manage itself. They are treated as ordinary
/// parameters.
pub const RECOVERY: &[&str] =
    &["restore_command", "recovery_min_apply_delay", "archive_cleanup_command", "recovery_end_command"];

/// The keys of `standby_cluster`.
pub const STANDBY_CLUSTER: &[&str] = &[
    "host",
    "port",
    "primary_slot_name",
    "create_replica_methods",
    "restore_command",
    "archive_cleanup_command",
    "recovery_min_apply_delay",
];

const CALLBACKS: &[&str] = &["on_start", "on_stop", "on_restart", "on_reload", "on_role_change"];

postgresql_sections! {
    struct DcsPostgresql {
        pub Flag: use_slots = true;
    }

    struct Postgresql {
        pub Text.env(): listen, connect_address, data_dir, config_dir, bin_dir;
        pub Text: name, database = "postgres", config_base_name = "postgresql", custom_conf;
        pub Lenient: bin_name;
        pub Text.env().reload(Agent): proxy_address;
        pub Lenient.env().reload(Agent): pgpass;
        pub Authentication.reload(Agent): authentication;
        pub Lenient.expects(Shape::Settings).reload(Postgres): default_parameters;
        Ignored: use_slots;
    }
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
        self.hosts = None;
        self.host = None;
        self.url = None;
        self
    }

    pub fn hosts(&self) -> Vec<String> {
        let one = [&self.host, &self.url, &self.proxy].into_iter().find_map(Clone::clone).map(OneOrMany::One);
        self.hosts.clone().or(one).map(OneOrMany::list).unwrap_or_default()
    }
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

/// Formats one option. Null and true enable a flag, and false omits it. Data checksums are on unless they are turned off.
fn option(name: &str, value: &Value) -> Option<String> {
    match value {
        Value::Null | Value::Bool(true) => Some(name.to_owned()),
        Value::Bool(false) if name == "data-checksums" => Some("no-data-checksums".to_owned()),
        Value::Bool(false) => None,
        Value::String(text) => Some(format!("{name}={text}")),
        other => Some(format!("{name}={other}")),
    }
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
        (self.field(key)? as &mut dyn Any).downcast_mut()
    }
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
