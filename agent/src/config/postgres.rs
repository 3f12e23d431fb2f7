//! The local PostgreSQL: where it is, who connects to it, and its settings.

use super::{Address, Wrong, literals, parse_port, raw};
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

/// What one role gets in the place of what both have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForRole {
    /// Server settings, over the others.
    pub parameters: BTreeMap<String, String>,
    /// All lines of `pg_hba.conf`, if there are any.
    pub hba: Vec<String>,
    /// All lines of `pg_ident.conf`, if there are any.
    pub ident: Vec<String>,
}

/// The local PostgreSQL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Postgres {
    /// `listen_addresses`, comma separated.
    pub listen_addresses: String,
    /// Where others find it.
    pub connect: Address,
    /// Where clients find a pool in front of it, if there is one.
    pub proxy: Option<Address>,
    /// Its port here.
    pub port: u16,
    /// The data directory.
    pub data_dir: PathBuf,
    /// Where its programs are; on the `PATH` if none.
    pub bin_dir: Option<PathBuf>,
    /// The database the agent connects to.
    pub database: String,
    /// `postgresql.conf` as it was under Patroni, if that lay outside of the data directory or had another name.
    pub former_conf: Option<PathBuf>,
    /// Who the agent is.
    pub superuser: Login,
    /// Who a standby is.
    pub replication: Login,
    /// Who reads another member's files for `pg_rewind`.
    pub rewind: Login,
    /// Server settings.
    pub parameters: BTreeMap<String, String>,
    /// The lines of `pg_hba.conf`, if it is the agent's to write.
    pub hba: Vec<String>,
    /// Whether this member's own `postgresql` section has lines for `pg_hba.conf`.
    pub has_local_hba: bool,
    /// The lines of `pg_hba.conf` after `initdb`.
    pub bootstrap_hba: Vec<String>,
    /// The lines of `pg_ident.conf`, if it is the agent's to write.
    pub ident: Vec<String>,
    /// What is different while this member leads.
    pub primary: ForRole,
    /// What is different while it follows.
    pub replica: ForRole,
    /// What fetches a file of WAL from the archive, if there is one.
    pub restore_command: Option<String>,
    /// A file of the user's with settings, in place of what the data directory came with.
    pub custom_conf: Option<PathBuf>,
}

impl Postgres {
    /// The user's own settings, unless they are in the data directory. Patroni has renamed the file that it found.
    pub fn own_conf(&self) -> Option<PathBuf> {
        let resolved = |path: &PathBuf| path.canonicalize().ok();
        let ours = resolved(&self.data_dir.join("postgresql.conf"));
        let former = self.former_conf.as_ref().filter(|path| ours.is_none() || resolved(path) != ours);
        let mut former = former.into_iter().flat_map(|path| [path.with_extension("base.conf"), path.clone()]);
        self.custom_conf.clone().or_else(|| former.find(|path| path.exists()))
    }

    /// Of superuser, replication and rewind.
    pub fn logins(&self) -> [&Login; 3] {
        [&self.superuser, &self.replication, &self.rewind]
    }
}

/// A PostgreSQL role and its password.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    /// The role.
    pub username: String,
    /// Its password.
    pub password: Option<String>,
    /// How other members' servers are reached, as libpq has it: `sslmode` and its like.
    pub connection: Vec<(&'static str, String)>,
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.username, self.connection)
    }
}

/// Reads the member's `own` section, over what is said for all members.
pub(super) fn config(own: raw::Postgresql, bootstrap: &raw::Bootstrap, wrong: &mut Wrong) -> Postgres {
    let all = &bootstrap.dcs.postgresql;
    let mut parameters = merged([&all.parameters, &own.parameters], wrong);
    let recovery = all.recovery_conf.iter().chain(&own.recovery_conf);
    let recovery = recovery.filter(|(name, _)| RECOVERY.contains(&name.as_str()));
    parameters.extend(recovery.filter_map(|(name, value)| Some((name.clone(), value.clone()?))));
    let restore_command = parameters.remove("restore_command").filter(|command| !command.trim().is_empty());
    let hba = first_given([&own.pg_hba, &all.pg_hba]);
    let has_local_hba = !first_given([&own.pg_hba, &own.pg_hba_primary, &own.pg_hba_replica]).is_empty();
    let bootstrap_hba = if own.pg_hba.is_empty() { bootstrap.pg_hba.clone() } else { Vec::new() };
    let ident = first_given([&own.pg_ident, &all.pg_ident]);
    let (primary, replica) = by_role(&own, all, wrong);
    let postgres = postgres(own, parameters, hba, wrong);
    literals::check_names(&postgres, wrong);
    Postgres { has_local_hba, bootstrap_hba, ident, primary, replica, restore_command, ..postgres }
}

/// Of `recovery_conf`, what isn't the agent's to say. They are settings like others.
pub(super) const RECOVERY: &[&str] =
    &["restore_command", "recovery_min_apply_delay", "archive_cleanup_command", "recovery_end_command"];

/// Settings of PostgreSQL, those in a later section over the ones before.
fn merged(sections: [&raw::Parameters; 2], wrong: &mut Wrong) -> BTreeMap<String, String> {
    // PostgreSQL ignores the case of names.
    let given: BTreeMap<_, _> =
        sections.into_iter().flatten().map(|(name, value)| (name.to_ascii_lowercase(), value)).collect();
    let given = given.into_iter().filter_map(|(name, value)| Some((name, value.clone()?)));
    let mut parameters: BTreeMap<_, _> = given.collect();
    parameters.iter().for_each(|(name, value)| literals::check_parameter(name, value, wrong));
    // PostgreSQL 13 has dropped it, and most clusters that are older still say it.
    match parameters.remove("wal_keep_segments").map(|count| count.parse::<u32>()) {
        Some(Ok(count)) => {
            parameters.entry("wal_keep_size".to_owned()).or_insert(format!("{}MB", u64::from(count) * 16));
        }
        Some(Err(_)) => wrong.push("postgresql.parameters.wal_keep_segments: expected a whole number"),
        None => {}
    }
    parameters
}

/// What a primary gets, and a standby.
fn by_role(own: &raw::Postgresql, all: &raw::DcsPostgresql, wrong: &mut Wrong) -> (ForRole, ForRole) {
    let primary = ForRole {
        parameters: for_role([&all.parameters_primary, &own.parameters_primary], wrong),
        hba: first_given([&own.pg_hba_primary, &all.pg_hba_primary]),
        ident: first_given([&own.pg_ident_primary, &all.pg_ident_primary]),
    };
    let replica = ForRole {
        parameters: for_role([&all.parameters_replica, &own.parameters_replica], wrong),
        hba: first_given([&own.pg_hba_replica, &all.pg_hba_replica]),
        ident: first_given([&own.pg_ident_replica, &all.pg_ident_replica]),
    };
    (primary, replica)
}

/// Settings of PostgreSQL for one role.
fn for_role(sections: [&raw::Parameters; 2], wrong: &mut Wrong) -> BTreeMap<String, String> {
    let parameters = merged(sections, wrong);
    for name in
        ["archive_library", "restore_command"].into_iter().filter(|name| parameters.contains_key(*name))
    {
        wrong.push(format!("{name}: not for a role alone, but among postgresql.parameters"));
    }
    parameters
}

/// The first list that has something in it.
fn first_given<const N: usize>(lists: [&Vec<String>; N]) -> Vec<String> {
    lists.into_iter().find(|list| !list.is_empty()).cloned().unwrap_or_default()
}

fn postgres(
    section: raw::Postgresql,
    parameters: BTreeMap<String, String>,
    hba: Vec<String>,
    wrong: &mut Wrong,
) -> Postgres {
    let listen = wrong.required("postgresql.listen", section.listen);
    let data_dir = wrong.required("postgresql.data_dir", section.data_dir);
    let data_dir = absolute(Some(data_dir)).unwrap_or_default();
    let name = section.config_base_name.as_deref().unwrap_or("postgresql");
    let former_conf = absolute(section.config_dir).as_ref().unwrap_or(&data_dir).join(format!("{name}.conf"));
    let former_conf = Some(former_conf).filter(|path| *path != data_dir.join("postgresql.conf"));
    let (addresses, port) = listen.rsplit_once(':').unwrap_or((&listen, "5432"));
    let port = parse_port(port).unwrap_or_else(|| {
        wrong.push(format!("postgresql.listen: expected host[,host...]:port, found {listen:?}"));
        5432
    });
    let addresses = if addresses.trim().is_empty() && !listen.is_empty() { "*" } else { addresses };
    let first = wrong.address("postgresql.listen", addresses.split(',').next().unwrap_or_default(), port);
    let connect = wrong.connect_address("postgresql.connect_address", section.connect_address, &first);
    let proxy = section.proxy_address.filter(|text| !text.is_empty());
    let proxy = proxy.map(|text| wrong.address("postgresql.proxy_address", &text, port));
    let custom_conf = section.custom_conf.filter(|path| !path.is_empty()).map(PathBuf::from);
    if custom_conf.as_ref().is_some_and(|path| !path.is_absolute()) {
        wrong.push("postgresql.custom_conf: must be an absolute path");
    }
    let auth = section.authentication;
    let password = auth.superuser.password.clone();
    let postgres = Login { username: "postgres".to_owned(), password, connection: Vec::new() };
    let superuser = auth.superuser.into_login("superuser", postgres, wrong);
    let replication = auth.replication.into_login("replication", superuser.clone(), wrong);
    let rewind = auth.rewind.into_login("rewind", superuser.clone(), wrong);
    Postgres {
        listen_addresses: without_brackets(addresses),
        connect,
        proxy,
        port,
        data_dir,
        bin_dir: absolute(section.bin_dir),
        database: section.database.unwrap_or_else(|| "postgres".to_owned()),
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
        restore_command: None,
        custom_conf,
    }
}

/// From the folder that this program was started in; none if it is empty.
fn absolute(path: Option<String>) -> Option<PathBuf> {
    std::path::absolute(path?).ok()
}

/// As PostgreSQL takes addresses: the brackets of IPv6 only belong before a port.
fn without_brackets(addresses: &str) -> String {
    let bare = |address: &str| match address.trim().strip_prefix('[').and_then(|rest| rest.strip_suffix(']'))
    {
        Some(address) => address.to_owned(),
        None => address.trim().to_owned(),
    };
    addresses.split(',').map(bare).collect::<Vec<_>>().join(",")
}
