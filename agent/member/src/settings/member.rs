//! The agent's validated settings, built from the file, the dynamic configuration and the environment.

use super::address::Endpoint;
use super::backup::{self, Backup, ConfiguredSecrets};
use super::client::{self, ClientOptions};
use super::commands::{self, CallbackCommands};
use super::errors::{Errors, Invalid};
use super::lenient::Notes;
use super::log::{self, Log};
use super::methods::{self, Method, Methods};
use super::parsed::{Parsed, member_name};
use super::pgbouncer::{self, PgBouncer};
use super::pki::{self, Pki};
use super::postgres::{self, Postgres};
use super::proxy::ProxySettings;
use super::rest::{self, Rest};
use super::section::Section;
use super::slots::{self, Slots};
use super::standby_cluster::StandbyCluster;
use super::store::StoreSettings;
use super::time::{DURATION_SYNTAX, parse_duration};
use super::unknown::KeyWarning;
use super::unsupported::{self, Prevents, Unsupported};
use super::watchdog::{self, WatchdogPolicy};
use super::{core_config, environment, etcd, keys, literals, managed_etcd, passwords, storage, store_choice};
use primacy_config::sites;
use primacy_core::policy::sites::CrossSite;
use primacy_core::policy::standby_cluster::timelines_to_skip;
use primacy_core::{Config, Name, Span};
use primacy_guard::watchdog::WatchdogConfig;
use primacy_postgres::RetentionPolicy;
use serde_json::{Value, json};
use std::ffi::OsString;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

/// The complete configuration of one member.
#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// The file or directory that they were read from.
    pub file: Option<PathBuf>,
    /// The cluster's name.
    pub scope: String,
    /// This member's name.
    pub name: Name,
    /// The zone or data center in which this host runs.
    pub site: Option<String>,
    /// The value of `synchronous_cross_site`.
    pub cross_site: CrossSite,
    /// The prefix of the cluster's keys in the store: `/NAMESPACE/SCOPE/`.
    pub prefix: String,
    /// How to connect to the store.
    pub store: StoreSettings,
    /// The REST API, as a server and as a client of other members.
    pub rest: Rest,
    /// Whether this node runs only etcd. `postgres` then holds placeholders.
    pub witness: bool,
    /// Whether these are the settings of a command without a member. `name`, the REST API's addresses and those of
    /// `postgres` then hold placeholders.
    pub client_only: bool,
    /// The local PostgreSQL instance.
    pub postgres: Postgres,
    /// Certificate renewal with the cluster CA, if there is one.
    pub pki: Option<Pki>,
    /// The PgBouncer instances to pause, repoint and resume.
    pub pgbouncer: Option<PgBouncer>,
    /// Options for creating a data directory.
    pub bootstrap: Bootstrap,
    /// The commands that restore a data directory from a backup.
    pub methods: Methods,
    /// The configuration of the failover protocol.
    pub core: Config,
    /// How long routes may lead writers to a former primary, which then ends its client sessions. Zero disables that.
    pub stale_route_timeout: Span,
    /// The bytes per second at which a candidate routinely loads the primary's pages; `None` without `primacy.warm_standbys`.
    pub warming_rate: Option<u64>,
    /// The repository and the schedule of managed backups; `None` without `primacy.backup`.
    pub backup: Option<Backup>,
    /// The secrets for that repository that the file has or refers to.
    pub backup_secrets: ConfiguredSecrets,
    /// The file with the keys of the proxies' poolers, besides those that the cluster CA provides.
    pub pooler_key_file: Option<PathBuf>,
    /// Whether the agent copies PostgreSQL's log to its standard output.
    pub forwards_postgres_log: bool,
    /// The file sets `primacy.suspend_timeout`.
    pub has_suspend_timeout: bool,
    /// Patroni's `loop_wait`: the interval of routine checks.
    pub loop_wait: Duration,
    /// The leader runs a rolling restart when a parameter needs one.
    pub automatic_restart: bool,
    /// A switchover may empty the unlogged tables without the operator's consent.
    pub expendable_unlogged_tables: bool,
    /// The member's tags, which are published unchanged in its member key.
    pub tags: Section,
    /// The dynamic configuration that the first primary writes to the store.
    pub dynamic: Section,
    /// The user's callbacks and hooks.
    pub callbacks: CallbackCommands,
    /// The proxy for clients.
    pub proxy: ProxySettings,
    /// Whether a proxy for other hosts must connect from another address than this member's.
    pub requires_proxy_source: bool,
    /// The agent's log.
    pub log: Log,
    /// The retention of quarantined data directories.
    pub aside: RetentionPolicy,
    /// Replication slots.
    pub slots: Slots,
    /// The upstream, if this is a standby cluster.
    pub standby_cluster: Option<StandbyCluster>,
    /// The watchdog device that resets the host if the guard cannot fence PostgreSQL.
    pub watchdog: Option<WatchdogConfig>,
    /// Whether that device may reset the host before the lease deadline.
    pub watchdog_policy: WatchdogPolicy,
    /// Addresses from which other members see this one connect, if its routing table does not show them.
    pub source_addresses: Vec<IpAddr>,
    /// Keys that are set, are not implemented and cannot safely be ignored.
    pub unsupported: Vec<Unsupported>,
    /// Known keys and environment variables that are set but have no effect.
    pub ignored: Vec<String>,
    /// Unknown and repeated keys, which are ignored.
    pub unknown: Vec<KeyWarning>,
    /// Errors that Patroni tolerates. A starting agent only logs them, but `validate`, a reload or a change of the
    /// dynamic configuration that introduces one is rejected.
    pub warnings: Vec<String>,
}

/// Extra options, each `name` or `name=value`, for the programs that create a data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bootstrap {
    /// For `initdb`.
    pub initdb: Vec<String>,
    /// For `pg_basebackup`.
    pub basebackup: Vec<String>,
}

impl Settings {
    /// The REST endpoint of the member that the configuration describes, if it describes one.
    pub fn own_endpoint(&self) -> Option<Endpoint> {
        (!self.client_only).then(|| self.rest.endpoint())
    }

    /// Treats [warnings](Settings::warnings) as errors, except the `tolerated` ones.
    ///
    /// # Errors
    /// One line for each warning.
    pub fn reject_warnings(&self, tolerated: impl Fn(&String) -> bool) -> Result<(), String> {
        let new: Vec<_> = self.warnings.iter().filter(|warning| !tolerated(warning)).cloned().collect();
        if new.is_empty() { Ok(()) } else { Err(new.join("\n")) }
    }

    /// Parses a configuration file, without a dynamic configuration or environment variables.
    ///
    /// # Errors
    /// Lists each error with its key.
    pub fn parse(yaml: &str) -> Result<Settings, Invalid> {
        Settings::read(yaml, None, std::iter::empty()).map(|(settings, _)| settings)
    }

    /// Parses a configuration file, which may be empty. `dynamic` replaces its `bootstrap.dcs`, and `variables`
    /// override single keys. Also returns the parsed document.
    ///
    /// # Errors
    /// Lists each error with its key.
    pub fn read(
        yaml: &str,
        dynamic: Option<&Section>,
        variables: impl Iterator<Item = (OsString, OsString)>,
    ) -> Result<(Settings, Value), Invalid> {
        Settings::read_for(yaml, dynamic, variables, None)
    }

    /// Like [`Settings::read`]. With the options of a `command`, a client configuration is enough.
    pub(super) fn read_for(
        yaml: &str,
        dynamic: Option<&Section>,
        variables: impl Iterator<Item = (OsString, OsString)>,
        command: Option<&ClientOptions>,
    ) -> Result<(Settings, Value), Invalid> {
        let Parsed { mut file, document, written, mut ignored, unknown, unknown_as_written } =
            Parsed::read(yaml, dynamic)?;
        let in_file = unsupported::in_dynamic(&written["bootstrap"]["dcs"]);
        let misspelled = unsupported::misspelled(&unknown_as_written);
        let applied = environment::apply(&mut file, variables).map_err(Invalid)?;
        let alternative =
            passwords::apply(&mut file, command.is_some(), &mut ignored).map_err(Invalid::one)?;
        let is_database = file.primacy.witness != Some(true) && !document["postgresql"]["data_dir"].is_null();
        let requires_proxy_source = file.primacy.require_proxy_source() && is_database;
        let client_only =
            command.map_or(Ok(false), |it| client::apply(&mut file, it)).map_err(Invalid::one)?;
        let mut unsupported = unsupported::in_document(&document);
        unsupported.extend(applied.ignored.iter().filter_map(|name| unsupported::in_variable(name)));
        // An unsupported key in the file's `bootstrap.dcs` prevents a bootstrap even if the dynamic
        // configuration has replaced that section, because the file still describes the cluster that the user
        // wants to create.
        for mut key in in_file.into_iter().chain(misspelled) {
            if !unsupported.contains(&key) {
                key.prevents = Prevents::Bootstrap;
                unsupported.push(key);
            }
        }
        ignored.extend(applied.ignored);
        let mut errors = Errors::default();
        // An address from the command line replaces the file's sections.
        let sections =
            if command.is_some_and(|it| it.names_store(client_only)) { &Value::Null } else { &document };
        let store = store_choice::other_than_etcd(&mut file, sections, &mut unsupported, &mut errors);
        let mut settings =
            build(file, store, &document, ignored, errors).map_err(|Invalid(mut errors)| {
                let joining = unsupported.iter().filter(|key| key.prevents == Prevents::Joining);
                errors.splice(..0, joining.map(ToString::to_string));
                // A misspelled key may be the reason why another one is missing.
                errors.extend(unknown.iter().filter(|key| key.is_mistake).map(ToString::to_string));
                if !applied.used.is_empty() {
                    errors.push(format!(
                        "(these environment variables override the file: {})",
                        applied.used.join(", ")
                    ));
                }
                Invalid(errors)
            })?;
        settings.rest.accept_alternative(alternative);
        settings.unknown = unknown;
        settings.requires_proxy_source = requires_proxy_source;
        settings.proxy.require_source(&document, requires_proxy_source, &settings.postgres.connect);
        settings.warnings.extend_from_slice(&settings.proxy.errors);
        settings.warnings.extend(settings.methods.problems());
        settings.warnings.append(&mut settings.slots.warnings);
        settings.warnings.extend(literals::unusable_passwords(&settings.postgres));
        settings.unsupported = unsupported;
        settings.client_only = client_only;
        Ok((settings, document))
    }
}

/// `store` is `None` for etcd.
fn build(
    mut file: keys::File,
    store: Option<StoreSettings>,
    document: &Value,
    mut ignored: Vec<String>,
    mut errors: Errors,
) -> Result<Settings, Invalid> {
    let mut notes = Notes::default();
    let managed = managed_etcd::prepare(&mut file, document, &mut errors);
    let callbacks = commands::config(&file, &mut errors);
    let (scope, name) = scope_and_name(&file, &mut errors);
    let prefix = prefix(file.namespace(), &scope);
    let site = sites::site(&file, &mut errors);
    let mut methods = methods::config(&file, document, &mut errors);
    let mut core = core_config::config(&name, &file, &mut errors);
    let rest = rest::config(file.restapi, file.ctl, &mut errors, &mut notes);
    let store =
        store.unwrap_or_else(|| etcd::config(file.etcd3, file.etcd, managed, &mut errors, &mut notes));
    let sections = [&file.postgresql.basebackup, &file.bootstrap.dcs.postgresql.basebackup];
    let basebackup = basebackup_options(sections, &mut ignored);
    let log = log::config(&file.log, &mut errors, &mut notes);
    let source_addresses = source_addresses(&file.primacy.source_addresses, &mut errors);
    let pki = pki::config(file.primacy.tls.as_ref(), &mut errors);
    let pgbouncer = pgbouncer::config(file.primacy.pgbouncer.as_ref(), &mut errors);
    let aside = retention(&file.primacy.aside, &mut errors);
    let watchdog = watchdog::device(&file.watchdog, &core, &mut errors);
    let mut warnings = file.tags.contradictions();
    let watchdog_policy = watchdog::policy(&file.watchdog, &mut warnings, &mut errors);
    let postgres = postgres::config(file.postgresql, &file.bootstrap, &mut errors, &mut notes);
    let mut postgres = storage::config(&file.primacy, postgres, &mut errors);
    postgres.commit_library = file.primacy.commit_library();
    let backup = backup::apply(
        &file.bootstrap,
        pki.as_ref(),
        &scope,
        (&mut postgres, &mut methods),
        &mut warnings,
        &mut errors,
    );
    let slots = slots::config(&file.bootstrap.dcs, core.acks > 0, &mut postgres, &mut ignored, &mut errors);
    let dcs = &file.bootstrap.dcs;
    let standby_cluster = super::standby_cluster::config(&dcs.standby_cluster, &mut postgres, &mut errors);
    let stale_route_timeout = stale_route_timeout(dcs.primacy.stale_route_timeout(), &mut errors);
    let warming_rate = warming_rate(&dcs.primacy, &mut errors);
    let cross_site = sites::cross_site(dcs, &mut errors);
    core.timelines_to_skip = timelines_to_skip(&scope, &core.me);
    core.bootstrap_from_backup = methods.bootstrap.is_some();
    core.clone_without_leader = methods.replica.iter().any(Method::needs_no_leader);
    literals::check_names(&postgres, &mut errors);
    if let Some(managed) = &store.managed {
        managed_etcd::check(managed, &postgres, &rest, &mut errors);
    }
    if !errors.0.is_empty() {
        return Err(Invalid(errors.0));
    }
    Ok(Settings {
        file: None,
        prefix,
        scope,
        name: name.as_str().into(),
        site,
        cross_site,
        store,
        rest,
        witness: file.primacy.witness == Some(true),
        client_only: false,
        postgres,
        pki,
        pgbouncer,
        bootstrap: Bootstrap { initdb: file.bootstrap.initdb.list(), basebackup },
        dynamic: initial_dynamic(document, &core, file.bootstrap.dcs.loop_wait().max(1)),
        core,
        stale_route_timeout,
        warming_rate,
        backup,
        forwards_postgres_log: file.primacy.forward_postgres_log(),
        pooler_key_file: file.primacy.pooler_key_file.as_str().map(PathBuf::from),
        backup_secrets: backup::secrets(file.primacy.backup_secrets),
        loop_wait: Duration::from_secs(file.bootstrap.dcs.loop_wait().max(1)),
        tags: document["tags"].as_object().cloned().unwrap_or_default(),
        automatic_restart: file.bootstrap.dcs.primacy.automatic_restart(),
        expendable_unlogged_tables: file.bootstrap.dcs.primacy.expendable_unlogged_tables(),
        callbacks,
        proxy: ProxySettings::read(&file.proxy),
        requires_proxy_source: false,
        has_suspend_timeout: file.primacy.suspend_timeout.is_some(),
        log,
        aside,
        methods,
        slots,
        standby_cluster,
        watchdog,
        watchdog_policy,
        source_addresses,
        unsupported: Vec::new(),
        unknown: Vec::new(),
        ignored: [ignored, notes.ignored].concat(),
        warnings: [warnings, notes.warnings, super::tags::problems(&document["tags"])].concat(),
    })
}

fn scope_and_name(file: &keys::File, errors: &mut Errors) -> (String, String) {
    let scope = errors.required("scope", file.scope.clone());
    if scope.contains('/') {
        errors.push("scope: must not contain a slash, because it is part of the keys in the store");
    }
    let name = member_name(file, errors);
    if name.eq_ignore_ascii_case(primacy_postgres::PLACEHOLDER_STANDBY) {
        errors.push(format!("name: {name:?} is reserved for synchronous_standby_names; choose another name"));
    }
    (scope, name)
}

/// `bootstrap.dcs`, with defaults for the keys that Patroni's tools expect to find.
fn initial_dynamic(document: &Value, core: &Config, loop_wait: u64) -> Section {
    let mut dynamic = document["bootstrap"]["dcs"].as_object().cloned().unwrap_or_default();
    let defaults = [
        ("ttl", core.ttl.0 / 1_000_000),
        ("loop_wait", loop_wait),
        ("maximum_lag_on_failover", core.lag_bytes_max),
    ];
    for (key, value) in defaults {
        dynamic.entry(key).or_insert(json!(value));
    }
    dynamic
}

fn stale_route_timeout(text: &str, errors: &mut Errors) -> Span {
    let micros = parse_duration(text).and_then(|timeout| u64::try_from(timeout.as_micros()).ok());
    if micros.is_none() {
        errors.push(format!(
            "bootstrap.dcs.primacy.stale_route_timeout: expected {DURATION_SYNTAX}, found {text:?}"
        ));
    }
    micros.map_or(Span::ZERO, Span)
}

fn warming_rate(given: &keys::DynamicPrimacy, errors: &mut Errors) -> Option<u64> {
    let megabytes = given.warm_rate_mb();
    if !(1..=100_000).contains(&megabytes) {
        errors.push(format!(
            "bootstrap.dcs.primacy.warm_rate_mb: expected 1 to 100000 megabytes per second, found {megabytes}"
        ));
        return None;
    }
    if given.warm_standbys() { Some(megabytes << 20) } else { None }
}

fn source_addresses(texts: &[String], errors: &mut Errors) -> Vec<IpAddr> {
    let parse = |text: &String| {
        let problem = format!("primacy.source_addresses: expected a single IP address, found {text:?}");
        text.parse().inspect_err(|_| errors.push(problem)).ok()
    };
    texts.iter().filter_map(parse).collect()
}

/// The extra options for `pg_basebackup` from the first section that has any. Options that the agent sets itself are
/// added to `ignored` instead.
fn basebackup_options(sections: [&keys::Options; 2], ignored: &mut Vec<String>) -> Vec<String> {
    const SET_BY_AGENT: [&str; 14] = [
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
    let options = sections.map(keys::Options::list).into_iter().find(|options| !options.is_empty());
    let name = |option: &String| option.split('=').next().unwrap_or_default().to_owned();
    let is_reserved = |option: &String| SET_BY_AGENT.contains(&name(option).as_str());
    let (reserved, others): (Vec<_>, Vec<_>) = options.into_iter().flatten().partition(is_reserved);
    // Only the name is reported, because the value may be a secret.
    ignored.extend(reserved.iter().map(|option| format!("postgresql.basebackup.{}", name(option))));
    others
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

fn retention(given: &keys::Aside, errors: &mut Errors) -> RetentionPolicy {
    let mut keep = RetentionPolicy::default();
    match given.keep() {
        0 => errors.push("primacy.aside.keep: must be at least 1, because the newest quarantined data directory is always kept"),
        count => keep.count = count,
    }
    let text = given.max_age();
    match parse_duration(text) {
        Some(age) => keep.age = age,
        None => errors.push(format!("primacy.aside.max_age: expected {DURATION_SYNTAX}, found {text:?}")),
    }
    keep
}

/// Succeeds if there is no problem.
///
/// # Errors
/// One line for each problem.
pub fn refuse(problems: impl IntoIterator<Item: ToString>) -> anyhow::Result<()> {
    let lines: Vec<_> = problems.into_iter().map(|problem| problem.to_string()).collect();
    if lines.is_empty() { Ok(()) } else { Err(anyhow::Error::msg(lines.join("\n"))) }
}
