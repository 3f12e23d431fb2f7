//! Tells the host's entries of a data directory from the database's.
//!
//! A rewind or a re-clone replaces only the database: PostgreSQL's own files, the agent's, and the directories of extensions.
//! Everything else belongs to the host, whatever its type and owner: configuration files, certificates, logs, links, sockets.
//!
//! An extension can write WAL for files of its own only if it is preloaded, and such extensions name their directories after
//! their library. Other files are not replicated to a standby, so they need not match the source's either.

use crate::datadir::external::links;
use crate::names::{self, BASE_CONF, BASE_IDENT};
use crate::util::dirs::entry_names;
use crate::util::files;
use crate::util::layout::{is_mount_point, is_reserved};
use crate::util::parser::Configuration;
use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::path::{Component, Path, PathBuf};

/// The directories that PostgreSQL creates.
pub(crate) const DIRECTORIES: &str = "base global pg_commit_ts pg_dynshmem pg_logical pg_multixact pg_notify pg_replslot pg_serial \
    pg_snapshots pg_stat pg_stat_tmp pg_subtrans pg_tblspc pg_twophase pg_wal pg_xact";

/// The files that PostgreSQL and its programs create, or take as signals.
const FILES: &str = "PG_VERSION backup_label backup_label.old backup_manifest current_logfiles current_logfiles.tmp logrotate \
    postgresql.auto.conf.tmp postmaster.opts postmaster.pid promote recovery.conf recovery.signal standby.signal \
    tablespace_map tablespace_map.old";

/// The entries that the agent creates.
const AGENTS: [&str; 24] = [
    names::IDENTITY,
    names::GENERATION,
    names::LAST_SEEN,
    names::IDENTIFIED_BACKUP,
    names::SUSPENDED_SIGNAL,
    names::SPOOL_PENDING,
    names::RECOVERED,
    names::SYNC_CONF,
    names::SOURCES_CONF,
    names::SERVER_CONF,
    names::MANAGED_SLOTS,
    names::UNLISTED_SLOTS,
    names::UNLOGGED_CHECKPOINT,
    names::POST_BOOTSTRAP_PENDING,
    names::POST_BOOTSTRAP_RUNNING,
    names::RESTORED,
    names::REINDEX,
    names::STORAGE_PROBES[1],
    names::INNER_MANIFEST,
    names::KEPT,
    names::PATRONI_DYNAMIC,
    names::FETCHED_WAL,
    names::NEW_LINK,
    names::STAGING_MARKER,
];

/// The configuration files at their default places.
pub(crate) const CONFIGURATION: [&str; 7] = [
    "postgresql.conf",
    BASE_CONF,
    "postgresql.auto.conf",
    "pg_hba.conf",
    "pg_ident.conf",
    BASE_IDENT,
    "pg_hosts.conf",
];

/// The parameters that name a credential, with their defaults. The private key comes first.
const CREDENTIALS: [(&str, &str); 6] = [
    ("ssl_key_file", "server.key"),
    ("ssl_cert_file", "server.crt"),
    ("ssl_ca_file", ""),
    ("ssl_crl_file", ""),
    ("ssl_dh_params_file", ""),
    ("krb_server_keyfile", ""),
];

/// Commonly preloaded libraries that have no directory of their own.
const WITHOUT_DIRECTORY: [&str; 5] =
    ["auto_explain", "pg_cron", "pg_prewarm", "pg_stat_statements", "pgaudit"];

/// Directories of temporary files, which administrators replace with links to other storage, or mount that on.
const SCRATCH: [&str; 2] = ["pg_stat_tmp", "base/pgsql_tmp"];

/// How the names begin that PostgreSQL, its tools and the agent create in `pg_wal`, besides segments and history files.
pub(crate) const WAL_PREFIXES: [&str; 7] =
    ["archive_status", "summaries", "RECOVERY", "xlogtemp", "primacy", "walg_data", ".wal-g"];

/// What the configuration in a data directory says about its entries. All paths are relative to that directory.
pub(crate) struct HostFiles {
    /// The files and directories that PostgreSQL reads as part of its configuration.
    settings: BTreeSet<PathBuf>,
    /// The other places that belong to the host in any case: log directories and links to scratch space.
    outputs: BTreeSet<PathBuf>,
    /// The credentials in effect.
    pub credentials: Vec<PathBuf>,
    /// The server's private key, if TLS is on.
    pub key: Option<PathBuf>,
    libraries: Vec<String>,
    /// The entries that contain a tablespace or the WAL.
    storage: BTreeSet<OsString>,
}

impl HostFiles {
    /// Reads the configuration in `dir`. A value counts even if a later one overrides it.
    pub(crate) fn of(dir: &Path) -> HostFiles {
        let mut found = Configuration::default();
        for name in [BASE_CONF, "postgresql.conf", "postgresql.auto.conf"] {
            found.read(&dir.join(name));
        }
        let values = |is_wanted: fn(&str) -> bool| {
            let wanted = found.assignments.iter().filter(move |(name, _)| is_wanted(name));
            wanted.map(|(_, value)| value.trim_start_matches("FILE:"))
        };
        let is_setting =
            |name: &str| !name.contains('.') && (name.ends_with("file") || name.ends_with("_dir"));
        let defaults = CONFIGURATION.into_iter().chain(CREDENTIALS.map(|(_, default)| default));
        let settings = values(is_setting).chain(defaults).map(Path::new);
        let settings = settings.chain(found.includes.iter().map(PathBuf::as_path));
        let scratch =
            SCRATCH.into_iter().filter(|name| dir.join(name).is_symlink() || is_mount_point(&dir.join(name)));
        let outputs = values(|name| name.ends_with("log_directory")).chain(["log"]).map(Path::new);
        let is_own = |path: &PathBuf| !is_standard(path.as_os_str());
        let credentials = CREDENTIALS.map(|(name, default)| {
            lexically_inside(dir, Path::new(found.last(name).unwrap_or(default).trim_start_matches("FILE:")))
        });
        let has_tls =
            found.last("ssl").is_some_and(|it| ["on", "true", "yes", "1"].contains(&&*it.to_lowercase()));
        let libraries = found.last("shared_preload_libraries").unwrap_or_default().split(',');
        let libraries =
            libraries.filter_map(|it| Path::new(it.trim_matches([' ', '"'])).file_stem()?.to_str());
        let storage =
            links(dir).unwrap_or_default().into_iter().flat_map(|(_, location)| inside(dir, &location));
        HostFiles {
            settings: settings.flat_map(|path| inside(dir, path)).filter(is_own).collect(),
            outputs: outputs
                .flat_map(|path| inside(dir, path))
                .filter(is_own)
                .chain(scratch.map(PathBuf::from))
                .collect(),
            key: credentials[0].clone().filter(|_| has_tls),
            credentials: credentials.into_iter().flatten().collect(),
            libraries: libraries
                .filter(|name| !WITHOUT_DIRECTORY.contains(name))
                .map(str::to_owned)
                .collect(),
            storage: storage.map(|path| top(&path).to_owned()).collect(),
        }
    }

    /// Whether this top-level entry belongs to the host.
    pub(crate) fn has(&self, name: &OsStr) -> bool {
        if is_standard(name) || is_reserved(name) || self.is_storage(name) {
            return self.outputs.contains(Path::new(name));
        }
        self.names(name) || !is_agents(name) && !self.is_extension(&name.to_string_lossy())
    }

    /// Whether the configuration refers to this top-level entry, or to something in it.
    pub(crate) fn names(&self, name: &OsStr) -> bool {
        self.settings.iter().chain(&self.outputs).any(|path| top(path) == name)
    }

    /// Whether the server cannot start without this top-level entry, because it has a credential for TLS.
    pub(crate) fn needs(&self, name: &OsStr) -> bool {
        self.key.is_some() && self.credentials.iter().any(|path| top(path) == name)
    }

    /// Whether this top-level entry contains a tablespace or the WAL.
    pub(crate) fn is_storage(&self, name: &OsStr) -> bool {
        self.storage.contains(name)
    }

    /// The host's paths within PostgreSQL's own directories.
    pub(crate) fn nested(&self) -> impl Iterator<Item = &PathBuf> {
        // Databases, relations and WAL segments have numeric names.
        let is_data = |name: &OsStr| name.as_encoded_bytes().first().is_some_and(u8::is_ascii_digit);
        let below = self.settings.iter().chain(&self.outputs).filter(|path| path.components().count() > 1);
        below.filter(move |path| is_standard(top(path)) && !path.file_name().is_some_and(is_data))
    }

    /// The top-level entries that PostgreSQL reads as part of its configuration.
    pub(crate) fn setting_entries(&self) -> BTreeSet<&OsStr> {
        let names = self.settings.iter().map(|path| top(path));
        names.filter(|name| !is_standard(name) && !is_agents(name) && !is_reserved(name)).collect()
    }

    fn is_extension(&self, name: &str) -> bool {
        let is_of = |library: &String| {
            let rests = [Some(name), name.strip_prefix("pg_")].into_iter().flatten();
            rests
                .filter_map(|it| it.strip_prefix(library.as_str()))
                .any(|rest| rest.is_empty() || rest.starts_with('_'))
        };
        !name.contains('.') && self.libraries.iter().any(is_of)
    }
}

/// The host's entries of the WAL directory of `dir`, such as a file that reserves space. The paths are relative to `dir`.
pub(crate) fn in_wal_dir(dir: &Path) -> Vec<PathBuf> {
    let is_hosts = |name: &OsString| {
        let text = name.to_string_lossy();
        let digits = text.bytes().take_while(u8::is_ascii_hexdigit).count();
        let is_wal = digits >= 24 || digits == 8 && text[8..].starts_with(".history");
        !(is_wal
            || is_reserved(name)
            || files::is_temporary(name)
            || WAL_PREFIXES.iter().any(|it| text.starts_with(it)))
    };
    let names = entry_names(&dir.join("pg_wal")).unwrap_or_default();
    let locations = links(dir).unwrap_or_default();
    let has_tablespace = |path: &PathBuf| {
        dir.join(path).canonicalize().is_ok_and(|real| locations.iter().any(|(_, it)| it.starts_with(&real)))
    };
    let paths = names.into_iter().filter(is_hosts).map(|name| Path::new("pg_wal").join(name));
    paths.filter(|path| !has_tablespace(path)).collect()
}

/// Whether this is the name of a directory that PostgreSQL creates.
pub(crate) fn is_standard_dir(name: &OsStr) -> bool {
    DIRECTORIES.split_whitespace().any(|known| name == known)
}

fn is_standard(name: &OsStr) -> bool {
    is_standard_dir(name) || FILES.split_whitespace().any(|known| name == known)
}

/// Whether the agent writes a top-level entry of this name, other than PostgreSQL's configuration files.
pub(crate) fn is_agents(name: &OsStr) -> bool {
    AGENTS.iter().any(|known| name == *known) || files::is_temporary(name)
}

fn top(path: &Path) -> &OsStr {
    path.iter().next().unwrap_or_default()
}

/// The places in `dir` that `path` refers to: as it is written, and with symbolic links resolved. The agent's own included
/// files are left out.
fn inside(dir: &Path, path: &Path) -> Vec<PathBuf> {
    let resolved = dir.join(path).canonicalize().ok().and_then(|real| lexically_inside(dir, &real));
    let is_generated =
        |path: &PathBuf| is_agents(path.as_os_str()) && path.extension().is_some_and(|it| it == "conf");
    lexically_inside(dir, path).into_iter().chain(resolved).filter(|path| !is_generated(path)).collect()
}

fn lexically_inside(dir: &Path, path: &Path) -> Option<PathBuf> {
    let mut normal = PathBuf::new();
    for component in dir.join(path).components() {
        if component == Component::ParentDir {
            normal.pop();
        } else {
            normal.push(component);
        }
    }
    // Either path may reach the data directory through a symbolic link.
    let real = dir.canonicalize().ok();
    let root = normal
        .ancestors()
        .filter(|it| *it == dir || real.is_some() && it.canonicalize().ok() == real)
        .last()?;
    normal.strip_prefix(root).ok().filter(|rest| !rest.as_os_str().is_empty()).map(Path::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn only_the_database_and_its_extensions_are_not_the_hosts() {
        let dir = std::env::temp_dir().join(format!("primacy-host-files-{}", std::process::id()));
        fs::create_dir_all(dir.join("pg_settings")).unwrap();
        let main = "include_dir 'pg_settings'\ninclude 'primacy.acks.conf'\nstats_temp_directory = 'pg_stat_tmp'\n\
                    shared_preload_libraries = 'age,pgaudit,pg_tde, \"$libdir/orioledb.so\"'\nlog_directory = 'global'\n";
        fs::write(dir.join("postgresql.conf"), main).unwrap();
        let included = format!(
            "ssl = on\nssl_key_file = '{}/x/../pg_tls/key'\nssl_ca_file 'global/ca'\n",
            dir.display()
        );
        fs::write(dir.join("pg_settings/tls.conf"), included).unwrap();
        let host = HostFiles::of(&dir);
        for name in ["pg_settings", "pg_tls", "pg_log", "pg_hba.d", "log", "agents", "pg_archive"] {
            assert!(host.has(name.as_ref()), "{name}");
        }
        for name in ["server.key", "pg_service.conf", "pg_hba.conf", "primacy.yml", "orioledb.log"] {
            assert!(host.has(name.as_ref()), "{name}");
        }
        for name in ["primacy-local.conf", "primacy.pgpass", "pgaudit_export"] {
            assert!(host.has(name.as_ref()), "{name}");
        }
        for name in ["base", "global", "pg_stat_tmp", "pg_logical", "pg_tde", "orioledb_data", "lost+found"] {
            assert!(!host.has(name.as_ref()), "{name}");
        }
        for name in
            ["PG_VERSION", "standby.signal", "primacy.json", "primacy.acks.conf", "pg_hba.primacy-new"]
        {
            assert!(!host.has(name.as_ref()), "{name}");
        }
        assert_eq!(host.key.as_deref(), Some(Path::new("pg_tls/key")));
        assert_eq!(host.nested().collect::<Vec<_>>(), [Path::new("global/ca")]);
        fs::remove_dir_all(&dir).unwrap();
    }
}
