//! The configuration file: Patroni's YAML, read into settings.

mod environment;
mod etcd;
mod known;
mod literals;
pub mod live;
mod postgres;
mod raw;
mod rest;
mod shape;
mod slots;
mod source;
#[cfg(test)]
mod tests;
mod timing;
pub mod unsupported;

use crate::api::origin::Allowed;
use crate::daemon::callbacks::Commands;
use crate::store::dynamic::Section;
use axum::http::HeaderMap;
pub use postgres::{ForRole, Login, Postgres};
use primacy_core::{Config, ConfigError, Name, Span};
use primacy_etcd::Endpoint;
use primacy_guard::watchdog::Wish;
use primacy_postgres::Keep;
use primacy_tls::{Check, Clients, Files};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use serde_saphyr::{MessageFormatter as _, UserMessageFormatter};
pub use slots::Slots;
pub use source::{Source, changed, is_yaml};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::path::PathBuf;
use std::time::Duration;
use unsupported::{Prevents, Unsupported};

/// Everything the agent was told.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The cluster.
    pub scope: String,
    /// This member.
    pub name: Name,
    /// Everything in the store lies below it. Begins and ends with a slash.
    pub prefix: String,
    /// The way to the store.
    pub etcd: primacy_etcd::Config,
    /// Where Patroni would keep this cluster, if the section is `etcd` rather than `etcd3`.
    pub etcd_v2: Option<crate::store::v2::Keyspace>,
    /// See [`Rest`].
    pub rest: Rest,
    /// See [`Postgres`].
    pub postgres: Postgres,
    /// See [`Bootstrap`].
    pub bootstrap: Bootstrap,
    /// What the core is told.
    pub core: Config,
    /// How often idle state is looked at and published.
    pub loop_wait: Duration,
    /// As published; other tools look at them.
    pub tags: Section,
    /// What the first primary publishes as the dynamic configuration.
    pub dynamic: Section,
    /// What is called when something is another one here, or about to be.
    pub callbacks: Commands,
    /// See [`Log`].
    pub log: Log,
    /// How long copies that were moved aside are kept.
    pub aside: Keep,
    /// For whom WAL is kept.
    pub slots: Slots,
    /// The device that resets the host if all else fails.
    pub watchdog: Option<Wish>,
    /// Addresses from which other members see this one connect, if its routing table does not show them.
    pub source_addresses: Vec<IpAddr>,
    /// See [`unsupported`].
    pub unsupported: Vec<Unsupported>,
    /// Known keys of the file that have no effect yet, and variables of the environment that have none.
    pub ignored: Vec<String>,
    /// Mistakes that Patroni runs with, and so does an agent that finds them. Whoever is about to make one is refused.
    pub slips: Vec<String>,
}

/// The REST interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rest {
    /// Where it listens.
    pub listen: Address,
    /// Where others find it.
    pub connect: Address,
    /// The `Authorization` header that a request which changes something must carry, if any.
    pub authentication: Option<String>,
    /// The one that requests to other members carry.
    pub asks_as: Option<String>,
    /// Whose requests may change something.
    pub allowed: Allowed,
    /// What each answer has in its header beside the usual.
    pub headers: HeaderMap,
    /// Its certificate, if it answers with TLS.
    pub tls: Option<Files>,
    /// What clients have to show of themselves; those that change something also if it is [`Clients::MayProve`].
    pub clients: Clients,
    /// What other members are asked with, if they answer with TLS.
    pub ask: Files,
    /// What is looked at in their certificates.
    pub check: Check,
}

/// How the first data directory of a cluster is made.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bootstrap {
    /// Options of initdb: `name` or `name=value`.
    pub initdb: Vec<String>,
    /// The same of `pg_basebackup`.
    pub basebackup: Vec<String>,
}

/// How the log looks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Log {
    /// Lines of JSON instead of text.
    pub json: bool,
    /// The least level that is written.
    pub level: tracing::Level,
    /// Where it goes, if not to stderr.
    pub files: Option<LogFiles>,
}

/// Files of a limited size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogFiles {
    /// The folder they are in.
    pub dir: PathBuf,
    /// So many of them are kept beside the one that is written; 0: there is only that, however long.
    pub count: usize,
    /// From so many bytes on another one begins; 0: never.
    pub bytes: u64,
}

/// A host and a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// Name or address, without brackets.
    pub host: String,
    /// The port.
    pub port: u16,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// The lease, unless the user says otherwise.
pub const TTL_SECONDS: u64 = 5;

/// The longest lease.
const TTL_SECONDS_MAX: u64 = 3_600;

/// Where commits wait for others, a holder may be replaced after so long without a beat. There is time for two.
const SUSPECT_AFTER: Span = Span::millis(900);

/// The longest that a primary may be asked to go without a proof.
const HEALTH_AGE_MAX: Duration = Duration::from_secs(3_600);

/// What is wrong with a configuration file. One line for each mistake.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.join("\n"))]
pub struct Invalid(pub Vec<String>);

impl Invalid {
    fn one(mistake: impl Into<String>) -> Invalid {
        Invalid(vec![mistake.into()])
    }
}

impl Settings {
    /// Refuses [slips](Settings::slips) but for the `known` ones.
    ///
    /// # Errors
    /// A line for each.
    pub fn refuse_slips(&self, known: impl Fn(&String) -> bool) -> Result<(), String> {
        let new: Vec<_> = self.slips.iter().filter(|slip| !known(slip)).cloned().collect();
        if new.is_empty() { Ok(()) } else { Err(new.join("\n")) }
    }

    /// Reads the text of a file.
    ///
    /// # Errors
    /// Names each mistake that was found with its key.
    #[cfg(test)]
    pub fn parse(yaml: &str) -> Result<Settings, Invalid> {
        Settings::read(yaml, None, std::iter::empty()).map(|(settings, _)| settings)
    }

    /// Reads the text of a file, which may be empty, what stands in for its `bootstrap.dcs`, and the
    /// [variables](environment) that stand in for other keys. Returns the whole document, too.
    ///
    /// # Errors
    /// Names each mistake that was found with its key.
    pub fn read(
        yaml: &str,
        dynamic: Option<&Section>,
        variables: impl Iterator<Item = (OsString, OsString)>,
    ) -> Result<(Settings, Value), Invalid> {
        let yaml = if yaml.trim().is_empty() { "{}" } else { yaml };
        literals::check_yaml(yaml)?;
        let mut document: Value = read(yaml)?;
        let in_file = unsupported::in_dynamic(&document["bootstrap"]["dcs"]);
        // What another one stands in for isn't looked at.
        if let (Some(dynamic), Some(document)) = (dynamic, document.as_object_mut()) {
            let bootstrap = document.entry("bootstrap").or_insert(Value::Null);
            if bootstrap.is_null() || bootstrap.is_object() {
                bootstrap["dcs"] = Value::Object(dynamic.clone());
            }
        }
        let known::Found { later: mut ignored, wrong, slips, .. } =
            known::check(&document, dynamic.is_some());
        if !wrong.is_empty() {
            return Err(Invalid(wrong));
        }
        let mut file: raw::File = read(yaml)?;
        if let Some(dynamic) = dynamic {
            // JSON is YAML, and read so its values are the same texts as those of a file.
            file.bootstrap.dcs = read(&Value::Object(dynamic.clone()).to_string())?;
        }
        let taken = environment::apply(&mut file, variables).map_err(Invalid)?;
        let mut unsupported = unsupported::in_document(&document);
        unsupported.extend(taken.ignored.iter().filter_map(|name| unsupported::in_variable(name)));
        // The file's own section still says what a new cluster was meant to be.
        for mut key in in_file {
            if !unsupported.contains(&key) {
                key.prevents = Prevents::Bootstrap;
                unsupported.push(key);
            }
        }
        ignored.extend(taken.ignored);
        let mut settings = build(file, &document, ignored).map_err(|Invalid(mut mistakes)| {
            let joining = unsupported.iter().filter(|key| key.prevents == Prevents::Joining);
            mistakes.splice(..0, joining.map(ToString::to_string));
            if !taken.used.is_empty() {
                mistakes.push(format!("(of the environment, over the file: {})", taken.used.join(", ")));
            }
            Invalid(mistakes)
        })?;
        settings.slips.extend(slips);
        settings.slips.extend(literals::unusable_passwords(&settings.postgres));
        settings.unsupported = unsupported;
        Ok((settings, document))
    }
}

/// Reads any YAML.
///
/// # Errors
/// Names the line and what is wrong with it.
pub fn document(yaml: &str) -> Result<Value, String> {
    literals::check_yaml(yaml).and_then(|()| read(yaml)).map_err(|invalid| invalid.to_string())
}

/// Reads YAML. A mistake is told with its line, and without the lines around it: a password may be among them.
fn read<T: DeserializeOwned>(yaml: &str) -> Result<T, Invalid> {
    // `0640` is a mode, and to others who read it from the store, too.
    let options =
        serde_saphyr::options! { leading_zero_numbers_as_strings: true, reject_unsupported_tags: true };
    serde_saphyr::from_str_with_options(yaml, options).map_err(|error| {
        let error = error.without_snippet();
        let words = match error {
            // The supposed tag may be a password.
            serde_saphyr::Error::UnsupportedTag { .. } => {
                "a value that begins with ! must be in quotes".into()
            }
            serde_saphyr::Error::UnknownAnchor { .. } => {
                "unknown alias; a value that begins with * must be in quotes".into()
            }
            _ => UserMessageFormatter.format_message(error),
        };
        Invalid::one(match error.location() {
            Some(place) => format!("line {} column {}: {words}", place.line(), place.column()),
            None => words.into_owned(),
        })
    })
}

fn build(file: raw::File, document: &Value, mut ignored: Vec<String>) -> Result<Settings, Invalid> {
    let mut wrong = Wrong::default();
    let callbacks = commands(&file, &mut wrong);
    let scope = wrong.required("scope", file.scope);
    if scope.contains('/') {
        wrong.push("scope: must be without a slash, as it is a part of the keys in etcd");
    }
    let name = wrong.required("name", file.name);
    if !name.is_empty() && !is_member_name(&name) {
        wrong.push(format!(
            "name: 1 to 63 of A-Z, a-z, 0-9, _, . and -, as PostgreSQL shows no other unchanged, not {name:?}"
        ));
    }
    if name.eq_ignore_ascii_case(primacy_postgres::NOBODY) {
        wrong.push("name: this one stands for nobody in synchronous_standby_names: choose another");
    }
    let rest = rest::config(file.restapi, file.ctl, &mut wrong);
    let (etcd, etcd_v2) = etcd::config(file.etcd3, file.etcd, &mut wrong);
    let mut core = core_config(&name, &file.bootstrap.dcs, &file.tags, &mut wrong);
    let use_pg_rewind = file.postgresql.use_pg_rewind.or(file.bootstrap.dcs.postgresql.use_pg_rewind);
    core.rewind = use_pg_rewind.unwrap_or(core.rewind);
    let tags = match document.get("tags") {
        Some(Value::Object(map)) => map.clone(),
        Some(_) | None => Section::new(),
    };
    let loop_wait = file.bootstrap.dcs.loop_wait.unwrap_or(1).max(1);
    let mut dynamic = document["bootstrap"]["dcs"].as_object().cloned().unwrap_or_default();
    // Other tools look for these.
    let defaults = [
        ("ttl", core.ttl.0 / 1_000_000),
        ("loop_wait", loop_wait),
        ("maximum_lag_on_failover", core.lag_bytes_max),
    ];
    for (key, value) in defaults {
        dynamic.entry(key).or_insert(json!(value));
    }
    let copies = [&file.postgresql.basebackup, &file.bootstrap.dcs.postgresql.basebackup];
    let basebackup = options_of_copies(copies, &mut ignored);
    let initdb = file.bootstrap.initdb.list();
    let log = log_settings(&file.log, &mut wrong);
    if let Some(text) = &file.primacy.health_age {
        core.health_age = health_age(text, &mut wrong).unwrap_or(core.health_age);
    }
    if file.primacy.early_failover.unwrap_or(true) {
        core.suspect_after = SUSPECT_AFTER;
    }
    timing::apply(&mut core, file.primacy.kill_budget.as_deref(), &mut wrong);
    let source_addresses = source_addresses(&file.primacy.source_addresses, &mut wrong);
    let aside = keep(&file.primacy.aside, &mut wrong);
    let watchdog = watchdog(file.watchdog, &core, &mut wrong);
    let slots = slots::config(&file.bootstrap.dcs, &mut ignored, &mut wrong);
    let postgres = postgres::config(file.postgresql, &file.bootstrap, &mut wrong);
    let prefix = prefix(file.namespace.as_deref().unwrap_or("service"), &scope);
    if !wrong.0.is_empty() {
        return Err(Invalid(wrong.0));
    }
    Ok(Settings {
        prefix,
        scope,
        name: name.as_str().into(),
        etcd,
        etcd_v2,
        rest,
        postgres,
        bootstrap: Bootstrap { initdb, basebackup },
        core,
        loop_wait: Duration::from_secs(loop_wait),
        tags,
        dynamic,
        callbacks,
        log,
        aside,
        slots,
        watchdog,
        source_addresses,
        unsupported: Vec::new(),
        ignored,
        slips: file.tags.contradictions(),
    })
}

fn source_addresses(texts: &[String], wrong: &mut Wrong) -> Vec<IpAddr> {
    let parse = |text: &String| {
        let problem = format!("primacy.source_addresses: expected a single IP address, found {text:?}");
        text.parse().inspect_err(|_| wrong.push(problem)).ok()
    };
    texts.iter().filter_map(parse).collect()
}

/// Further options of `pg_basebackup`, without those that the agent sets; the file's own go over those for all members.
fn options_of_copies(sections: [&raw::Options; 2], ignored: &mut Vec<String>) -> Vec<String> {
    const OURS: [&str; 14] = [
        "pgdata",
        "format",
        "wal-method",
        "dbname",
        "host",
        "port",
        "username",
        "password",
        "no-password",
        "write-recovery-conf",
        "checkpoint",
        "tablespace-mapping",
        "slot",
        "create-slot",
    ];
    let options = sections.map(raw::Options::list).into_iter().find(|options| !options.is_empty());
    let name = |option: &String| option.split('=').next().unwrap_or_default().to_owned();
    let is_ours = |option: &String| OURS.contains(&name(option).as_str());
    let (ours, others): (Vec<_>, Vec<_>) = options.into_iter().flatten().partition(is_ours);
    // The value may be a secret.
    ignored.extend(ours.iter().map(|option| format!("postgresql.basebackup.{}", name(option))));
    others
}

/// What is called, and when. The file's own go over those for all members; each is split into words as a shell would.
fn commands(file: &raw::File, wrong: &mut Wrong) -> Commands {
    let (all, own) = (&file.bootstrap.dcs.postgresql, &file.postgresql);
    let callbacks = all.callbacks.iter().chain(&own.callbacks);
    let mut given: BTreeMap<(&str, &str), Option<&String>> = callbacks
        .map(|(event, command)| (("postgresql.callbacks.", event.as_str()), command.as_ref()))
        .collect();
    given.insert(("postgresql.", "pre_promote"), own.pre_promote.as_ref().or(all.pre_promote.as_ref()));
    given.insert(("postgresql.", "before_stop"), own.before_stop.as_ref().or(all.before_stop.as_ref()));
    given.insert(("bootstrap.", "post_bootstrap"), file.bootstrap.post_bootstrap.as_ref());
    let mut commands = Commands::new();
    for ((section, event), command) in given {
        match shlex::split(command.map_or("", String::as_str)) {
            Some(words) if words.is_empty() => {}
            Some(words) => drop(commands.insert(event.to_owned(), words)),
            None => wrong.push(format!("{section}{event}: a quote is never closed")),
        }
    }
    commands
}

/// Mistakes found so far.
#[derive(Default)]
struct Wrong(Vec<String>);

impl Wrong {
    fn push(&mut self, mistake: impl Into<String>) {
        self.0.push(mistake.into());
    }

    fn required(&mut self, key: &str, value: Option<String>) -> String {
        match value {
            Some(value) if !value.is_empty() => value,
            Some(_) | None => {
                self.push(format!("{key}: missing"));
                String::new()
            }
        }
    }

    fn address(&mut self, key: &str, text: &str, default_port: u16) -> Address {
        match parse_address(text, default_port) {
            Some(address) => address,
            None => {
                if !text.is_empty() {
                    self.push(format!("{key}: expected host:port, found {text:?}"));
                }
                Address { host: String::new(), port: default_port }
            }
        }
    }

    /// Where others find what listens here: all addresses together are none.
    fn connect_address(&mut self, key: &str, given: Option<String>, listen: &Address) -> Address {
        let address = given.map_or_else(|| listen.clone(), |text| self.address(key, &text, listen.port));
        if address.host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
            self.push(format!("{key}: needed, an address of this node: nobody can connect to {address}"));
        }
        address
    }

    fn endpoint(&mut self, key: &str, text: &str) -> String {
        let endpoint = parse_address(text, 2379).map(|address| address.to_string()).unwrap_or_default();
        if endpoint.parse::<Endpoint>().is_err() {
            self.push(format!("{key}: expected host:port, found {}", shown(text)));
        }
        endpoint
    }
}

/// In quotes, unless a password may be in it, as before the `@` of an address.
fn shown(text: &str) -> String {
    if text.contains('@') { "a name and a password".to_owned() } else { format!("{text:?}") }
}

/// Standbys are known to the primary by their `application_name`, in which PostgreSQL replaces and cuts off what it
/// doesn't like. A member that it shows by another name could never be elected.
fn is_member_name(text: &str) -> bool {
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-');
    (1..=63).contains(&text.len()) && text.chars().all(allowed)
}

/// `host:port`, `[v6]:port`, or a host alone.
fn parse_address(text: &str, default_port: u16) -> Option<Address> {
    let text = text.trim().trim_start_matches("http://").trim_end_matches('/');
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !host.contains(':') || host.ends_with(']') => (host, parse_port(port)?),
        Some(_) | None => (text, default_port),
    };
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let host = if host == "*" || host.is_empty() { "0.0.0.0" } else { host };
    if host.contains(':') {
        let (address, _zone) = host.split_once('%').unwrap_or((host, ""));
        address.parse::<Ipv6Addr>().ok()?;
    }
    // A port alone would be taken for the name of a host.
    let is_a_host = !host.bytes().all(|byte| byte.is_ascii_digit());
    (!text.is_empty() && is_a_host).then(|| Address { host: host.to_owned(), port })
}

/// Of a service that others are to find: the port 0 would be another one each time.
fn parse_port(text: &str) -> Option<u16> {
    text.parse().ok().filter(|port| *port != 0)
}

/// `/NAMESPACE/SCOPE/`, with repeated slashes squeezed.
fn prefix(namespace: &str, scope: &str) -> String {
    let parts = namespace.split('/').chain([scope]).filter(|part| !part.is_empty());
    let mut prefix = String::from("/");
    parts.for_each(|part| {
        prefix.push_str(part);
        prefix.push('/');
    });
    prefix
}

/// With less every stop would be a kill, and the next start a recovery.
const STOP_SECONDS_MIN: u64 = 5;

/// In seconds.
const DAY: u64 = 86_400;

fn core_config(name: &str, dcs: &raw::Dcs, tags: &raw::Tags, wrong: &mut Wrong) -> Config {
    let mut ttl = dcs.ttl.unwrap_or(TTL_SECONDS);
    if ttl > TTL_SECONDS_MAX {
        wrong.push(format!("bootstrap.dcs.ttl: at most {TTL_SECONDS_MAX} s: a dead primary costs as long"));
        ttl = TTL_SECONDS_MAX;
    }
    let mut config = Config::new(Name::from(name), Span::secs(ttl));
    if ttl < 5 {
        config.demote_lead = Span(config.ttl.0 / 5);
    }
    if let Some(bytes) = dcs.maximum_lag_on_failover {
        config.lag_bytes_max = bytes;
    }
    match dcs.primary_start_timeout.or(dcs.master_start_timeout) {
        Some(0) => config.restarts_max = 0,
        Some(seconds) => config.start_patience = Span::secs(seconds.min(DAY)),
        None => {}
    }
    // By default long operations run for as long as they make progress.
    config.stop_patience = Span::secs(DAY);
    config.clone_patience = Span::secs(21 * DAY);
    if let Some(seconds @ 1..) = dcs.primary_stop_timeout.or(dcs.master_stop_timeout) {
        config.stop_patience = Span::secs(seconds.clamp(STOP_SECONDS_MIN, DAY));
    }
    (config.priority, config.sync_priority) = (tags.priority(), tags.sync_priority());
    (config.acks, config.chosen) = acks(dcs, wrong);
    config.health_age = config.default_health_age();
    config.sync_lag_max = dcs.maximum_lag_on_syncnode.unwrap_or(0).max(0).unsigned_abs();
    config.strict = dcs.synchronous_mode_strict.unwrap_or(false);
    config.failsafe = dcs.failsafe_mode.unwrap_or(true);
    config.forget_after = config.ttl.times(12);
    config.paused = dcs.pause.unwrap_or(false);
    if let Some(Err(why)) = dcs.pause_until.as_deref().map(crate::control::switchover::time) {
        wrong.push(format!("bootstrap.dcs.pause_until: {why}"));
    }
    if dcs.retry_timeout.is_some_and(|seconds| seconds < 1) {
        wrong.push("bootstrap.dcs.retry_timeout: must be at least 1");
    }
    if let Err(bad) = config.validate() {
        wrong.push(in_words_of_the_file(&bad));
    }
    config
}

/// How many standbys must have a commit before it is acknowledged, and whether these are always the same ones.
fn acks(dcs: &raw::Dcs, wrong: &mut Wrong) -> (usize, bool) {
    let count = dcs.synchronous_node_count.unwrap_or(1);
    if !(1..=100).contains(&count) {
        wrong.push("bootstrap.dcs.synchronous_node_count: 1 to 100; synchronous_mode: off lets commits wait for nobody");
    }
    let mode = dcs.synchronous_mode.as_deref().unwrap_or("off").to_ascii_lowercase();
    match mode.as_str() {
        "off" | "false" | "no" => (0, false),
        "on" | "true" | "yes" => (count, true),
        "quorum" => (count, false),
        _ => {
            wrong.push(format!("bootstrap.dcs.synchronous_mode: off, on or quorum, not {mode:?}"));
            (0, false)
        }
    }
}

/// The core's settings follow from a few keys; a mistake is told in terms of these.
fn in_words_of_the_file(bad: &ConfigError) -> String {
    let key = match bad.field {
        "ttl" | "stop_budget" | "beat_every" => "bootstrap.dcs.ttl",
        "store_patience" | "retry_after" => "bootstrap.dcs.retry_timeout",
        other => other,
    };
    format!("{key}: {}", bad.rule)
}

fn watchdog(given: raw::Watchdog, core: &Config, wrong: &mut Wrong) -> Option<Wish> {
    let mode = given.mode.as_deref().unwrap_or("off").to_ascii_lowercase();
    let required = match mode.as_str() {
        "off" | "false" | "no" | "disable" | "disabled" => return None,
        "automatic" | "auto" => false,
        "required" | "require" => true,
        _ => {
            wrong.push(format!("watchdog.mode: off, automatic or required, not {mode:?}"));
            return None;
        }
    };
    let device = given.device.filter(|device| !device.is_empty());
    let device = device.map_or_else(|| PathBuf::from("/dev/watchdog"), PathBuf::from);
    Some(Wish { device, authority: core.lease_duration().0, beyond: core.stop_budget.0, required })
}

fn keep(given: &raw::Aside, wrong: &mut Wrong) -> Keep {
    let mut keep = Keep::default();
    match given.keep {
        None => {}
        Some(0) => wrong.push("primacy.aside.keep: at least 1: the newest copy is never removed"),
        Some(count) => keep.count = count,
    }
    if let Some(text) = &given.max_age {
        match length_of_time(text) {
            Some(age) => keep.age = age,
            None => wrong.push(format!(
                "primacy.aside.max_age: seconds, or a number with s, min, h or d, not {text:?}"
            )),
        }
    }
    keep
}

/// How old the last proof may get that a primary does its work: 0, or a second and more.
fn health_age(text: &str, wrong: &mut Wrong) -> Option<Span> {
    let given = length_of_time(text).filter(|given| given.is_zero() || *given <= HEALTH_AGE_MAX);
    if given.is_none() {
        wrong.push(format!(
            "primacy.health_age: seconds, or a number with s or min, up to an hour; 0 for never; not {text:?}"
        ));
    }
    given.map(|given| Span::secs(given.as_secs()))
}

/// Seconds, or a number with a unit of PostgreSQL's.
pub fn length_of_time(text: &str) -> Option<Duration> {
    let digits = text.trim_end_matches(|c: char| !c.is_ascii_digit());
    let seconds = match text[digits.len()..].trim() {
        "" | "s" => 1,
        "min" => 60,
        "h" => 3_600,
        "d" => 86_400,
        _ => return None,
    };
    digits.parse::<u64>().ok()?.checked_mul(seconds).map(Duration::from_secs)
}

fn log_settings(log: &raw::Log, wrong: &mut Wrong) -> Log {
    let json = match log.r#type.as_deref() {
        None | Some("plain") => false,
        Some("json") => true,
        Some(other) => {
            wrong.push(format!("log.type: plain or json, not {other:?}"));
            false
        }
    };
    let level = match log.level.as_deref().map(str::to_ascii_uppercase).as_deref() {
        None | Some("INFO") => tracing::Level::INFO,
        Some("DEBUG") => tracing::Level::DEBUG,
        Some("WARNING" | "WARN") => tracing::Level::WARN,
        Some("ERROR" | "CRITICAL") => tracing::Level::ERROR,
        Some("TRACE") => tracing::Level::TRACE,
        Some(other) => {
            wrong.push(format!("log.level: DEBUG, INFO, WARNING or ERROR, not {other:?}"));
            tracing::Level::INFO
        }
    };
    let dir = log.dir.as_ref().filter(|dir| !dir.is_empty()).map(PathBuf::from);
    let files = dir.map(|dir| LogFiles {
        dir,
        count: log.file_num.unwrap_or(4),
        bytes: log.file_size.unwrap_or(25_000_000),
    });
    Log { json, level, files }
}
