//! PgBouncer's working directory. Its files contain the roles' verifiers, and exist only while the proxy runs.

use crate::routing::discovery::Port;
use anyhow::Context as _;
use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use tempfile::{NamedTempFile, TempDir};

const SOCKET_DIR: &str = "socket";

/// The port in the name of the socket for cancel requests.
pub(super) const CANCEL_PORT: u16 = 1;

/// If the proxy runs as root, PgBouncer's user owns the files, but cannot replace them.
#[derive(Clone)]
pub(super) struct Directory(PathBuf);

impl Directory {
    /// Prefers the directory that systemd provides for `RuntimeDirectory`, which is in memory.
    pub(super) fn create(port: Port) -> io::Result<TempDir> {
        let provided = std::env::var_os("RUNTIME_DIRECTORY").unwrap_or_default();
        let parent = std::env::split_paths(&provided).find(|path| path.is_absolute());
        let parent = std::path::absolute(parent.unwrap_or_else(std::env::temp_dir))?;
        let prefix = match port {
            Port::ReadWrite => "primacy-pooler-",
            Port::ReadOnly => "primacy-reads-",
        };
        let directory = tempfile::Builder::new().prefix(prefix).tempdir_in(parent)?;
        fs::set_permissions(directory.path(), Permissions::from_mode(0o711))?;
        let sockets = directory.path().join(SOCKET_DIR);
        fs::DirBuilder::new().mode(0o700).create(&sockets)?;
        give_to_pgbouncer(&sockets)?;
        Ok(directory)
    }

    pub(super) fn at(path: &Path) -> Directory {
        Directory(path.to_owned())
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// The directory of PgBouncer's own socket.
    pub(super) fn socket_dir(&self) -> PathBuf {
        self.0.join(SOCKET_DIR)
    }

    pub(super) fn socket(&self, port: u16) -> PathBuf {
        self.socket_dir().join(format!(".s.PGSQL.{port}"))
    }

    /// Opens the socket to which a paused PgBouncer connects.
    pub(super) fn listen_for_cancels(&self) -> io::Result<UnixListener> {
        let path = self.0.join(format!(".s.PGSQL.{CANCEL_PORT}"));
        let listener = UnixListener::bind(&path)?;
        fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        give_to_pgbouncer(&path)?;
        listener.set_nonblocking(true)?;
        Ok(listener)
    }

    /// Replaces the file `name`. This method blocks.
    pub(super) fn write(&self, name: &str, text: &str) -> anyhow::Result<()> {
        let path = self.0.join(name);
        self.replace(&path, text).with_context(|| format!("could not write {}", path.display()))
    }

    fn replace(&self, path: &Path, text: &str) -> io::Result<()> {
        let mut file = NamedTempFile::new_in(&self.0)?;
        file.write_all(text.as_bytes())?;
        give_to_pgbouncer(file.path())?;
        file.persist(path)?;
        Ok(())
    }
}

fn give_to_pgbouncer(path: &Path) -> io::Result<()> {
    match primacy_os::command_user() {
        Some(user) => std::os::unix::fs::chown(path, Some(user.uid()), Some(user.gid())),
        None => Ok(()),
    }
}
