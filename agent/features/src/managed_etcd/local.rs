//! The local member's addresses and the files in `primacy.etcd.data_dir`.

use anyhow::{Context, bail};
use primacy_etcd::Endpoint;
use primacy_member::settings::{Address, ManagedEtcd, Settings};
use primacy_os::files;
use primacy_os::text_files::{if_exists, list};
use primacy_store::backends::etcd::roster::Roster;
use rustix::fs::{Access, FlockOperation, access, flock};
use rustix::process::geteuid;
use std::fs::{self, DirBuilder, File};
use std::io::ErrorKind;
use std::net::TcpListener;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

/// The marker that permits the creation of a new cluster.
pub(super) const BOOTSTRAP: &str = "bootstrap";
/// The marker that keeps a removed member from joining again.
pub(super) const LEFT: &str = "left";
/// etcd's database, relative to its data directory.
pub(super) const DATABASE: &str = "member/snap/db";

const CLAIM: &str = "supervisor.lock";
const OLD_DATA_PREFIX: &str = "data.old-";
const OLD_DATA_KEEP: usize = 3;

/// The settings of a node with managed etcd.
#[derive(Clone, Debug)]
pub(super) struct LocalEtcd {
    pub settings: Settings,
    pub config: ManagedEtcd,
}

impl LocalEtcd {
    /// `None` if etcd is external.
    pub(super) fn of(settings: &Settings) -> Option<LocalEtcd> {
        Some(LocalEtcd { settings: settings.clone(), config: settings.store.managed.clone()? })
    }

    pub(super) fn name(&self) -> &str {
        self.settings.name.as_str()
    }

    pub(super) fn url(&self, address: &Address) -> String {
        format!("{}://{address}", if self.settings.store.tls.is_some() { "https" } else { "http" })
    }

    pub(super) fn peer_url(&self) -> String {
        self.url(&self.config.peer)
    }

    pub(super) fn endpoint(&self) -> anyhow::Result<Endpoint> {
        self.config.client.to_string().parse().context("primacy.etcd.address")
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.config.data_dir.join(name)
    }

    /// etcd's own data directory.
    pub(super) fn data(&self) -> PathBuf {
        self.path("data")
    }

    pub(super) fn roster(&self) -> Option<Roster> {
        Roster::load(&self.config.data_dir)
    }

    /// Whether there is a Raft log, which is etcd's own test for an existing member.
    pub(super) fn has_data(&self) -> anyhow::Result<bool> {
        Ok(!self.log_files()?.is_empty())
    }

    /// The files of the Raft log, oldest first.
    pub(crate) fn log_files(&self) -> anyhow::Result<Vec<PathBuf>> {
        let mut paths = named(&self.data().join("member/wal"), "")?;
        paths.retain(|path| path.extension().is_some_and(|extension| extension == "wal"));
        Ok(paths)
    }

    pub(super) fn has_marker(&self, name: &str) -> bool {
        self.path(name).exists()
    }

    pub(crate) fn set_marker(&self, name: &str, present: bool) -> anyhow::Result<()> {
        let path = self.path(name);
        match (present, path.exists()) {
            (true, false) => files::replace(&path, b"")?,
            (false, true) => {
                fs::remove_file(&path).with_context(|| format!("could not remove {}", path.display()))?;
                files::sync_parent(&path)?;
            }
            (true, true) | (false, false) => {}
        }
        Ok(())
    }

    /// Renames etcd's data, if there is any, and deletes all but the newest such copies. etcd must be stopped.
    pub(crate) fn set_data_aside(&self) -> anyhow::Result<()> {
        let data = self.data();
        let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%S%.3fZ");
        let aside = self.path(&format!("{OLD_DATA_PREFIX}{time}"));
        match fs::rename(&data, &aside) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            result => result.with_context(|| format!("could not rename {}", data.display()))?,
        }
        files::sync_parent(&aside)?;
        tracing::info!(path = %aside.display(), "moved etcd's old data aside");
        for old in named(&self.config.data_dir, OLD_DATA_PREFIX)?.iter().rev().skip(OLD_DATA_KEEP) {
            remove_tree(old)?;
        }
        Ok(())
    }

    /// Checks the directory without creating it. The permissions are checked unless the caller is root.
    pub(crate) fn check_dir(&self) -> anyhow::Result<()> {
        let dir = &self.config.data_dir;
        let user = geteuid();
        let existing = dir.ancestors().find(|path| path.exists()).unwrap_or(dir);
        let shown = existing.display();
        let owner = existing.metadata()?.uid();
        if !existing.is_dir() {
            bail!("primacy.etcd.data_dir: {shown} is not a directory");
        }
        if !user.is_root() && access(existing, Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK).is_err()
        {
            let text = dir.to_string_lossy();
            let user = user.as_raw();
            let dir = shlex::try_quote(&text)?;
            bail!(
                "primacy.etcd.data_dir: user {user} cannot write to {shown}, which belongs to user {owner}; run: \
                 mkdir -p {dir} && chown -R {user} {dir}"
            );
        }
        if dir.join("member").exists() {
            bail!(
                "primacy.etcd.data_dir: {shown} is the data directory of an etcd that Primacy does not manage; choose an \
                 empty directory"
            );
        }
        Ok(())
    }

    /// Creates the directory, and keeps other agents and `primacy etcd recover` out while the result is open.
    pub(super) fn claim(&self) -> anyhow::Result<File> {
        self.check_dir()?;
        create_dir(&self.config.data_dir)?;
        let path = self.path(CLAIM);
        let file = File::create(&path).with_context(|| format!("could not open {}", path.display()))?;
        if flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
            let dir = self.config.data_dir.display();
            bail!("primacy.etcd.data_dir: another agent or primacy command is using {dir}");
        }
        Ok(file)
    }

    /// Whether another process has [claimed](Self::claim) the directory.
    pub(crate) fn is_claimed(&self) -> bool {
        File::open(self.path(CLAIM))
            .is_ok_and(|file| flock(&file, FlockOperation::NonBlockingLockShared).is_err())
    }

    /// Fails unless etcd could listen on both of its ports.
    pub(super) fn check_ports(&self) -> anyhow::Result<()> {
        for (key, port) in [("client_port", self.config.client.port), ("peer_port", self.config.peer.port)] {
            let address = std::net::SocketAddr::new(self.config.listen, port);
            match TcpListener::bind(address) {
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::AddrInUse => bail!(
                    "primacy.etcd.{key}: {address} is in use; choose another port, or stop the program that uses it (the \
                     etcd package starts its own etcd.service)"
                ),
                Err(error) => bail!(
                    "primacy.etcd.address: could not listen on {address}: {error}; use an address of this host, or set \
                     primacy.etcd.listen"
                ),
            }
        }
        Ok(())
    }
}

/// Creates a directory and its parents, readable only by the owner.
pub(super) fn create_dir(path: &Path) -> anyhow::Result<()> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(path);
    created.with_context(|| format!("could not create {}", path.display()))
}

/// Deletes a directory, if it exists.
pub(super) fn remove_tree(path: &Path) -> anyhow::Result<()> {
    if_exists(fs::remove_dir_all(path))
        .map(drop)
        .with_context(|| format!("could not remove {}", path.display()))
}

/// The entries of `dir` whose names begin with `prefix`, sorted by name.
pub(super) fn named(dir: &Path, prefix: &str) -> anyhow::Result<Vec<PathBuf>> {
    let mut paths = list(dir).with_context(|| format!("could not read {}", dir.display()))?;
    paths.retain(|path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(prefix)));
    paths.sort();
    Ok(paths)
}
