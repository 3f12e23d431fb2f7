//! The `postgresql` section: the local instance's paths, addresses, roles and parameters.

use super::address::{Address, address, connect_address, parse_port};
use super::errors::Errors;
use super::keys;
use super::known::RECOVERY;
use super::lenient::Notes;
use super::programs::{self, Programs};
use crate::host::{directories, majors};
use primacy_core::policy::reclone_space::Consent;
use primacy_postgres::Version;
use primacy_tls::Secret;
use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

/// Overrides that apply only to a primary or only to a standby.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForRole {
    /// Parameters that override the common ones.
    pub parameters: BTreeMap<String, String>,
    /// The lines of `pg_hba.conf`; if empty, the common ones apply.
    pub hba: Vec<String>,
    /// The lines of `pg_ident.conf`; if empty, the common ones apply.
    pub ident: Vec<String>,
}

/// The settings of the local PostgreSQL instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Postgres {
    /// `listen_addresses`, comma separated.
    pub listen_addresses: String,
    /// The address that other members and clients connect to.
    pub connect: Address,
    /// The address of a connection pooler in front of it, if any.
    pub proxy: Option<Address>,
    /// The port that it listens on.
    pub port: u16,
    /// The data directory.
    pub data_dir: PathBuf,
    /// `primacy.run_dir`; see [`Postgres::run_dir`] for the directory in effect.
    pub run_dir: Option<PathBuf>,
    /// The directory on another volume to which quarantined data is moved when a clone needs its space.
    pub aside_dir: Option<PathBuf>,
    /// The quarantined data that may be deleted when a clone needs its space.
    pub delete_for_space: Consent,
    /// `primacy.disk_reserve_mb`, in bytes.
    pub disk_reserve: u64,
    /// PostgreSQL is started with the commit library.
    pub commit_library: bool,
    /// The directory of PostgreSQL's programs; `None` to search for them.
    pub bin_dir: Option<PathBuf>,
    /// How those programs are run.
    pub programs: Programs,
    /// The database the agent connects to.
    pub database: String,
    /// `postgresql.conf` as it was under Patroni, if that lay outside of the data directory or had another name.
    pub former_conf: Option<PathBuf>,
    /// The role that the agent connects as.
    pub superuser: Login,
    /// The role that standbys connect as.
    pub replication: Login,
    /// The role that `pg_rewind` connects as.
    pub rewind: Login,
    /// Server parameters, with lowercase names.
    pub parameters: BTreeMap<String, String>,
    /// The lines of `pg_hba.conf`. If empty, the agent does not replace the user's lines.
    pub hba: Vec<String>,
    /// Whether this member's own `postgresql` section has lines for `pg_hba.conf`.
    pub has_local_hba: bool,
    /// The lines of `pg_hba.conf` after `initdb`.
    pub bootstrap_hba: Vec<String>,
    /// The lines of `pg_ident.conf`. If empty, the agent does not replace the user's lines.
    pub ident: Vec<String>,
    /// Overrides for a primary.
    pub primary: ForRole,
    /// Overrides for a standby.
    pub replica: ForRole,
    /// The overrides for the leader of a standby cluster.
    pub standby_leader: ForRole,
    /// The command that fetches a WAL file from the archive, if any.
    pub restore_command: Option<String>,
    /// A file that replaces the data directory's original `postgresql.conf` as the base configuration.
    pub custom_conf: Option<PathBuf>,
}

impl Postgres {
    /// The path of the run directory. It is the same for every user, and need not exist.
    pub fn run_dir(&self) -> PathBuf {
        directories::locate_run_dir(&self.data_dir, self.run_dir.as_deref())
    }

    /// The user's base configuration file, unless it is in the data directory. `NAME.base.conf` is preferred,
    /// because Patroni renames the original file to that.
    pub fn own_conf(&self) -> Option<PathBuf> {
        let resolved = |path: &PathBuf| path.canonicalize().ok();
        let ours = resolved(&self.data_dir.join("postgresql.conf"));
        let former = self.former_conf.as_ref().filter(|path| ours.is_none() || resolved(path) != ours);
        let mut former = former.into_iter().flat_map(|path| [path.with_extension("base.conf"), path.clone()]);
        self.custom_conf
            .as_deref()
            .map(primacy_postgres::layout::after_unregistration)
            .or_else(|| former.find(|path| path.exists()))
    }

    /// Finds the directory of PostgreSQL's programs. After a major upgrade, the data's version takes precedence over `bin_dir`.
    ///
    /// # Errors
    /// If a required program is missing.
    pub fn find_bin_dir(&self) -> anyhow::Result<PathBuf> {
        let data = Version::of_data(&self.data_dir).ok();
        match (self.configured_bin_dir(), data) {
            (Ok(dir), Some(data)) if majors::of_programs(&dir).is_some_and(|own| own < data) => {
                Ok(self.find_programs(data, None).unwrap_or(dir))
            }
            // The old version may have been uninstalled.
            (Err(error), _) => majors::recorded(&self.run_dir(), data)
                .and_then(|dir| self.complete_programs(&dir).ok())
                .ok_or(error),
            (configured, _) => configured,
        }
    }

    fn configured_bin_dir(&self) -> anyhow::Result<PathBuf> {
        directories::find_bin_dir(self.bin_dir.as_deref(), &self.data_dir, &self.programs.names)
    }

    fn complete_programs(&self, dir: &Path) -> anyhow::Result<PathBuf> {
        directories::find_bin_dir(Some(dir), &self.data_dir, &self.programs.names)
    }

    /// Finds the programs of one major version, first in the `given` directory. This blocks.
    ///
    /// # Errors
    /// If they are not installed.
    pub fn find_programs(&self, version: Version, given: Option<&Path>) -> anyhow::Result<PathBuf> {
        let others = majors::candidates(version, &self.run_dir(), self.configured_bin_dir().ok().as_deref());
        let candidates: Vec<_> = given.map(Path::to_owned).into_iter().chain(others).collect();
        let found = candidates.iter().find(|dir| majors::of_programs(dir) == Some(version));
        self.complete_programs(found.ok_or_else(|| {
            let places: std::collections::BTreeSet<_> =
                candidates.iter().map(|dir| dir.to_string_lossy()).collect();
            anyhow::anyhow!("PostgreSQL {version} is in none of {}", Vec::from_iter(places).join(", "))
        })?)
    }

    /// The superuser, replication and rewind roles, in this order.
    pub fn logins(&self) -> [&Login; 3] {
        [&self.superuser, &self.replication, &self.rewind]
    }
}

/// A PostgreSQL role and its password.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Login {
    /// Its key in `postgresql.authentication`.
    pub purpose: &'static str,
    /// The role.
    pub username: String,
    /// Its password.
    pub password: Option<String>,
    /// The libpq options, such as `sslmode`, for connections to other members.
    pub connection: Vec<(&'static str, String)>,
    /// `sslpassword`, which must not become part of a connection string.
    pub key_password: Option<Secret>,
    /// `sslnegotiation: direct`, which libpq knows only from PostgreSQL 17.
    pub direct_tls: bool,
}

impl Login {
    /// Where the agent keeps the decrypted client key.
    pub fn decrypted_key(&self, run_dir: &Path) -> PathBuf {
        run_dir.join(format!("{}.key", self.purpose))
    }

    /// The libpq options, with the decrypted key in place of an encrypted one.
    pub fn libpq_options(&self, run_dir: &Path) -> Vec<(&'static str, String)> {
        let mut options = self.connection.clone();
        let key = self.decrypted_key(run_dir);
        if self.key_password.is_some() && key.exists() {
            options.retain(|(option, _)| *option != "sslkey");
            options.push(("sslkey", key.to_string_lossy().into_owned()));
        }
        options
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.username, self.connection)
    }
}

/// Merges the member's `own` section over the cluster-wide one.
pub(super) fn config(
    own: keys::Postgresql,
    bootstrap: &keys::Bootstrap,
    errors: &mut Errors,
    notes: &mut Notes,
) -> Postgres {
    let all = &bootstrap.dcs.postgresql;
    let programs = programs::config(&own, all, notes);
    let mut parameters = merged([&all.parameters, &own.parameters], errors);
    let recovery = all.recovery_conf.iter().chain(&own.recovery_conf);
    let recovery = recovery.filter(|(name, _)| RECOVERY.contains(&name.as_str()));
    parameters.extend(recovery.filter_map(|(name, value)| Some((name.clone(), value.clone()?))));
    let restore_command = parameters.remove("restore_command").filter(|command| !command.trim().is_empty());
    let hba = first_given([&own.pg_hba, &all.pg_hba]);
    let has_local_hba = !first_given([&own.pg_hba, &own.pg_hba_primary, &own.pg_hba_replica]).is_empty();
    let bootstrap_hba = if own.pg_hba.is_empty() { bootstrap.pg_hba.clone() } else { Vec::new() };
    let ident = first_given([&own.pg_ident, &all.pg_ident]);
    let (primary, replica) = by_role(&own, all, errors);
    let standby_leader = ForRole {
        parameters: for_role([&all.parameters_standby_leader, &own.parameters_standby_leader], errors),
        hba: first_given([&own.pg_hba_standby_leader, &all.pg_hba_standby_leader]),
        ident: first_given([&own.pg_ident_standby_leader, &all.pg_ident_standby_leader]),
    };
    let postgres = postgres(own, programs, parameters, hba, errors, notes);
    Postgres {
        has_local_hba,
        bootstrap_hba,
        ident,
        primary,
        replica,
        standby_leader,
        restore_command,
        ..postgres
    }
}

/// Merges two sets of parameters; the second takes precedence, and a null value removes a parameter.
fn merged(sections: [&keys::Parameters; 2], errors: &mut Errors) -> BTreeMap<String, String> {
    // PostgreSQL ignores the case of names.
    let given: BTreeMap<_, _> =
        sections.into_iter().flatten().map(|(name, value)| (name.to_ascii_lowercase(), value)).collect();
    let given = given.into_iter().filter_map(|(name, value)| Some((name, value.clone()?)));
    let mut parameters: BTreeMap<_, _> = given.collect();
    parameters.iter().for_each(|(name, value)| check_parameter(name, value, errors));
    // PostgreSQL 13 replaced `wal_keep_segments` with `wal_keep_size`, but many older configurations still set it.
    match parameters.remove("wal_keep_segments").map(|count| count.parse::<u32>()) {
        Some(Ok(count)) => {
            parameters.entry("wal_keep_size".to_owned()).or_insert(format!("{}MB", u64::from(count) * 16));
        }
        Some(Err(_)) => {
            errors.push("postgresql.parameters.wal_keep_segments: expected a non-negative integer")
        }
        None => {}
    }
    parameters
}

/// Rejects a parameter that would not be exactly one assignment in `postgresql.conf`.
fn check_parameter(name: &str, value: &str, errors: &mut Errors) {
    let is_letter = |c: char| c.is_alphabetic() || c == '_';
    let is_word =
        |word: &str| word.starts_with(is_letter) && word.chars().all(|c| is_letter(c) || c.is_ascii_digit());
    if !name.split('.').all(is_word) {
        errors.push(format!(
            "postgresql.parameters: {name:?} is not a parameter name; use letters, digits, _ and ."
        ));
    } else if value.contains('\0') {
        errors.push(format!("postgresql.parameters.{name}: remove the NUL character from the value"));
    }
}

/// The overrides for a primary and for a standby.
fn by_role(own: &keys::Postgresql, all: &keys::DcsPostgresql, errors: &mut Errors) -> (ForRole, ForRole) {
    let primary = ForRole {
        parameters: for_role([&all.parameters_primary, &own.parameters_primary], errors),
        hba: first_given([&own.pg_hba_primary, &all.pg_hba_primary]),
        ident: first_given([&own.pg_ident_primary, &all.pg_ident_primary]),
    };
    let replica = ForRole {
        parameters: for_role([&all.parameters_replica, &own.parameters_replica], errors),
        hba: first_given([&own.pg_hba_replica, &all.pg_hba_replica]),
        ident: first_given([&own.pg_ident_replica, &all.pg_ident_replica]),
    };
    (primary, replica)
}

/// Merges role-specific parameters, and rejects those that must be the same for both roles.
fn for_role(sections: [&keys::Parameters; 2], errors: &mut Errors) -> BTreeMap<String, String> {
    let parameters = merged(sections, errors);
    for name in
        ["archive_library", "restore_command"].into_iter().filter(|name| parameters.contains_key(*name))
    {
        errors.push(format!("{name}: cannot be set for one role; move it to postgresql.parameters"));
    }
    parameters
}

/// The first list that is not empty.
fn first_given<const N: usize>(lists: [&Vec<String>; N]) -> Vec<String> {
    lists.into_iter().find(|list| !list.is_empty()).cloned().unwrap_or_default()
}

fn postgres(
    section: keys::Postgresql,
    programs: Programs,
    parameters: BTreeMap<String, String>,
    hba: Vec<String>,
    errors: &mut Errors,
    notes: &mut Notes,
) -> Postgres {
    let name = section.config_base_name().to_owned();
    let database = section.database().to_owned();
    let listen = errors.required("postgresql.listen", section.listen);
    let data_dir = errors.required("postgresql.data_dir", section.data_dir);
    let data_dir = absolute(Some(data_dir)).unwrap_or_default();
    let former_conf = absolute(section.config_dir).as_ref().unwrap_or(&data_dir).join(format!("{name}.conf"));
    let former_conf = Some(former_conf).filter(|path| *path != data_dir.join("postgresql.conf"));
    let (addresses, port) = listen.rsplit_once(':').unwrap_or((&listen, "5432"));
    let port = parse_port(port).unwrap_or_else(|| {
        errors.push(format!("postgresql.listen: expected host[,host...]:port, found {listen:?}"));
        5432
    });
    let addresses = if addresses.trim().is_empty() && !listen.is_empty() { "*" } else { addresses };
    let first = address("postgresql.listen", addresses.split(',').next().unwrap_or_default(), port, errors);
    let connect = connect_address("postgresql.connect_address", section.connect_address, &first, errors);
    let proxy = section.proxy_address.filter(|text| !text.is_empty());
    let proxy = proxy.map(|text| address("postgresql.proxy_address", &text, port, errors));
    let custom_conf = section.custom_conf.filter(|path| !path.is_empty()).map(PathBuf::from);
    if custom_conf.as_ref().is_some_and(|path| !path.is_absolute()) {
        errors.push("postgresql.custom_conf: must be an absolute path");
    }
    let service = programs.kerberos_service.as_deref();
    let [superuser, replication, rewind] = logins(section.authentication, service, errors, notes);
    Postgres {
        listen_addresses: without_brackets(addresses),
        connect,
        proxy,
        port,
        data_dir,
        run_dir: None,
        aside_dir: None,
        delete_for_space: Consent::Never,
        disk_reserve: 0,
        commit_library: true,
        bin_dir: absolute(section.bin_dir),
        programs,
        database,
        former_conf,
        superuser,
        replication,
        rewind,
        parameters,
        hba,
        has_local_hba: false,
        bootstrap_hba: Vec::new(),
        ident: Vec::new(),
        primary: ForRole::default(),
        replica: ForRole::default(),
        standby_leader: ForRole::default(),
        restore_command: None,
        custom_conf,
    }
}

/// The values that libpq accepts for its enumerated options.
const CHOICES: [(&str, &[&str]); 3] = [
    ("sslmode", &["disable", "allow", "prefer", "require", "verify-ca", "verify-full"]),
    ("gssencmode", &["disable", "prefer", "require"]),
    ("channel_binding", &["disable", "prefer", "require"]),
];

/// The superuser, replication and rewind roles.
fn logins(
    given: keys::Authentication,
    kerberos_service: Option<&str>,
    errors: &mut Errors,
    notes: &mut Notes,
) -> [Login; 3] {
    let password = given.superuser.password.clone();
    let postgres = Login { username: "postgres".to_owned(), password, ..Login::default() };
    let superuser = login(given.superuser, "superuser", postgres, errors, notes);
    let replication = login(given.replication, "replication", superuser.clone(), errors, notes);
    let rewind = login(given.rewind, "rewind", superuser.clone(), errors, notes);
    [superuser, replication, rewind].map(|mut login| {
        login.connection.extend(kerberos_service.map(|service| ("krbsrvname", service.to_owned())));
        login
    })
}

/// Reads `postgresql.authentication.NAME`. `default` supplies the credentials if there is no user name, and the
/// connection options if there are none.
fn login(
    mut role: keys::Role,
    name: &'static str,
    default: Login,
    errors: &mut Errors,
    notes: &mut Notes,
) -> Login {
    let given = keys::Role::CONNECTION.into_iter().filter_map(|key| Some((key, role.key(key)?.take()?)));
    let connection: Vec<_> = given.filter(|(_, value)| !value.is_empty()).collect();
    for (key, value) in &connection {
        let choices = CHOICES.iter().find(|(option, _)| option == key).map(|(_, choices)| *choices);
        if let Some(choices) = choices.filter(|choices| !choices.contains(&value.as_str())) {
            let choices = choices.join(", ");
            errors.push(format!(
                "postgresql.authentication.{name}.{key}: expected one of {choices}, found {value:?}"
            ));
        }
    }
    let mut login = match connection.is_empty() {
        true => Login { purpose: name, ..default },
        false => Login { purpose: name, connection, key_password: None, direct_tls: false, ..default },
    };
    if let Some(username) = role.username {
        login.username = username;
        login.password = role.password;
    }
    login.key_password = role.sslpassword.filter(|text| !text.is_empty()).map(Secret).or(login.key_password);
    let requires_tls = |(key, mode): &(&str, String)| {
        *key == "sslmode" && ["require", "verify-ca", "verify-full"].contains(&mode.as_str())
    };
    match role.sslnegotiation.as_deref() {
        None | Some("") => {}
        Some("postgres") => login.direct_tls = false,
        Some("direct") if login.connection.iter().any(requires_tls) => login.direct_tls = true,
        Some(_) => notes.invalid(
            &format!("postgresql.authentication.{name}.sslnegotiation"),
            "postgres, or direct with an sslmode of require or stricter",
        ),
    }
    login
}

/// Resolves a path against the working directory; `None` if it is missing or empty.
fn absolute(path: Option<String>) -> Option<PathBuf> {
    std::path::absolute(path?).ok()
}

/// Removes the brackets around IPv6 addresses, which `listen_addresses` does not accept.
fn without_brackets(addresses: &str) -> String {
    let bare = |address: &str| match address.trim().strip_prefix('[').and_then(|rest| rest.strip_suffix(']'))
    {
        Some(address) => address.to_owned(),
        None => address.trim().to_owned(),
    };
    addresses.split(',').map(bare).collect::<Vec<_>>().join(",")
}
