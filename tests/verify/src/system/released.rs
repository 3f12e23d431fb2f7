//! The released agent that upgrade cases start from.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use super::command::{capture, cargo};
use super::paths;

/// The environment variable that names an existing executable of the release.
pub const VARIABLE: &str = "PRIMACY_LAB_RELEASED";

const COMMIT: &str = "0fccca2";

/// The executable named by [`VARIABLE`], or else one built once from the repository's history.
pub fn agent() -> Result<PathBuf> {
    if let Some(path) = std::env::var_os(VARIABLE) {
        return Ok(path.into());
    }
    let source = paths::target().join(format!("released-{COMMIT}"));
    let executable = source.join("target/release/primacy");
    if !executable.exists() {
        eprintln!("Building the agent of commit {COMMIT} in {}.", source.display());
        std::fs::create_dir_all(&source)?;
        let mut export = Command::new("sh");
        export.args(["-c", "git archive \"$0\" | tar -x -C \"$1\"", COMMIT]).arg(&source);
        export.current_dir(paths::repository());
        capture(export)
            .with_context(|| format!("export commit {COMMIT}: fetch the full history, or set {VARIABLE}"))?;
        let mut build = cargo();
        build.args(["build", "--release", "--locked", "--bin", "primacy", "--target-dir", "target"]);
        build.current_dir(&source);
        capture(build).with_context(|| format!("build commit {COMMIT}"))?;
    }
    Ok(executable)
}
