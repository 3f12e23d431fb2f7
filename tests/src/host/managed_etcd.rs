//! The files of an etcd member that a host's agent runs.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::network::{Host, NODES};
use crate::system::paths;

/// The file in the lab's directory whose presence makes the agents run etcd.
const MARKER: &str = "managed-etcd";

/// The marker's content if `primacy init` creates the cluster.
const INIT: &str = "init";

/// Whether the agents of the lab in `root` run etcd.
pub fn is_enabled(root: &Path) -> bool {
    root.join(MARKER).exists()
}

/// Whether `primacy init` creates the cluster of the lab in `root`.
pub fn uses_init(root: &Path) -> bool {
    fs::read_to_string(root.join(MARKER)).is_ok_and(|text| text == INIT)
}

/// Makes the agents of the lab in `root` run etcd. Call this before the hosts' files are installed.
pub fn enable(root: &Path, uses_init: bool) -> Result<()> {
    fs::write(root.join(MARKER), if uses_init { INIT } else { "" })
        .context("mark the lab as using managed etcd")
}

/// One host's managed etcd.
#[derive(Clone, Debug)]
pub struct ManagedEtcd {
    root: PathBuf,
    host: Host,
}

impl ManagedEtcd {
    /// The member on a host of the lab in `root`.
    pub fn new(root: &Path, host: Host) -> ManagedEtcd {
        ManagedEtcd { root: root.to_owned(), host }
    }

    /// The value of `primacy.etcd.data_dir`.
    pub fn directory(&self) -> PathBuf {
        self.file(if uses_init(&self.root) { "postgres/etcd" } else { "etcd" })
    }

    /// The script through which the agent starts etcd.
    pub fn program(&self) -> PathBuf {
        self.file("start-etcd")
    }

    /// The section `primacy.etcd` of the agent's configuration.
    pub fn section(&self) -> Value {
        json!({ "data_dir": self.directory(), "bin": self.program() })
    }

    /// The value of `etcd3.hosts`.
    pub fn endpoints() -> Vec<String> {
        NODES.iter().map(|node| format!("{}:2379", node.address())).collect()
    }

    /// Gives the directory to the agent's user, and writes the script through which the agent starts etcd.
    pub fn install(&self) -> Result<()> {
        let (user, group) = paths::user("postgres").context("no user postgres")?;
        fs::create_dir_all(self.directory())?;
        std::os::unix::fs::chown(self.directory(), Some(user), Some(group))?;
        let (blocked, etcd) = (self.file("etcd-blocked"), self.root.join("bin/etcd"));
        let (blocked, etcd) = (blocked.display(), etcd.display());
        let script =
            format!("#!/bin/sh\n[ \"$1\" != --version ] && [ -e {blocked} ] && exit 1\nexec {etcd} \"$@\"\n");
        fs::write(self.program(), script)?;
        Ok(fs::set_permissions(self.program(), fs::Permissions::from_mode(0o755))?)
    }

    /// Lets this host's agent create a new etcd cluster, as `primacy init` does.
    pub(crate) fn allow_bootstrap(&self) -> Result<()> {
        if uses_init(&self.root) {
            return Ok(());
        }
        fs::write(self.directory().join("bootstrap"), "").context("allow etcd's bootstrap")
    }

    /// Sets whether the agent's attempts to start etcd succeed. A running etcd is not affected.
    pub(crate) fn set_startable(&self, is_startable: bool) -> Result<()> {
        let blocked = self.file("etcd-blocked");
        match (is_startable, blocked.exists()) {
            (true, true) => Ok(fs::remove_file(blocked)?),
            (false, false) => Ok(fs::write(blocked, "")?),
            (true, false) | (false, true) => Ok(()),
        }
    }

    /// Empties the directory, as the replacement of a disk does.
    pub fn wipe(&self) -> Result<()> {
        fs::remove_dir_all(self.directory()).with_context(|| format!("wipe the etcd of {}", self.host))?;
        self.install()
    }

    fn file(&self, name: &str) -> PathBuf {
        self.root.join(self.host.to_string()).join(name)
    }
}

/// The `--election-timeout` of the etcd process with this PID, in milliseconds.
pub fn election_timeout_ms(pid: i32) -> Option<u64> {
    let command = fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
    let mut words = command.split(['\0', '=']).skip_while(|word| *word != "--election-timeout");
    words.nth(1)?.parse().ok()
}
