//! The choice of a lab's etcd program, and of the process that runs it.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::system::paths;

/// How a lab runs etcd.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct EtcdOptions {
    /// Lets each host's agent run etcd, instead of the host's service manager. Cases choose for themselves.
    #[arg(long = "managed-etcd", global = true)]
    pub is_managed: bool,
    /// Creates the cluster with `primacy init` and `primacy join`: managed etcd, TLS and quorum commit.
    #[arg(long = "init", global = true)]
    pub uses_init: bool,
    /// The etcd executable, instead of the one in PATH. The user postgres must be able to run it.
    #[arg(id = "etcd", long, global = true, value_name = "PATH")]
    pub program: Option<PathBuf>,
}

impl EtcdOptions {
    /// Links the chosen executable into the directory from which the hosts run it.
    pub(super) fn install(&self, programs: &Path) -> Result<()> {
        let program =
            self.program.clone().or_else(|| paths::program("etcd")).context("etcd is not installed")?;
        let program = program.canonicalize().with_context(|| format!("find {}", program.display()))?;
        std::os::unix::fs::symlink(program, programs.join("etcd")).context("link etcd into the lab")
    }
}
