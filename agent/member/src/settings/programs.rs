//! The keys of the `postgresql` section that adjust how PostgreSQL's programs are run.

use super::keys;
use super::lenient::{self, Notes};
use serde::Deserialize as _;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// The programs that `bin_name` can rename. The agent does not run the last two.
pub(super) const RENAMED: [&str; 7] =
    ["initdb", "pg_basebackup", "pg_controldata", "pg_rewind", "postgres", "pg_ctl", "pg_isready"];

/// The options of `pg_rewind` that would change its target, its source or its durability, or keep it from rewinding.
const RESERVED_REWIND_OPTIONS: [&str; 11] = [
    "target-pgdata",
    "source-pgdata",
    "source-server",
    "write-recovery-conf",
    "dry-run",
    "restore-target-wal",
    "config-file",
    "no-ensure-shutdown",
    "no-sync",
    "version",
    "help",
];

/// How PostgreSQL's programs are run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Programs {
    /// The file names of renamed programs, by their standard names.
    pub names: BTreeMap<String, String>,
    /// Extra options for `pg_rewind`, each `name` or `name=value`.
    pub rewind: Vec<String>,
    /// `pg_ctl_timeout`: how long a starting server may make no progress, if that exceeds the default.
    pub start_timeout: Duration,
    /// The Kerberos service name for connections to other members.
    pub kerberos_service: Option<String>,
    /// A password file that the agent maintains for the user's scripts.
    pub pgpass: Option<PathBuf>,
}

/// Merges the member's `own` section over the cluster-wide one.
pub(super) fn config(own: &keys::Postgresql, all: &keys::DcsPostgresql, notes: &mut Notes) -> Programs {
    macro_rules! merged {
        ($key:ident) => {
            match own.$key.is_null() {
                true => (concat!("bootstrap.dcs.postgresql.", stringify!($key)), &all.$key),
                false => (concat!("postgresql.", stringify!($key)), &own.$key),
            }
        };
    }
    // The agent always uses its Unix socket, and always re-clones a standby that it cannot rewind.
    for (key, value) in [
        merged!(use_unix_socket),
        merged!(use_unix_socket_repl),
        merged!(remove_data_directory_on_rewind_failure),
        merged!(remove_data_directory_on_diverged_timelines),
    ] {
        notes.always_on(key, value);
    }
    let rewind = merged!(rewind);
    let timeout = merged!(pg_ctl_timeout);
    let service = merged!(krbsrvname);
    Programs {
        names: names(&own.bin_name, notes),
        rewind: rewind_options(rewind.0, rewind.1, notes),
        start_timeout: Duration::from_secs(notes.count(timeout.0, timeout.1).unwrap_or(0).into()),
        kerberos_service: notes.text(service.0, service.1),
        pgpass: notes.text("postgresql.pgpass", &own.pgpass).and_then(|path| std::path::absolute(path).ok()),
    }
}

fn names(given: &Value, notes: &mut Notes) -> BTreeMap<String, String> {
    let mut names = BTreeMap::new();
    for (program, name) in notes.mapping("postgresql.bin_name", given) {
        let key = format!("postgresql.bin_name.{program}");
        if !RENAMED.contains(&program.as_str()) {
            notes.invalid(&key, &format!("one of the keys {}", RENAMED.join(", ")));
        } else if let Some(name) = notes.read(&key, &name, "a file name", lenient::text) {
            names.insert(program, name);
        }
    }
    names.retain(|program, name| program != name && RENAMED[..5].contains(&program.as_str()));
    names
}

fn rewind_options(key: &str, given: &Value, notes: &mut Notes) -> Vec<String> {
    let expected = "a list of options (name, or name: value)";
    let options = notes.read(key, given, expected, |value| keys::Options::deserialize(value).ok());
    let mut options = options.unwrap_or_default().list();
    options.retain(|option| {
        let name = option.split('=').next().unwrap_or_default();
        let is_reserved = RESERVED_REWIND_OPTIONS.contains(&name);
        notes.ignored.extend(is_reserved.then(|| format!("{key}.{name}")));
        !is_reserved
    });
    options
}
