//! Type-checks the released commit's own programs and tests against the current library crates.
//!
//! The commit is exported below `target`. Its library crates are emptied and made to depend on the current ones, so its
//! agent, model checker, simulator, lab and integration tests become ordinary outside callers.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use toml::{Table, Value};

use crate::system::command::{capture, cargo};
use crate::system::paths;

const COMMIT: &str = "0fccca2";

/// Prepares the exported workspace and returns the `cargo check` command for it.
pub(super) fn check() -> Result<Command> {
    let (repository, old) = (paths::repository(), paths::target().join(format!("callers-{COMMIT}")));
    fs::create_dir_all(&old)?;
    let mut export = Command::new("sh");
    export.args(["-c", "git archive \"$0\" | tar -x -C \"$1\"", COMMIT]).arg(&old).current_dir(&repository);
    capture(export).with_context(|| format!("could not export commit {COMMIT}; fetch the full history"))?;
    // The current lock file selects the dependency versions that are already compiled.
    fs::copy(repository.join("Cargo.lock"), old.join("Cargo.lock"))?;

    let mut manifest: Table = fs::read_to_string(old.join("Cargo.toml"))?.parse()?;
    let workspace = table(&mut manifest, "workspace")?;
    // A distinct version keeps the old crates' artifacts apart from the current ones in the shared target directory.
    table(workspace, "package")?.insert("version".into(), "0.0.0-released".into());
    for (name, dependency) in table(workspace, "dependencies")?.iter_mut() {
        if let Some(Value::String(path)) = dependency.get_mut("path") {
            replace_library(&old.join(&*path), name)?;
            *path = repository.join(&*path).display().to_string();
        }
    }
    let current: Table = fs::read_to_string(repository.join("Cargo.toml"))?.parse()?;
    manifest.insert("profile".into(), current["profile"].clone());
    fs::write(old.join("Cargo.toml"), manifest.to_string())?;

    let mut command = cargo();
    command.args(["check", "--workspace", "--all-targets", "--keep-going", "--message-format=short"]);
    command.arg("--manifest-path").arg(old.join("Cargo.toml")).arg("--target-dir").arg(paths::target());
    Ok(command)
}

/// Empties the old library in `directory`, and lets its package's other targets use the current library `name`.
fn replace_library(directory: &Path, name: &str) -> Result<()> {
    fs::write(directory.join("src/lib.rs"), "//! Replaced by the current library.\n")?;
    let mut manifest: Table = fs::read_to_string(directory.join("Cargo.toml"))?.parse()?;
    table(&mut manifest, "package")?.insert("name".into(), format!("released-{name}").into());
    table(&mut manifest, "dependencies")?.insert(name.into(), toml::toml! { workspace = true }.into());
    Ok(fs::write(directory.join("Cargo.toml"), manifest.to_string())?)
}

fn table<'a>(parent: &'a mut Table, key: &str) -> Result<&'a mut Table> {
    let value = parent.entry(key).or_insert_with(|| Table::new().into());
    value.as_table_mut().with_context(|| format!("{key} is not a table in a released Cargo.toml"))
}
