//! The released commits, and their agents, from which upgrade cases start.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use super::command::{capture, cargo};
use super::paths;

/// A released commit.
#[derive(Clone, Copy, Debug)]
pub struct Release {
    /// The abbreviated commit ID.
    pub commit: &'static str,
    /// The environment variable that names an existing executable of its agent.
    pub variable: &'static str,
}

/// Release 0.4.0, whose agents must work in one cluster with the current ones.
pub const BASELINE: Release = Release { commit: "dbeaa543", variable: "PRIMACY_LAB_RELEASED" };

/// Release 0.1.0, whose stored data must stay readable. It runs PostgreSQL 14 and 15.
pub const OLDEST: Release = Release { commit: "0fccca2", variable: "PRIMACY_LAB_OLDEST" };

/// Release 0.2.0.
pub const V0_2: Release = Release { commit: "0cfd0059", variable: "PRIMACY_LAB_0_2" };

/// Release 0.3.0, the first with managed backups.
pub const V0_3: Release = Release { commit: "ac16c85d", variable: "PRIMACY_LAB_0_3" };

/// The releases that the lab runs.
pub const ALL: &[Release] = &[OLDEST, V0_2, V0_3, BASELINE];

impl Release {
    /// The executable named by the release's variable, or else one built once from the repository's history.
    pub fn agent(&self) -> Result<PathBuf> {
        let Release { commit, variable } = self;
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
