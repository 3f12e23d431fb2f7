//! Chooses the directories for Unix sockets: the user's `unix_socket_directories`, plus the agent's run
//! directory.
//!
//! `pg_hba.conf` cannot distinguish between sockets, and the agent must connect without a password. If other
//! users can reach a socket, the agent therefore uses `peer` authentication. If its operating system user is
//! not named like the superuser, it uses `trust`, and the only socket is the private one in the run
//! directory.

use crate::error::Error;
use crate::process::postmaster::{find_postmaster, pid_file_line};
use crate::settings::{DesiredConfig, Settings};
use crate::setup::LiveSetup;
use crate::util::shared::Shared;
use crate::util::{files, layout};
use rustix::fs::{Access, access};
use rustix::process::geteuid;
use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::Instant;

/// The name by which `log.loggers` selects the messages of this module.
const LOGGER: &str = "primacy_postgres::server::config::sockets";

const SETTING: &str = "unix_socket_directories";

/// The timeout for reading the default socket directories with `postgres -C`.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// Whether this process runs as the operating system user of this name, according to `/etc/passwd`. Users
/// from a directory service do not count, because an outage of that service would lock the agent out.
pub fn runs_as(name: &str) -> bool {
    let users = fs::read_to_string("/etc/passwd");
    let own = geteuid().as_raw().to_string();
    let entry =
        users.iter().flat_map(|users| users.lines()).find(|line| line.split(':').nth(2) == Some(&own));
    entry.is_some_and(|entry| entry.split(':').next() == Some(name))
}

/// The socket directories of an instance.
#[derive(Clone, Debug)]
pub(crate) struct Sockets {
    setup: LiveSetup,
    /// The cached value that `unix_socket_directories` has if the agent's configuration does not set it.
    default: Shared<Option<String>>,
    /// The unusable directories that a warning has been logged for.
    warned: Shared<BTreeSet<String>>,
}

impl Sockets {
    pub(crate) fn new(setup: LiveSetup) -> Sockets {
        Sockets { setup, default: Shared::default(), warned: Shared::default() }
    }

    /// Makes the next call read the user's own configuration file again.
    pub(crate) fn forget_default(&self) {
        *self.default.lock() = None;
    }

    /// The socket directories, with the agent's run directory last. A directory that would prevent a start is
    /// left out.
    pub(crate) async fn directories(&self, config: &DesiredConfig) -> Vec<PathBuf> {
        let settings = self.setup.get();
        let named = match config.parameters.get(SETTING) {
            Some(named) => named.clone(),
            None => self.default_sockets().await,
        };
        let mut directories = Vec::new();
        for name in &split_list(&named) {
            match settings.socket_dir(name) {
                Ok(directory) if directory == settings.run_dir || directories.contains(&directory) => {}
                Ok(directory) => directories.push(directory),
                Err(why) if self.warned.lock().insert(name.to_owned()) => {
                    tracing::warn!(target: LOGGER, directory = name, reason = %why, "skipping an entry of unix_socket_directories");
                }
                Err(_) => {}
            }
        }
        directories.push(settings.run_dir.clone());
        directories
    }

    /// The value of `unix_socket_directories` in the user's own configuration file, or else PostgreSQL's
    /// built-in default.
    async fn default_sockets(&self) -> String {
        if let Some(cached) = self.default.lock().clone() {
            return cached;
        }
        let file = format!("config_file={}", self.setup.get().base_conf().display());
        let reader = self.setup.get().program("postgres").args(["-C", SETTING, "-c", &file, "-D"]);
        // An error in that file is ignored here, because the start reports it.
        let output = reader.arg(&self.setup.get().data_dir).run(Instant::now() + READ_TIMEOUT).await.ok();
        self.default.lock().clone_from(&output);
        output.unwrap_or_default()
    }

    /// Removes stale socket lock files. No process of this instance may be running.
    pub(crate) async fn remove_locks(&self, config: &DesiredConfig) -> Result<(), Error> {
        let directories = self.directories(config).await;
        directories
            .iter()
            .filter(|directory| directory.is_absolute())
            .try_for_each(|directory| files::remove(&self.setup.get().socket_lock(directory)))
    }
}

/// Splits a list of directories. An entry may be in double quotes, within which a quote is doubled.
fn split_list(list: &str) -> Vec<String> {
    let mut is_quoted = false;
    let entries = list.split(|character| {
        is_quoted ^= character == '"';
        character == ',' && !is_quoted
    });
    let unquote = |entry: &str| match entry.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        Some(inner) => inner.replace("\"\"", "\""),
        None => entry.to_owned(),
    };
    entries.map(str::trim).map(unquote).filter(|entry| !entry.is_empty()).collect()
}

impl Settings {
    /// The value of `unix_socket_directories` for these directories.
    pub(crate) fn socket_list<'a>(&self, directories: impl IntoIterator<Item = &'a PathBuf>) -> String {
        let entry = |directory: &PathBuf| {
            let path = if *directory == self.run_dir { self.own_socket_dir() } else { directory.clone() };
            let text = path.to_string_lossy();
            let is_plain = !text.contains([',', '"']) && text.trim() == text;
            if is_plain { text.into_owned() } else { format!("\"{}\"", text.replace('"', "\"\"")) }
        };
        directories.into_iter().map(entry).collect::<Vec<_>>().join(",")
    }

    /// The run directory as the postmaster names it.
    fn own_socket_dir(&self) -> PathBuf {
        layout::server_socket_dir(&self.data_dir, &self.run_dir, self.port)
            .unwrap_or_else(|| self.run_dir.clone())
    }

    /// The authentication method for the agent's own connections. It stays `peer` while a running server has
    /// a public socket from an earlier configuration.
    pub(crate) fn local_method(&self) -> &'static str {
        let is_open = || {
            let first = pid_file_line(&self.data_dir, 4);
            let is_own = [&self.run_dir, &self.own_socket_dir()].iter().any(|own| *own == Path::new(&first));
            !first.is_empty() && !is_own && find_postmaster(&self.data_dir).is_some()
        };
        if self.peer || is_open() { "peer" } else { "trust" }
    }

    fn socket_dir(&self, name: &str) -> Result<PathBuf, String> {
        if !self.peer {
            return Err("a shared socket requires the agent to run as a user in \
                 /etc/passwd with the superuser's name"
                .to_owned());
        }
        // An abstract socket has no directory to check.
        if name.starts_with('@') {
            return Ok(name.into());
        }
        let directory = self.data_dir.join(name).canonicalize().map_err(|error| error.to_string())?;
        if directory.starts_with(&self.data_dir) {
            return Err(
                "it is inside the data directory, which clones and rewinds copy; choose another directory"
                    .to_owned(),
            );
        }
        access(&directory, Access::WRITE_OK | Access::EXEC_OK).map_err(|error| error.to_string())?;
        let lock = self.socket_lock(&directory);
        // A lock file that names no data directory counts as this instance's, because a power failure can
        // leave it empty.
        let names_data_dir = |text: String| {
            text.lines()
                .nth(1)
                .is_none_or(|dir| Path::new(dir).canonicalize().ok() == self.data_dir.canonicalize().ok())
        };
        let is_own_lock = |found: fs::Metadata| {
            found.is_file()
                && found.uid() == geteuid().as_raw()
                && fs::read_to_string(&lock).is_ok_and(names_data_dir)
        };
        match lock.symlink_metadata().map(is_own_lock) {
            Ok(false) => Err(format!("{} belongs to another server or user", lock.display())),
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error.to_string()),
            Ok(true) | Err(_) => Ok(directory),
        }
    }

    fn socket_lock(&self, directory: &Path) -> PathBuf {
        directory.join(format!(".s.PGSQL.{}.lock", self.port))
    }
}
