//! Which keys a configuration file may have.
//!
//! A misspelt key must not be silently without effect, so every unknown one in a file is an error that names the nearest known
//! key. Keys of Patroni's that this agent doesn't act on yet are accepted and named, in one warning.

use super::postgres::RECOVERY;
use super::raw::Role;
use super::shape::Shape;
use serde_json::Value;

/// What becomes of a key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// A section with keys of its own.
    Section,
    /// Used, with a value of this kind.
    Used(Shape),
    /// Known, and without effect for now.
    Later,
}
use Kind::{Later, Section};

const TEXT: Kind = Kind::Used(Shape::Text);
const COUNT: Kind = Kind::Used(Shape::Count);
const TEXTS: Kind = Kind::Used(Shape::Texts);
const SETTINGS: Kind = Kind::Used(Shape::Settings);

/// `*` stands for any name.
const KEYS: &[(Kind, &str, &[&str])] = &[
    (
        Section,
        "",
        &["restapi", "ctl", "etcd", "etcd3", "bootstrap", "postgresql", "tags", "log", "watchdog", "primacy"],
    ),
    (TEXT, "", &["scope", "namespace", "name"]),
    (TEXT, "watchdog", &["mode", "device", "driver"]),
    (Kind::Used(Shape::Integer), "watchdog", &["safety_margin"]),
    (Later, "", &["consul", "zookeeper", "kubernetes", "raft", "citus", "exhibitor"]),
    (Later, "", &["thread_pool_size", "thread_stack_size"]),
    (TEXT, "restapi", &["listen", "connect_address", "certfile", "keyfile", "keyfile_password", "cafile"]),
    (TEXT, "restapi", &["verify_client"]),
    (TEXT, "ctl", &["cacert", "certfile", "keyfile", "keyfile_password"]),
    (Kind::Used(Shape::Flag), "ctl", &["insecure"]),
    (Section, "ctl", &["authentication"]),
    (TEXT, "ctl.authentication", &["username", "password"]),
    (Kind::Used(Shape::Hosts), "restapi", &["allowlist"]),
    (Kind::Used(Shape::Flag), "restapi", &["allowlist_include_members"]),
    (SETTINGS, "restapi", &["http_extra_headers", "https_extra_headers"]),
    (Section, "restapi", &["authentication"]),
    (TEXT, "restapi.authentication", &["username", "password"]),
    (Later, "restapi", &["ciphers", "request_queue_size", "thread_pool_size", "server_tokens"]),
    (TEXT, "etcd", &["host", "url", "proxy", "protocol", "username", "password", "cacert", "cert", "key"]),
    (Kind::Used(Shape::Hosts), "etcd", &["hosts"]),
    (TEXT, "etcd3", &["host", "url", "proxy", "protocol", "username", "password", "cacert", "cert", "key"]),
    (Kind::Used(Shape::Hosts), "etcd3", &["hosts"]),
    (Kind::Used(Shape::Flag), "etcd", &["use_proxies"]),
    (Later, "etcd", &["srv", "srv_suffix"]),
    (Kind::Used(Shape::Flag), "etcd3", &["use_proxies"]),
    (Later, "etcd3", &["srv", "srv_suffix"]),
    (Section, "primacy", &["aside"]),
    (TEXT, "primacy", &["health_age", "kill_budget"]),
    (Kind::Used(Shape::Flag), "primacy", &["early_failover"]),
    (TEXTS, "primacy", &["source_addresses"]),
    (COUNT, "primacy.aside", &["keep"]),
    (TEXT, "primacy.aside", &["max_age"]),
    (Kind::Used(Shape::Flag), "tags", &["nofailover", "nosync"]),
    (Kind::Used(Shape::Integer), "tags", &["failover_priority", "sync_priority"]),
    (Kind::Used(Shape::Any), "tags", &["*"]),
    (TEXT, "log", &["type", "level", "dir"]),
    (COUNT, "log", &["file_num", "file_size"]),
    (
        Later,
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
    (Later, "bootstrap", &["method", "users"]),
    (COUNT, "bootstrap.dcs", &["ttl", "loop_wait", "retry_timeout", "maximum_lag_on_failover"]),
    (TEXT, "bootstrap.dcs", &["synchronous_mode", "member_slots_ttl", "pause_until", "pause_reason"]),
    (Kind::Used(Shape::Flag), "bootstrap.dcs", &["synchronous_mode_strict", "failsafe_mode", "pause"]),
    (COUNT, "bootstrap.dcs", &["synchronous_node_count", "max_timelines_history"]),
    (COUNT, "bootstrap.dcs", &["primary_start_timeout", "master_start_timeout"]),
    (COUNT, "bootstrap.dcs", &["primary_stop_timeout", "master_stop_timeout"]),
    (Kind::Used(Shape::Integer), "bootstrap.dcs", &["maximum_lag_on_syncnode"]),
    (Kind::Used(Shape::Names), "bootstrap.dcs", &["slots", "permanent_slots", "permanent_replication_slots"]),
    (Section, "bootstrap.dcs", &["postgresql"]),
    (Later, "bootstrap.dcs", &["check_timeline", "primary_race_backoff", "ignore_slots", "standby_cluster"]),
    (SETTINGS, "bootstrap.dcs.postgresql", SETTINGS_OF),
    (TEXTS, "bootstrap.dcs.postgresql", LINES_OF),
    (Section, "bootstrap.dcs.postgresql", &["recovery_conf"]),
    (TEXT, "bootstrap.dcs.postgresql.recovery_conf", RECOVERY),
    (Later, "bootstrap.dcs.postgresql.recovery_conf", &["*"]),
    (Section, "postgresql", &["recovery_conf"]),
    (TEXT, "postgresql.recovery_conf", RECOVERY),
    (Later, "postgresql.recovery_conf", &["*"]),
    (Kind::Used(Shape::Flag), "bootstrap.dcs.postgresql", &["use_pg_rewind"]),
    (Kind::Used(Shape::Options), "bootstrap.dcs.postgresql", &["basebackup"]),
    (TEXT, "bootstrap.dcs.postgresql", HOOKS),
    (Later, "bootstrap.dcs.postgresql", POSTGRESQL_LATER),
    (TEXT, "postgresql", &["listen", "connect_address", "data_dir", "bin_dir", "database", "custom_conf"]),
    (Kind::Used(Shape::Options), "postgresql", &["basebackup"]),
    (TEXT, "postgresql", &["proxy_address", "config_dir", "config_base_name"]),
    (TEXT, "postgresql", HOOKS),
    (SETTINGS, "postgresql", SETTINGS_OF),
    (TEXTS, "postgresql", LINES_OF),
    (Later, "postgresql", &["pgpass", "bin_name", "krbsrvname"]),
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
    (Later, "postgresql.authentication.superuser", CONNECTION_LATER),
    (Later, "postgresql.authentication.replication", CONNECTION_LATER),
    (Later, "postgresql.authentication.rewind", CONNECTION_LATER),
    (Later, "postgresql", POSTGRESQL_LATER),
];

const SETTINGS_OF: &[&str] = &["parameters", "parameters_primary", "parameters_replica"];

const LINES_OF: &[&str] =
    &["pg_hba", "pg_hba_primary", "pg_hba_replica", "pg_ident", "pg_ident_primary", "pg_ident_replica"];

const CALLBACKS: &[&str] = &["on_start", "on_stop", "on_restart", "on_reload", "on_role_change"];

/// The first would be in PostgreSQL's log whenever the primary is another one; the second is known from version 17 on.
const CONNECTION_LATER: &[&str] = &["sslpassword", "sslnegotiation"];

const POSTGRESQL_LATER: &[&str] = &[
    "parameters_standby_leader",
    "pg_hba_standby_leader",
    "pg_ident_standby_leader",
    "create_replica_methods",
    "create_replica_method",
    "use_unix_socket",
    "use_unix_socket_repl",
    "pg_ctl_timeout",
    "use_slots",
    "rewind",
    "remove_data_directory_on_rewind_failure",
    "remove_data_directory_on_diverged_timelines",
];

/// Commands that are waited for.
const HOOKS: &[&str] = &["pre_promote", "before_stop"];

/// Looks at every key. `stored`: `bootstrap.dcs` is what the store says.
pub(super) fn check(document: &Value, stored: bool) -> Found {
    let mut found = Found { stored, ..Found::default() };
    walk("", document, &mut found);
    found
}

#[derive(Default)]
pub(super) struct Found {
    stored: bool,
    /// Known keys without effect.
    pub later: Vec<String>,
    /// What is wrong with those that can't be right.
    pub wrong: Vec<String>,
    /// The same of unknown ones in the store. Other tools write there, too, and the rest of it must count all the same.
    pub slips: Vec<String>,
}

fn walk(section: &str, value: &Value, found: &mut Found) {
    let map = match value {
        Value::Object(map) => map,
        Value::Null => return,
        Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Array(_) => {
            let name = if section.is_empty() { "the file" } else { section };
            return found.wrong.push(format!("{name}: expected a section with keys of its own"));
        }
    };
    for (key, below) in map {
        let path = path_of(section, key);
        match kind_of(section, key) {
            Some(Section) => walk(&path, below, found),
            Some(Kind::Used(shape)) => {
                found.wrong.extend(shape.mistake(below).map(|mistake| format!("{path}: {mistake}")));
            }
            Some(Later) => found.later.push(path),
            None if is_method(section, key, value) => found.later.push(path),
            None => {
                let guess = nearest(section, key).map(|known| format!("; did you mean {known}?"));
                let stored = found.stored && section.starts_with("bootstrap.dcs");
                let list = if stored { &mut found.slips } else { &mut found.wrong };
                list.push(format!("{path}: unknown key{}", guess.unwrap_or_default()));
            }
        }
    }
}

/// Whether this key of a section has what the user's own way takes to make a cluster, or a copy. It may have any name.
fn is_method(section: &str, key: &str, keys: &Value) -> bool {
    let names =
        |said: &Value| said == key || said.as_array().is_some_and(|all| all.iter().any(|one| one == key));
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

/// Where this key may stand, if not here; else the most alike of this section's keys.
fn nearest(section: &str, key: &str) -> Option<String> {
    let alike = |known: &str| match strsim::damerau_levenshtein(key, known) {
        1 => 1.0,
        _ => strsim::jaro_winkler(key, known),
    };
    let scored = keys_of(section).map(|(_, known)| (alike(known), known));
    let here = scored.filter(|(score, _)| *score > 0.8).max_by(|a, b| a.0.total_cmp(&b.0));
    elsewhere(key).or_else(|| here.map(|(_, known)| format!("{known:?}")))
}

/// A key at the wrong depth. More than a few places would help nobody.
fn elsewhere(key: &str) -> Option<String> {
    let places = KEYS.iter().filter(|(kind, _, keys)| *kind != Later && keys.contains(&key));
    let places: Vec<String> = places
        .map(|(_, section, _)| match *section {
            "" => format!("{key:?} at the top level"),
            _ => format!("{:?}", path_of(section, key)),
        })
        .collect();
    (1..=3).contains(&places.len()).then(|| places.join(" or "))
}
