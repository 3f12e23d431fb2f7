//! The released commits, and their agents, from which upgrade cases start.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use super::command::{capture, cargo};
use super::paths;

/// The environment variable that names an existing executable of [`FIRST`].
pub const VARIABLE: &str = "PRIMACY_LAB_RELEASED";

/// A commit whose interfaces and stored formats must keep working.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Release {
    /// The abbreviated commit ID.
    pub commit: &'static str,
    /// The environment variable that names an existing executable of its agent.
    pub variable: &'static str,
    /// The newest major version of PostgreSQL that its agent runs.
    pub newest_postgres: u32,
}

/// Release 0.1.0.
pub const FIRST: Release = Release { commit: "0fccca2", variable: VARIABLE, newest_postgres: 15 };

/// The first release with `init`, managed etcd and live upgrades.
pub const SECOND: Release =
    Release { commit: "127d6a4e", variable: "PRIMACY_LAB_RELEASED_127D6A4E", newest_postgres: 18 };

/// The first release with `Node::step` and PostgreSQL 19.
pub const THIRD: Release =
    Release { commit: "86845c0c", variable: "PRIMACY_LAB_RELEASED_86845C0C", newest_postgres: 19 };

/// Release 0.2.0.
pub const FOURTH: Release =
    Release { commit: "0cfd0059", variable: "PRIMACY_LAB_RELEASED_0CFD0059", newest_postgres: 19 };

/// Release 0.3.0.
pub const FIFTH: Release =
    Release { commit: "ac16c85d", variable: "PRIMACY_LAB_RELEASED_AC16C85D", newest_postgres: 19 };

/// All releases, the oldest first.
pub const ALL: &[Release] = &[FIRST, SECOND, THIRD, FOURTH, FIFTH];

/// The agent of [`FIRST`].
pub fn agent() -> Result<PathBuf> {
    FIRST.agent()
}

impl Release {
    /// The executable named by the release's variable, or else one built once from the repository's history.
    pub fn agent(&self) -> Result<PathBuf> {
        let Release { commit, variable, .. } = self;
        if let Some(path) = std::env::var_os(variable) {
            return Ok(path.into());
        }
        let source = paths::target().join(format!("released-{commit}"));
        let executable = source.join("target/debug/primacy");
        if !executable.exists() {
            eprintln!(
                "Building the agent of commit {commit} in {}. To use an executable, set {variable}.",
                source.display()
            );
            self.export(&source)?;
            let mut build = cargo();
            build.args(["build", "--locked", "--bin", "primacy", "--target-dir", "target"]);
            build.envs([("CARGO_PROFILE_DEV_DEBUG", "false"), ("CARGO_INCREMENTAL", "0")]);
            let status = build.current_dir(&source).stdin(Stdio::null()).status().context("run cargo")?;
            ensure!(status.success(), "could not build commit {commit}");
        }
        Ok(executable)
    }

    /// Writes the commit's files into `directory`.
    pub fn export(&self, directory: &Path) -> Result<()> {
        std::fs::create_dir_all(directory)?;
        let mut export = Command::new("sh");
        export.args(["-c", "git archive \"$0\" | tar -x -C \"$1\"", self.commit]).arg(directory);
        export.current_dir(paths::repository());
        capture(export)
            .map(drop)
            .with_context(|| format!("export commit {}: fetch the full history", self.commit))
    }
}
