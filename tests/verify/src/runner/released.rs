//! Type-checks a released commit's own programs and tests against the current library crates.
//!
//! The commit is exported below `target`. Its library crates are emptied and made to depend on the current ones, so its
//! agent, model checker, simulator, lab and integration tests become ordinary outside callers.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use toml::{Table, Value};

use crate::system::command::cargo;
use crate::system::paths;
use crate::system::released::{FIFTH, FIRST, FOURTH, Release, SECOND, THIRD};

pub(super) fn check_first() -> Result<Command> {
    check(FIRST)
}

pub(super) fn check_second() -> Result<Command> {
    check(SECOND)
}

pub(super) fn check_third() -> Result<Command> {
    check(THIRD)
}

pub(super) fn check_fourth() -> Result<Command> {
    check(FOURTH)
}

pub(super) fn check_fifth() -> Result<Command> {
    check(FIFTH)
}

/// Exports a release into `directory`, so that it can share the target directory, and returns its manifest.
pub(super) fn export(release: Release, directory: &Path) -> Result<Table> {
    release.export(directory)?;
    // The current lock file selects the dependency versions that are already compiled.
    fs::copy(paths::repository().join("Cargo.lock"), directory.join("Cargo.lock"))?;
    let mut manifest: Table = fs::read_to_string(directory.join("Cargo.toml"))?.parse()?;
    // A distinct version keeps the old crates' artifacts apart from the current ones.
    table(table(&mut manifest, "workspace")?, "package")?
        .insert("version".into(), format!("0.0.0-released-{}", release.commit).into());
    let current: Table = fs::read_to_string(paths::repository().join("Cargo.toml"))?.parse()?;
    manifest.insert("profile".into(), current["profile"].clone());
    fs::write(directory.join("Cargo.toml"), manifest.to_string())?;
    Ok(manifest)
}

/// Prepares the exported workspace and returns the `cargo check` command for it.
fn check(release: Release) -> Result<Command> {
    let (repository, old) =
        (paths::repository(), paths::target().join(format!("callers-{}", release.commit)));
    let mut manifest = export(release, &old)?;
    let workspace = table(&mut manifest, "workspace")?;
    for (name, dependency) in table(workspace, "dependencies")?.iter_mut() {
        if let Some(Value::String(path)) = dependency.get_mut("path") {
            replace_library(&old.join(&*path), name)?;
            *path = repository.join(&*path).display().to_string();
        }
    }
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
    // Tests refer to the program by its original name.
    if directory.join("src/main.rs").exists() && !manifest.contains_key("bin") {
        let mut program = toml::toml! { path = "src/main.rs" };
        program.insert("name".into(), name.into());
        manifest.insert("bin".into(), vec![program].into());
    }
    table(&mut manifest, "dependencies")?.insert(name.into(), toml::toml! { workspace = true }.into());
    Ok(fs::write(directory.join("Cargo.toml"), manifest.to_string())?)
}

fn table<'a>(parent: &'a mut Table, key: &str) -> Result<&'a mut Table> {
    let value = parent.entry(key).or_insert_with(|| Table::new().into());
    value.as_table_mut().with_context(|| format!("{key} is not a table in a released Cargo.toml"))
}
