//! The `proxy` section.
//!
//! Its errors are only collected here. They stop `primacy proxy`, but not an agent, whose file may have had an unrelated key
//! of this name before.

mod pooler;

pub use self::pooler::PoolerSettings;

use super::address::{Address, Endpoint, parse_address, parse_port};
use super::tags::flag;
use super::time::{DURATION_SYNTAX, parse_duration};
use super::unknown::similar;
use primacy_core::policy::routing::ReadOnly;
use primacy_forwarder::{Balance, Limits};
use serde_json::Value;
use std::net::IpAddr;
use std::time::Duration;

const KEYS: [&str; 15] = [
    "read_write",
    "read_only",
    "http",
    "source_address",
    "members",
    "max_lag",
    "fallback_to_primary",
    "balance",
    "max_connections",
    "hold_timeout",
    "connect_timeout",
    "drain_timeout",
    "threads",
    "embedded",
    "pooler",
];

const LISTEN_SYNTAX: &str = "HOST:PORT, such as 0.0.0.0:5000";

/// Keeps timeouts far from the limits of the clock.
const LONGEST_TIMEOUT: Duration = Duration::from_secs(86_400);

/// The settings of the proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProxySettings {
    /// The settings of the forwarding threads.
    pub ports: ProxyPorts,
    /// REST APIs to ask in addition to those in the store.
    pub members: Vec<Endpoint>,
    /// Which members get the sessions of the read-only port.
    pub read_only: ReadOnly,
    /// How long sessions may continue after `SIGTERM`.
    pub drain_timeout: Duration,
    /// Whether a member's agent runs the proxy.
    pub embedded: bool,
    /// The errors in the section. Each begins with its key.
    pub errors: Vec<String>,
}

/// The addresses and limits of the proxy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProxyPorts {
    /// The address for sessions on the primary.
    pub read_write: Option<Address>,
    /// The address for sessions on standbys.
    pub read_only: Option<Address>,
    /// The address for metrics and health checks.
    pub http: Option<Address>,
    /// How the read-only port chooses a standby.
    pub balance: Balance,
    /// Connection limits and timeouts.
    pub limits: Limits,
}

impl ProxySettings {
    /// Reads the section, which is null if it is absent.
    pub fn read(section: &Value) -> ProxySettings {
        let mut keys = Keys { path: "proxy", section, errors: Vec::new() };
        keys.check_names(&KEYS);
        let ports = keys.ports();
        let mut read_only = ReadOnly::default();
        keys.set("max_lag", "a size such as 16MB", size, &mut read_only.max_lag);
        keys.set("fallback_to_primary", "true or false", flag, &mut read_only.fallback);
        let mut members = Vec::new();
        let mut drain_timeout = Duration::from_secs(30);
        let mut embedded = true;
        keys.set("members", "a list of REST addresses as [https://]HOST:PORT", endpoints, &mut members);
        keys.set("drain_timeout", DURATION_SYNTAX, timeout, &mut drain_timeout);
        keys.set("embedded", "true or false", flag, &mut embedded);
        keys.errors.extend(PoolerSettings::read(section).err().into_iter().flatten());
        if keys.errors.is_empty() && !section.is_null() && !ports.has_port() {
            keys.errors.push("proxy: set read_write, read_only or both".to_owned());
        }
        ProxySettings { ports, members, read_only, drain_timeout, embedded, errors: keys.errors }
    }

    /// Applies the rules for a member's `document`, such as `primacy.require_proxy_source`, whose effect is `is_required`. `own` is its
    /// `postgresql.connect_address`.
    pub fn require_source(&mut self, document: &Value, is_required: bool, own: &Address) {
        if self.embedded && !document["proxy"]["pooler"].is_null() && !document["postgresql"].is_null() {
            self.errors.push(
                "proxy.pooler: an agent runs no pooler, because its restart would disconnect all clients; set proxy.embedded to \
                 false, and run `primacy proxy`"
                    .to_owned(),
            );
        }
        let is_shared = self.ports.limits.source_address.is_none_or(|source| own.host.parse() == Ok(source));
        if is_required && self.ports.is_public() && is_shared {
            self.errors.push(
                "proxy.source_address: set it to a second address of this host, or the pg_hba.conf lines for members would \
                 apply to every client. To accept that, set primacy.require_proxy_source to false"
                    .to_owned(),
            );
        }
    }
}

impl ProxyPorts {
    /// Whether there is a port for clients.
    pub fn has_port(&self) -> bool {
        self.read_write.is_some() || self.read_only.is_some()
    }

    /// Whether clients on other hosts can connect.
    pub fn is_public(&self) -> bool {
        let is_loopback =
            |host: &str| host == "localhost" || host.parse().is_ok_and(|it: IpAddr| it.is_loopback());
        self.read_write.iter().chain(&self.read_only).any(|address| !is_loopback(&address.host))
    }

    /// Identifies a proxy with these ports on this host.
    pub fn name(&self) -> String {
        let address = self.addresses().next().map(|(_, address)| address.to_string()).unwrap_or_default();
        format!("{}/{address}", rustix::system::uname().nodename().to_bytes().escape_ascii())
    }

    /// The warning for these ports on a member's host.
    pub fn on_member_warning(&self) -> Option<&'static str> {
        (self.is_public() && self.limits.source_address.is_none()).then_some(
            "proxy: PostgreSQL sees this member's address for every client, so the pg_hba.conf lines for members apply to \
             them: replication, rewind and any trust line. Set proxy.source_address to another address of this host",
        )
    }

    /// The configured addresses with their keys.
    pub fn addresses(&self) -> impl Iterator<Item = (&'static str, &Address)> {
        let all = [("read_write", &self.read_write), ("read_only", &self.read_only), ("http", &self.http)];
        all.into_iter().filter_map(|(key, address)| Some((key, address.as_ref()?)))
    }
}

struct Keys<'a> {
    /// The key of the section itself.
    path: &'static str,
    section: &'a Value,
    errors: Vec<String>,
}

impl Keys<'_> {
    fn check_names(&mut self, known: &[&'static str]) {
        let path = self.path;
        if !self.section.is_null() && !self.section.is_object() {
            self.errors.push(format!("{path}: expected a mapping of keys to values"));
        }
        let names = self.section.as_object().into_iter().flat_map(|section| section.keys());
        for name in names.filter(|name| !known.contains(&name.as_str())) {
            let hint = similar(name, known.iter().copied()).map_or_else(
                || format!("the keys are {}", known.join(", ")),
                |meant| format!("did you mean {meant:?}?"),
            );
            self.errors.push(format!("{path}.{name}: unknown key; {hint}"));
        }
    }

    fn ports(&mut self) -> ProxyPorts {
        let mut ports = ProxyPorts { balance: Balance::Sticky, ..ProxyPorts::default() };
        self.set("read_write", LISTEN_SYNTAX, listen, &mut ports.read_write);
        self.set("read_only", LISTEN_SYNTAX, listen, &mut ports.read_only);
        self.set("http", LISTEN_SYNTAX, listen, &mut ports.http);
        self.set("balance", "sticky, least_connections or source", balance, &mut ports.balance);
        let limits = &mut ports.limits;
        self.set("source_address", "one IP address of this host", source, &mut limits.source_address);
        let positive = |value: &Value| count(value).filter(|count| *count > 0);
        self.set("max_connections", "a positive integer", positive, &mut limits.max_connections);
        limits.max_held = limits.max_connections;
        let threads = |value: &Value| count(value).filter(|count| *count <= 256);
        self.set("threads", "an integer from 0 to 256", threads, &mut limits.threads);
        self.set("hold_timeout", DURATION_SYNTAX, timeout, &mut limits.hold_timeout);
        let nonzero = |value: &Value| timeout(value).filter(|timeout| !timeout.is_zero());
        self.set("connect_timeout", "at least 1 second", nonzero, &mut limits.connect_timeout);
        let addresses: Vec<_> = ports.addresses().collect();
        for (index, (key, address)) in addresses.iter().enumerate() {
            if let Some((other, _)) = addresses[..index].iter().find(|(_, earlier)| earlier == address) {
                self.errors.push(format!("proxy.{key}: {address} is also the address of proxy.{other}"));
            }
        }
        ports
    }

    /// Replaces the default in `target` if `key` is set.
    fn set<T>(&mut self, key: &str, expected: &str, parse: impl Fn(&Value) -> Option<T>, target: &mut T) {
        let path = self.path;
        let value = &self.section[key];
        match parse(value) {
            _ if value.is_null() => {}
            Some(parsed) => *target = parsed,
            // A URL may contain a password.
            None if value.to_string().contains('@') => {
                self.errors.push(format!("{path}.{key}: expected {expected}"));
            }
            None => self.errors.push(format!("{path}.{key}: expected {expected}, found {value}")),
        }
    }
}

fn text(value: &Value) -> Option<String> {
    value.as_str().map(|text| text.trim().to_owned()).or_else(|| Some(value.as_u64()?.to_string()))
}

fn count(value: &Value) -> Option<usize> {
    text(value)?.parse().ok()
}

fn timeout(value: &Value) -> Option<Duration> {
    Some(parse_duration(&text(value)?)?.min(LONGEST_TIMEOUT))
}

fn size(value: &Value) -> Option<u64> {
    parse_bytes(&text(value)?)
}

/// Parses a size in bytes, with an optional PostgreSQL unit such as `kB`.
pub fn parse_bytes(text: &str) -> Option<u64> {
    let digits = text.trim_end_matches(|c: char| !c.is_ascii_digit());
    let factor = match text[digits.len()..].trim() {
        "" | "B" => 1,
        "kB" => 1 << 10,
        "MB" => 1 << 20,
        "GB" => 1 << 30,
        "TB" => 1 << 40,
        _ => return None,
    };
    digits.parse::<u64>().ok()?.checked_mul(factor)
}

/// Requires a host and a port, so that a port is never opened on all interfaces by default.
fn listen(value: &Value) -> Option<Option<Address>> {
    let text = value.as_str()?.trim();
    parse_port(text.rsplit_once(':')?.1)?;
    parse_address(text, 0).filter(|address| address.port != 0).map(Some)
}

fn source(value: &Value) -> Option<Option<IpAddr>> {
    text(value)?.parse().ok().filter(|it: &IpAddr| !it.is_unspecified() && !it.is_multicast()).map(Some)
}

fn balance(value: &Value) -> Option<Balance> {
    match value.as_str()? {
        "least_connections" => Some(Balance::LeastConnections),
        "sticky" => Some(Balance::Sticky),
        "source" => Some(Balance::Source),
        _ => None,
    }
}

fn endpoints(value: &Value) -> Option<Vec<Endpoint>> {
    let texts: Vec<&str> = match value {
        Value::Array(items) => items.iter().map(Value::as_str).collect::<Option<_>>()?,
        other => other.as_str()?.split(',').collect(),
    };
    texts.into_iter().map(|text| text.trim().parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::document;

    fn read(yaml: &str) -> ProxySettings {
        ProxySettings::read(&document(yaml).expect("YAML"))
    }

    #[test]
    fn reads_every_key() {
        let settings = read(
            "{read_write: '*:5000', read_only: '[::1]:5001', http: 'localhost:8009', members: 'a:1, https://b:2', \
             max_lag: 2 MB, fallback_to_primary: off, balance: source, max_connections: 7, hold_timeout: 0, \
             connect_timeout: 3s, drain_timeout: 1min, threads: 2, embedded: 'no'}",
        );
        assert_eq!(settings.errors, Vec::<String>::new());
        let addresses: Vec<_> = settings.ports.addresses().map(|(_, address)| address.to_string()).collect();
        assert_eq!(addresses, ["0.0.0.0:5000", "[::1]:5001", "localhost:8009"]);
        assert_eq!(settings.members.iter().map(|member| member.tls).collect::<Vec<_>>(), [false, true]);
        let limits = &settings.ports.limits;
        let read_only = settings.read_only;
        assert_eq!((read_only.max_lag, read_only.fallback, settings.embedded), (2 << 20, false, false));
        assert_eq!((limits.max_connections, limits.threads, settings.ports.balance), (7, 2, Balance::Source));
        let timeouts = [limits.hold_timeout, limits.connect_timeout, settings.drain_timeout];
        assert_eq!(timeouts.map(|timeout| timeout.as_secs()), [0, 3, 60]);
    }

    #[test]
    fn errors_name_the_key_and_the_remedy() {
        for (yaml, expected) in [
            ("5000", "proxy: expected a mapping of keys to values"),
            ("{http: 'a:1'}", "proxy: set read_write, read_only or both"),
            ("{read_write: 5000}", "proxy.read_write: expected HOST:PORT, such as 0.0.0.0:5000, found 5000"),
            ("{read_only: '::1'}", "proxy.read_only: expected HOST:PORT"),
            ("{read-write: 'a:1'}", "proxy.read-write: unknown key; did you mean \"read_write\"?"),
            ("{read_write: 'a:1', http: 'a:1'}", "proxy.http: a:1 is also the address of proxy.read_write"),
            ("{max_lag: 5s}", "proxy.max_lag: expected a size such as 16MB, found \"5s\""),
            ("{source_address: 0.0.0.0}", "proxy.source_address: expected one IP address"),
            ("{max_connections: 0}", "proxy.max_connections: expected a positive integer"),
            ("{members: ['http://u:secret@a']}", "proxy.members: expected a list"),
        ] {
            let errors = read(yaml).errors.join("\n");
            assert!(errors.starts_with(expected) && !errors.contains("secret"), "{yaml}: {errors}");
        }
        assert_eq!(ProxySettings::read(&Value::Null).errors, Vec::<String>::new());
    }
}
