//! Where local programs find the server: in the user's `unix_socket_directories`, beside the agent's own run directory.
//!
//! `pg_hba.conf` can't tell one socket from another, and the agent has to get in without a password. So where others can reach a
//! socket it gets in by the name of its user (`peer`); and where that isn't the superuser's, there is no socket but its own.

use crate::process::find_postmaster;
use crate::{DesiredConfig, Error, Instant, Postgres, Settings, files};
use rustix::fs::{Access, access};
use rustix::process::geteuid;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

const SETTING: &str = "unix_socket_directories";

/// How long PostgreSQL may take to say what it would do by itself.
const ASK: Duration = Duration::from_secs(3);

/// Whether this process runs as the user of this name. One that only a directory service knows doesn't count: without that service
/// the agent would be locked out.
pub fn runs_as(name: &str) -> bool {
    let (users, own) = (fs::read_to_string("/etc/passwd"), geteuid().as_raw().to_string());
    let entry =
        users.iter().flat_map(|users| users.lines()).find(|line| line.split(':').nth(2) == Some(&own));
    entry.is_some_and(|entry| entry.split(':').next() == Some(name))
}

impl Postgres {
    /// The folders for sockets, the agent's own last. One that would keep PostgreSQL from starting is left out.
    pub(crate) async fn sockets(&self, wishes: &DesiredConfig) -> Vec<PathBuf> {
        let settings = self.setup();
        let named = match wishes.parameters.get(SETTING) {
            Some(named) => named.clone(),
            None => self.usual_sockets().await,
        };
        let mut folders = Vec::new();
        for name in named.split(',').map(|name| name.trim().trim_matches('"')).filter(|name| !name.is_empty())
        {
            match settings.socket_folder(name) {
                Ok(folder) if folder == settings.run_dir || folders.contains(&folder) => {}
                Ok(folder) => folders.push(folder),
                Err(why) if self.known().without_socket.insert(name.to_owned()) => {
                    tracing::warn!("{SETTING}: there is no socket in {name}: {why}");
                }
                Err(_) => {}
            }
        }
        folders.push(settings.run_dir.clone());
        folders
    }

    /// What the user's own file says, or else what PostgreSQL was built with.
    async fn usual_sockets(&self) -> String {
        if let Some(known) = self.known().usual_sockets.clone() {
            return known;
        }
        let file = format!("config_file={}", self.setup().base_conf().display());
        let reader = self.setup().program("postgres").args(["-C", SETTING, "-c", &file, "-D"]);
        // What is wrong with that file is told by the start.
        let said = reader.arg(&self.setup().data_dir).run(Instant::now() + ASK).await.ok();
        self.known().usual_sockets.clone_from(&said);
        said.unwrap_or_default()
    }

    /// For when nothing of this instance runs.
    pub(crate) async fn remove_socket_locks(&self) -> Result<(), Error> {
        let folders = self.sockets(&self.wishes()).await;
        folders
            .iter()
            .filter(|folder| folder.is_absolute())
            .try_for_each(|folder| files::remove(&self.setup().socket_lock(folder)))
    }
}

impl Settings {
    /// How the agent proves who it is. A server that was started for a superuser of another name may still have sockets for all.
    pub(crate) fn local_method(&self) -> &'static str {
        let is_open = || {
            let text = fs::read_to_string(self.data_dir.join("postmaster.pid")).unwrap_or_default();
            let first = text.lines().nth(4).filter(|folder| !folder.is_empty());
            first.is_some_and(|folder| Path::new(folder) != self.run_dir)
                && find_postmaster(&self.data_dir).is_some()
        };
        if self.peer || is_open() { "peer" } else { "trust" }
    }

    fn socket_folder(&self, name: &str) -> Result<PathBuf, String> {
        if !self.peer {
            return Err("for that the agent's user needs the superuser's name, in /etc/passwd".to_owned());
        }
        // An abstract socket needs no folder.
        if name.starts_with('@') {
            return Ok(name.into());
        }
        let folder = self.data_dir.join(name).canonicalize().map_err(|error| error.to_string())?;
        if folder.starts_with(&self.data_dir) {
            return Err("copies and rewinds would take it for data: name a folder elsewhere".to_owned());
        }
        access(&folder, Access::WRITE_OK | Access::EXEC_OK).map_err(|error| error.to_string())?;
        let lock = self.socket_lock(&folder);
        // A power cut may have left it empty.
        let names_us = |text: String| text.lines().nth(1).is_none_or(|dir| Path::new(dir) == self.data_dir);
        let is_ours = |found: fs::Metadata| {
            found.is_file()
                && found.uid() == geteuid().as_raw()
                && fs::read_to_string(&lock).is_ok_and(names_us)
        };
        match lock.symlink_metadata().map(is_ours) {
            Ok(false) => Err(format!("{} is somebody else's", lock.display())),
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error.to_string()),
            Ok(true) | Err(_) => Ok(folder),
        }
    }

    fn socket_lock(&self, folder: &Path) -> PathBuf {
        folder.join(format!(".s.PGSQL.{}.lock", self.port))
    }
}
