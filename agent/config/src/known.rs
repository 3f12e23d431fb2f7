//! The table of known configuration keys.
//!
//! An unknown key causes a warning that suggests the closest known key. Patroni keys that Primacy does not implement
//! are accepted and listed in one warning.

use super::raw::Role;
use super::shape::Shape;
use super::unknown::{self, KeyWarning};
use serde_json::Value;

/// How a key is treated.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// A mapping with known keys.
    Section,
    /// A setting of this type.
    Used(Shape),
    /// A Patroni key that is accepted but has no effect.
    Ignored,
}
use Kind::{Ignored, Section};

const TEXT: Kind = Kind::Used(Shape::Text);
const COUNT: Kind = Kind::Used(Shape::Count);
/// A key that its reader checks, with a warning instead of an error.
const LENIENT: Kind = Kind::Used(Shape::Any);
const TEXTS: Kind = Kind::Used(Shape::Texts);
const SETTINGS: Kind = Kind::Used(Shape::Settings);

/// The kind, the enclosing section and the key names. `*` matches any name.
const KEYS: &[(Kind, &str, &[&str])] = &[
    (
        Section,
        "",
        &["restapi", "ctl", "etcd", "etcd3", "bootstrap", "postgresql", "tags", "log", "watchdog", "primacy"],
    ),
    (LENIENT, "", &["proxy"]),
    (TEXT, "", &["scope", "namespace", "name"]),
    (TEXT, "watchdog", &["mode", "device", "driver", "monitor"]),
    (Kind::Used(Shape::Integer), "watchdog", &["safety_margin"]),
    (Ignored, "", &["consul", "zookeeper", "kubernetes", "raft", "citus", "exhibitor"]),
    (Ignored, "", &["thread_pool_size", "thread_stack_size"]),
    (TEXT, "restapi", &["listen", "connect_address", "certfile", "keyfile", "keyfile_password", "cafile"]),
    (TEXT, "restapi", &["verify_client"]),
    (TEXT, "ctl", &["cacert", "certfile", "keyfile", "keyfile_password"]),
    (Kind::Used(Shape::Flag), "ctl", &["insecure"]),
    (Section, "ctl", &["authentication"]),
    (TEXT, "ctl.authentication", &["username", "password"]),
    (Kind::Used(Shape::Hosts), "restapi", &["allowlist"]),
    (Kind::Used(Shape::Flag), "restapi", &["allowlist_include_members", "mask_config"]),
    (SETTINGS, "restapi", &["http_extra_headers", "https_extra_headers"]),
    (Section, "restapi", &["authentication"]),
    (TEXT, "restapi.authentication", &["username", "password"]),
    (LENIENT, "restapi", &["ciphers", "request_queue_size", "server_tokens"]),
    (Ignored, "restapi", &["thread_pool_size"]),
    (TEXT, "etcd", &["host", "url", "proxy", "protocol", "username", "password", "cacert", "cert", "key"]),
    (Kind::Used(Shape::Hosts), "etcd", &["hosts"]),
    (TEXT, "etcd3", &["host", "url", "proxy", "protocol", "username", "password", "cacert", "cert", "key"]),
    (Kind::Used(Shape::Hosts), "etcd3", &["hosts"]),
    (Kind::Used(Shape::Flag), "etcd", &["use_proxies"]),
    (LENIENT, "etcd", &["srv", "srv_suffix"]),
    (Kind::Used(Shape::Flag), "etcd3", &["use_proxies"]),
    (LENIENT, "etcd3", &["srv", "srv_suffix"]),
    (Section, "primacy", &["aside", "etcd"]),
    (Kind::Used(Shape::Flag), "primacy", &["witness"]),
    (TEXT, "primacy.etcd", &["data_dir", "address", "listen", "bin", "history", "snapshot_interval"]),
    (COUNT, "primacy.etcd", &["client_port", "peer_port", "quota_bytes", "snapshot_keep"]),
    (TEXT, "primacy", &["health_age", "kill_budget", "run_dir", "restore_stall_timeout"]),
    (Kind::Used(Shape::Flag), "primacy", &["early_failover"]),
    (TEXTS, "primacy", &["source_addresses"]),
    (Section, "primacy", &["tls"]),
    (TEXT, "primacy.tls", &["dir", "validity"]),
    (TEXTS, "primacy.tls", &["names"]),
    (Section, "primacy", &["pgbouncer"]),
    (TEXTS, "primacy.pgbouncer", &["hosts", "databases"]),
    (TEXT, "primacy.pgbouncer", &["username", "password", "cacert", "certfile", "keyfile", "config_dir"]),
    (TEXT, "primacy.pgbouncer", &["drain_timeout", "pause_timeout", "resume_delay"]),
    (COUNT, "primacy", &["disk_reserve_mb"]),
    (Kind::Used(Shape::Flag), "primacy", &["require_proxy_source"]),
    (COUNT, "primacy.aside", &["keep"]),
    (TEXT, "primacy.aside", &["max_age", "dir", "delete_for_space"]),
    (Kind::Used(Shape::Flag), "tags", &["nofailover", "nosync"]),
    (Kind::Used(Shape::Integer), "tags", &["failover_priority", "sync_priority"]),
    (Kind::Used(Shape::Any), "tags", &["*"]),
    (TEXT, "log", &["type", "level", "dir"]),
    (COUNT, "log", &["file_num", "file_size"]),
    (
        LENIENT,
        "log",
        &[
            "traceback_level",
            "format",
            "dateformat",
            "static_fields",
            "max_queue_size",
            "mode",
            "loggers",
            "deduplicate_heartbeat_logs",
        ],
    ),
    (Section, "bootstrap", &["dcs"]),
    (Kind::Used(Shape::Options), "bootstrap", &["initdb"]),
    (TEXTS, "bootstrap", &["pg_hba"]),
    (TEXT, "bootstrap", &["post_bootstrap", "post_init"]),
    (TEXT, "bootstrap", &["method"]),
    (Ignored, "bootstrap", &["users"]),
    (Kind::Used(Shape::Hosts), "postgresql", METHOD_LISTS),
    (Kind::Used(Shape::Hosts), "bootstrap.dcs.postgresql", METHOD_LISTS),
    (COUNT, "bootstrap.dcs", &["ttl", "loop_wait", "retry_timeout", "maximum_lag_on_failover"]),
    (TEXT, "bootstrap.dcs", &["synchronous_mode", "member_slots_ttl", "pause_until", "pause_reason"]),
    (Kind::Used(Shape::Flag), "bootstrap.dcs", &["synchronous_mode_strict", "failsafe_mode", "pause"]),
    (COUNT, "bootstrap.dcs", &["synchronous_node_count", "max_timelines_history"]),
    (COUNT, "bootstrap.dcs", &["primary_start_timeout", "master_start_timeout"]),
    (COUNT, "bootstrap.dcs", &["primary_stop_timeout", "master_stop_timeout"]),
    (Kind::Used(Shape::Integer), "bootstrap.dcs", &["maximum_lag_on_syncnode"]),
    (Kind::Used(Shape::Names), "bootstrap.dcs", &["slots", "permanent_slots", "permanent_replication_slots"]),
    (Kind::Used(Shape::Any), "bootstrap.dcs", &["ignore_slots"]),
    (Section, "bootstrap.dcs", &["postgresql", "primacy", "standby_cluster"]),
    (Kind::Used(Shape::Any), "bootstrap.dcs.standby_cluster", STANDBY_CLUSTER),
    (Kind::Used(Shape::Flag), "bootstrap.dcs.primacy", &["automatic_restart"]),
    (Ignored, "bootstrap.dcs", &["check_timeline", "primary_race_backoff"]),
    (SETTINGS, "bootstrap.dcs.postgresql", PARAMETER_KEYS),
    (TEXTS, "bootstrap.dcs.postgresql", ACCESS_KEYS),
    (Section, "bootstrap.dcs.postgresql", &["recovery_conf"]),
    (TEXT, "bootstrap.dcs.postgresql.recovery_conf", RECOVERY),
    (Ignored, "bootstrap.dcs.postgresql.recovery_conf", &["*"]),
    (Section, "postgresql", &["recovery_conf"]),
    (TEXT, "postgresql.recovery_conf", RECOVERY),
    (Ignored, "postgresql.recovery_conf", &["*"]),
    (Kind::Used(Shape::Flag), "bootstrap.dcs.postgresql", &["use_pg_rewind", "use_slots"]),
    (Kind::Used(Shape::Options), "bootstrap.dcs.postgresql", &["basebackup"]),
    (TEXT, "bootstrap.dcs.postgresql", HOOKS),
    (Ignored, "bootstrap.dcs.postgresql", POSTGRESQL_IGNORED),
    (TEXT, "postgresql", &["listen", "connect_address", "data_dir", "bin_dir", "database", "custom_conf"]),
    (Kind::Used(Shape::Options), "postgresql", &["basebackup"]),
    (TEXT, "postgresql", &["proxy_address", "config_dir", "config_base_name", "name"]),
    (TEXT, "postgresql", HOOKS),
    (SETTINGS, "postgresql", PARAMETER_KEYS),
    (TEXTS, "postgresql", ACCESS_KEYS),
    (LENIENT, "postgresql", &["pgpass", "bin_name"]),
    (LENIENT, "postgresql", PROGRAM_KEYS),
    (LENIENT, "bootstrap.dcs.postgresql", PROGRAM_KEYS),
    (Section, "postgresql", &["authentication"]),
    (Kind::Used(Shape::Flag), "postgresql", &["use_pg_rewind"]),
    (Section, "postgresql", &["callbacks"]),
    (TEXT, "postgresql.callbacks", CALLBACKS),
    (Section, "bootstrap.dcs.postgresql", &["callbacks"]),
    (TEXT, "bootstrap.dcs.postgresql.callbacks", CALLBACKS),
    (Section, "postgresql.authentication", &["superuser", "replication", "rewind"]),
    (TEXT, "postgresql.authentication.superuser", &["username", "password"]),
    (TEXT, "postgresql.authentication.replication", &["username", "password"]),
    (TEXT, "postgresql.authentication.rewind", &["username", "password"]),
    (TEXT, "postgresql.authentication.superuser", &Role::CONNECTION),
    (TEXT, "postgresql.authentication.replication", &Role::CONNECTION),
    (TEXT, "postgresql.authentication.rewind", &Role::CONNECTION),
    (TEXT, "postgresql.authentication.superuser", &["sslpassword", "sslnegotiation"]),
    (TEXT, "postgresql.authentication.replication", &["sslpassword", "sslnegotiation"]),
    (TEXT, "postgresql.authentication.rewind", &["sslpassword", "sslnegotiation"]),
    (Ignored, "postgresql", POSTGRESQL_IGNORED),
];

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

const PARAMETER_KEYS: &[&str] =
    &["parameters", "parameters_primary", "parameters_replica", "parameters_standby_leader"];

const ACCESS_KEYS: &[&str] = &[
    "pg_hba",
    "pg_hba_primary",
    "pg_hba_replica",
    "pg_ident",
    "pg_ident_primary",
    "pg_ident_replica",
    "pg_hba_standby_leader",
    "pg_ident_standby_leader",
];

const METHOD_LISTS: &[&str] = &["create_replica_methods", "create_replica_method"];

const CALLBACKS: &[&str] = &["on_start", "on_stop", "on_restart", "on_reload", "on_role_change"];

const PROGRAM_KEYS: &[&str] = &[
    "krbsrvname",
    "pg_ctl_timeout",
    "remove_data_directory_on_diverged_timelines",
    "remove_data_directory_on_rewind_failure",
    "rewind",
    "use_unix_socket",
    "use_unix_socket_repl",
];

const POSTGRESQL_IGNORED: &[&str] =
    &["parameters_standby_leader", "pg_hba_standby_leader", "pg_ident_standby_leader", "use_slots"];

/// Commands that the agent waits for, unlike callbacks.
const HOOKS: &[&str] = &["pre_promote", "before_stop"];

/// Checks every key of `document`.
pub(super) fn check(document: &Value) -> Findings {
    let mut findings = Findings::default();
    walk("", document, &mut findings);
    findings
}

/// The result of [`check`].
#[derive(Default)]
pub(super) struct Findings {
    /// Known keys without effect.
    pub ignored: Vec<String>,
    /// Values of the wrong type.
    pub errors: Vec<String>,
    /// Unknown keys.
    pub unknown: Vec<KeyWarning>,
}

fn walk(section: &str, value: &Value, findings: &mut Findings) {
    let map = match value {
        Value::Object(map) => map,
        Value::Null => return,
        Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Array(_) => {
            let name = if section.is_empty() { "the file" } else { section };
            return findings.errors.push(format!("{name}: expected a mapping of keys to values"));
        }
    };
    for (key, below) in map {
        let path = path_of(section, key);
        if section == "tags" {
            findings.unknown.extend(unknown::tag(key));
        }
        match kind_of(section, key) {
            Some(Section) => walk(&path, below, findings),
            Some(Kind::Used(shape)) => findings.errors.extend(shape.check(&path, below)),
            Some(Ignored) => findings.ignored.push(path),
            None if is_method(section, key, value) => {}
            None => {
                let known: Vec<_> = keys_of(section).map(|(_, known)| known).collect();
                findings.unknown.push(unknown::key(section, key, below, &known, &sections_with(key)));
            }
        }
    }
}

/// Whether `key` configures a custom bootstrap or replica creation method. Such a section can have any name.
fn is_method(section: &str, key: &str, keys: &Value) -> bool {
    let names =
        |value: &Value| value == key || value.as_array().is_some_and(|all| all.iter().any(|one| one == key));
    let is_named =
        ["method", "create_replica_methods", "create_replica_method"].iter().any(|list| names(&keys[list]));
    ["bootstrap", "postgresql", "bootstrap.dcs.postgresql"].contains(&section)
        && (is_named || keys[key]["command"].is_string())
}

fn path_of(section: &str, key: &str) -> String {
    if section.is_empty() { key.to_owned() } else { format!("{section}.{key}") }
}

fn keys_of(section: &str) -> impl Iterator<Item = (Kind, &'static str)> {
    let here = KEYS.iter().filter(move |(_, name, _)| *name == section);
    here.flat_map(|(kind, _, keys)| keys.iter().map(|key| (*kind, *key)))
}

fn kind_of(section: &str, key: &str) -> Option<Kind> {
    let exact = keys_of(section).find(|(_, known)| *known == key);
    exact.or_else(|| keys_of(section).find(|(_, known)| *known == "*")).map(|(kind, _)| kind)
}

/// The sections in which `key` has an effect.
fn sections_with(key: &str) -> Vec<&'static str> {
    KEYS.iter()
        .filter(|(kind, _, keys)| *kind != Ignored && keys.contains(&key))
        .map(|(_, section, _)| if section.is_empty() { "the top level" } else { *section })
        .collect()
}
