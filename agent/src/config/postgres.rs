//! The local PostgreSQL: where it is, who connects to it, and its settings.

use super::{Address, Wrong, parse_port, raw};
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
    /// The password file for its tools.
    pub pgpass: Option<PathBuf>,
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
    let mut parameters = all.parameters.clone();
    parameters.extend(own.parameters.clone());
    // Patroni's place for it, in the file before that for all members; else one among the parameters.
    let among_parameters = parameters.remove("restore_command").flatten();
    let recovery = [&own.recovery_conf, &all.recovery_conf];
    let restore = recovery.into_iter().find_map(|section| section.restore_command.clone());
    let restore_command = restore.or(among_parameters).filter(|command| !command.trim().is_empty());
    let hba = first_given([&own.pg_hba, &bootstrap.pg_hba, &all.pg_hba]);
    let ident = first_given([&own.pg_ident, &all.pg_ident]);
    let (primary, replica) = by_role(&own, all, wrong);
    let postgres = postgres(own, parameters, hba, wrong);
    Postgres { ident, primary, replica, restore_command, ..postgres }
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

/// Settings of PostgreSQL for one role, those in the later section over the ones before.
fn for_role(sections: [&raw::Parameters; 2], wrong: &mut Wrong) -> BTreeMap<String, String> {
    let given: BTreeMap<_, _> = sections.into_iter().flatten().collect();
    let given = given.into_iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?)));
    let parameters: BTreeMap<_, _> = given.collect();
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
    parameters: BTreeMap<String, Option<String>>,
    hba: Vec<String>,
    wrong: &mut Wrong,
) -> Postgres {
    let listen = wrong.required("postgresql.listen", section.listen);
    let data_dir = wrong.required("postgresql.data_dir", section.data_dir);
    if !data_dir.is_empty() && !data_dir.starts_with('/') {
        wrong.push("postgresql.data_dir: must be an absolute path");
    }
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
        data_dir: data_dir.into(),
        bin_dir: section.bin_dir.filter(|dir| !dir.is_empty()).map(PathBuf::from),
        database: section.database.unwrap_or_else(|| "postgres".to_owned()),
        pgpass: section.pgpass.map(PathBuf::from),
        superuser,
        replication,
        rewind,
        parameters: parameters.into_iter().filter_map(|(name, value)| Some((name, value?))).collect(),
        hba,
        ident: Vec::new(),
        primary: ForRole::default(),
        replica: ForRole::default(),
        restore_command: None,
        custom_conf,
    }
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
