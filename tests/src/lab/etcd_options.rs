//! The choice of a lab's etcd program, and of the process that runs it.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::system::paths;
use crate::system::stores::Store;

/// How a lab runs etcd.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct EtcdOptions {
    /// The store to run in place of etcd. Cases for a store choose it themselves.
    #[arg(long, global = true, default_value = "etcd", conflicts_with_all = ["is_managed", "uses_init"])]
    pub store: Store,
    /// Lets each host's agent run etcd, instead of the host's service manager. Cases choose for themselves.
    #[arg(long = "managed-etcd", global = true)]
    pub is_managed: bool,
    /// Creates the cluster with `primacy init` and `primacy join`: managed etcd, TLS and quorum commit.
    #[arg(long = "init", global = true)]
    pub uses_init: bool,
    /// The etcd executable, instead of the one in PATH. The user postgres must be able to run it.
    #[arg(id = "etcd", long, global = true, value_name = "PATH")]
    pub program: Option<PathBuf>,
    /// Further etcd executables, for the cases that test several versions.
    #[arg(long = "other-etcd", global = true, value_name = "PATH", num_args = 1..)]
    pub others: Vec<PathBuf>,
}

impl EtcdOptions {
    /// Links the chosen executables into the directory from which the hosts run them.
    pub(super) fn install(&self, programs: &Path) -> Result<()> {
        let program =
            self.program.clone().or_else(|| paths::program("etcd")).context("etcd is not installed")?;
        let link = |program: &Path, name: &str| {
            let program = program.canonicalize().with_context(|| format!("find {}", program.display()))?;
            std::os::unix::fs::symlink(program, programs.join(name)).context("link etcd into the lab")
        };
        std::fs::create_dir(programs.join("other-etcd"))?;
        for (index, other) in self.others.iter().enumerate() {
            link(other, &format!("other-etcd/{index}"))?;
        }
        link(&program, "etcd")
    }
}
