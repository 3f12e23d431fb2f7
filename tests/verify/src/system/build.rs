//! Builds the workspace's executables, in the profile of the running program.

use std::process::Stdio;

use anyhow::{Context, Result, ensure};

use super::command::cargo;
use super::paths;

/// Whether this program was built with `--release`.
pub const IS_RELEASE: bool = !cfg!(debug_assertions);

/// An environment variable that `cargo run` sets.
pub const RUN_BY_CARGO: &str = "CARGO_PKG_NAME";

/// Whether `cargo run` started this program. A program that was started in another way uses the executables as they are.
pub fn is_run_by_cargo() -> bool {
    std::env::var_os(RUN_BY_CARGO).is_some()
}

/// Brings the named executables up to date, and shows cargo's progress.
///
/// # Errors
/// The build fails.
pub fn update(names: &[&str]) -> Result<()> {
    update_with(&[], names)
}

/// Like [`update`], but without the default features.
///
/// # Errors
/// The build fails.
pub fn update_minimal(names: &[&str]) -> Result<()> {
    update_with(&["--no-default-features"], names)
}

fn update_with(options: &[&str], names: &[&str]) -> Result<()> {
    let mut build = cargo();
    build.args(["build", "--profile", paths::PROFILE]).args(options);
    build.args(names.iter().flat_map(|name| ["--bin", name]));
    let status = build.current_dir(paths::repository()).stdin(Stdio::null()).status().context("run cargo")?;
    ensure!(status.success(), "could not build {}", names.join(" and "));
    Ok(())
}
