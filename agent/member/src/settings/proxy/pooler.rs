//! The section `proxy.pooler`: the PgBouncer that a proxy runs in front of its read-write port.

use super::{Keys, LISTEN_SYNTAX, listen, timeout};
use crate::host::clock::span;
use crate::settings::address::Address;
use crate::settings::time::DURATION_SYNTAX;
use primacy_core::Span;
use primacy_core::policy::pooler::Options;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::PathBuf;

const KEYS: [&str; 7] =
    ["listen", "read_only", "key_file", "program", "drain_timeout", "pause_timeout", "settings"];

/// The beginnings of the names of PgBouncer's settings on which the proxy depends.
const MANAGED: [&str; 12] = [
    "admin_users",
    "auth_",
    "conffile",
    "listen_addr",
    "listen_port",
    "logfile",
    "peer_id",
    "pidfile",
    "pool_mode",
    "so_reuseport",
    "unix_socket_",
    "user",
];

/// The settings of a proxy's pooler.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolerSettings {
    /// The address for pooled sessions.
    pub listen: Address,
    /// The address for pooled sessions on the standbys.
    pub read_only: Option<Address>,
    /// The file with the key by which the agents recognize the pooler.
    pub key_file: PathBuf,
    /// PgBouncer's executable; `None` if it is searched for.
    pub program: Option<PathBuf>,
    /// The timeouts.
    pub options: Options,
    /// Further lines for the section `[pgbouncer]`.
    pub settings: BTreeMap<String, String>,
}

impl PoolerSettings {
    /// The longest `drain_timeout`, and so the longest time for which a pooler can delay a shutdown.
    pub const DRAIN_TIMEOUT_MAX: Span = Span::secs(60);

    /// Reads the key `pooler` of the section `proxy`. Returns `None` if it is absent.
    ///
    /// # Errors
    /// Each message begins with its key.
    pub fn read(proxy: &Value) -> Result<Option<PoolerSettings>, Vec<String>> {
        let section = &proxy["pooler"];
        if section.is_null() {
            return Ok(None);
        }
        let mut keys = Keys { path: "proxy.pooler", section, errors: Vec::new() };
        keys.check_names(&KEYS);
        let mut address = None;
        let mut read_only = None;
        let mut key_file = None;
        let mut program = None;
        keys.set("listen", LISTEN_SYNTAX, listen, &mut address);
        keys.set("read_only", LISTEN_SYNTAX, listen, &mut read_only);
        keys.set("key_file", "a path", path, &mut key_file);
        keys.set("program", "a path", path, &mut program);
        let options = options(&mut keys);
        let settings = settings(&section["settings"], &mut keys.errors);
        let mut errors = keys.errors;
        for key in ["listen", "key_file"].into_iter().filter(|key| section[key].is_null()) {
            errors.push(format!(
                "proxy.pooler.{key}: missing; see /usr/share/primacy/docs/operations/pooler.md"
            ));
        }
        if proxy["read_write"].is_null() {
            errors.push("proxy.pooler: PgBouncer connects to proxy.read_write; set that too".to_owned());
        }
        if read_only.is_some() && proxy["read_only"].is_null() {
            errors.push(
                "proxy.pooler.read_only: PgBouncer connects to proxy.read_only; set that too".to_owned(),
            );
        }
        if read_only.is_some() && read_only == address {
            errors.push("proxy.pooler.read_only: this is also the address of proxy.pooler.listen".to_owned());
        }
        for (own, address) in [("listen", &address), ("read_only", &read_only)] {
            for key in ["read_write", "read_only", "http"] {
                if address.is_some() && listen(&proxy[key]).flatten() == *address {
                    errors.push(format!("proxy.pooler.{own}: this is also the address of proxy.{key}"));
                }
            }
        }
        match (address, key_file) {
            (Some(listen), Some(key_file)) if errors.is_empty() => {
                Ok(Some(PoolerSettings { listen, read_only, key_file, program, options, settings }))
            }
            _ => Err(errors),
        }
    }

    /// The addresses for clients, each with its key in the section `proxy`.
    pub fn addresses(&self) -> impl Iterator<Item = (&'static str, &Address)> {
        let read_only = self.read_only.iter().map(|address| ("pooler.read_only", address));
        [("pooler.listen", &self.listen)].into_iter().chain(read_only)
    }
}

fn path(value: &Value) -> Option<Option<PathBuf>> {
    value.as_str().filter(|text| !text.is_empty()).map(|text| Some(text.into()))
}

fn options(keys: &mut Keys) -> Options {
    let mut options = Options::default();
    let duration = |value: &Value| timeout(value).map(span);
    let limited = |value: &Value| {
        duration(value).filter(|span| (Span::secs(1)..=PoolerSettings::DRAIN_TIMEOUT_MAX).contains(span))
    };
    keys.set("drain_timeout", "1 to 60 seconds", limited, &mut options.drain_timeout);
    keys.set("pause_timeout", DURATION_SYNTAX, duration, &mut options.pause_timeout);
    if options.pause_timeout <= options.drain_timeout {
        keys.errors.push("proxy.pooler.pause_timeout: must be longer than drain_timeout".to_owned());
    }
    options
}

fn settings(given: &Value, errors: &mut Vec<String>) -> BTreeMap<String, String> {
    const KEY: &str = "proxy.pooler.settings";
    let mut settings = BTreeMap::new();
    if !given.is_null() && !given.is_object() {
        errors.push(format!("{KEY}: expected a mapping of PgBouncer's settings to values"));
    }
    for (name, value) in given.as_object().into_iter().flatten() {
        let text = match value {
            Value::String(text) if !text.contains(char::is_control) => Some(text.clone()),
            Value::Number(number) => Some(number.to_string()),
            Value::Bool(is_on) => Some(u8::from(*is_on).to_string()),
            _ => None,
        };
        let is_name = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
        if name.is_empty() || !name.bytes().all(is_name) {
            errors.push(format!("{KEY}: {name:?} is not the name of a setting"));
        } else if MANAGED.iter().any(|start| name.starts_with(start)) {
            errors.push(format!("{KEY}.{name}: the proxy manages this setting; remove it"));
        } else if let Some(text) = text {
            settings.insert(name.clone(), text);
        } else {
            errors.push(format!("{KEY}.{name}: expected a number, or one line of text"));
        }
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::{ProxySettings, document};

    fn section(pooler: &str) -> Value {
        document(&format!("{{read_write: 'a:1', pooler: {{{pooler}}}}}")).expect("YAML")
    }

    #[test]
    fn reads_every_key() {
        let keys = "listen: 'a:2', key_file: /k, program: /p, drain_timeout: 9, pause_timeout: 1min, \
                    settings: {default_pool_size: 7, log_stats: true, client_tls_sslmode: require}";
        let read = PoolerSettings::read(&section(keys)).expect("valid").expect("a pooler");
        assert_eq!((read.listen.port, read.key_file, read.program), (2, "/k".into(), Some("/p".into())));
        assert_eq!((read.options.drain_timeout, read.options.pause_timeout), (Span::secs(9), Span::secs(60)));
        assert_eq!(Vec::from_iter(read.settings.values()), ["require", "7", "1"]);
    }

    #[test]
    fn errors_name_the_key_and_stop_the_proxy() {
        for (keys, expected) in [
            ("listen: 'a:1'", "proxy.pooler.listen: this is also the address of proxy.read_write"),
            (
                "listen: 'a:2', read_only: 'a:3'",
                "proxy.pooler.read_only: PgBouncer connects to proxy.read_only",
            ),
            ("listen: 6432", "proxy.pooler.listen: expected HOST:PORT"),
            ("", "proxy.pooler.listen: missing"),
            ("listen: 'a:2', setting: {}", "proxy.pooler.setting: unknown key; did you mean \"settings\"?"),
            ("listen: 'a:2', drain_timeout: 30", "proxy.pooler.pause_timeout: must be longer"),
            (
                "listen: 'a:2', settings: {auth_type: trust}",
                "proxy.pooler.settings.auth_type: the proxy manages",
            ),
            (
                "listen: 'a:2', settings: {verbose: \"1\\nuser = x\"}",
                "proxy.pooler.settings.verbose: expected",
            ),
        ] {
            let errors = ProxySettings::read(&section(&format!("key_file: /k, {keys}"))).errors.join("\n");
            assert!(errors.starts_with(expected), "{keys}: {errors}");
        }
    }
}
