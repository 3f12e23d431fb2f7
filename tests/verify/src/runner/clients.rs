//! Lints and type-checks the programs in `tests/drivers` against the drivers that they use.

use std::process::Command;

use anyhow::Result;

use super::javascript;
use crate::system::{drivers, paths};

const CHECKS: &str = r#"
    "$0/bin/ruff" check --no-cache --line-length=120 --extend-select=ANN,B,I,UP client.py pool.py
    PYTHONPATH="$0:python" "$0/bin/mypy" --strict --cache-dir="$0/cache" client.py pool.py
    "$1/node_modules/.bin/tsc" --allowJs --checkJs --strict --noEmit --skipLibCheck --module nodenext client.mjs pool.mjs
    GOCACHE="$PWD/../go" /usr/bin/go vet pool.go
    /usr/bin/gofmt pool.go | diff pool.go -
"#;

/// Installs the drivers, which also checks the Java clients, and returns the command that checks the others.
pub(super) fn check() -> Result<Command> {
    let ((directory, _lock), linters) = (drivers::install()?, paths::target().join("python"));
    drivers::pip_install(&linters, &["mypy==2.4.1", "ruff==0.17.5"])?;
    let mut command = Command::new("env");
    command
        .envs(drivers::GO_VARIABLES)
        .arg("--chdir")
        .arg(directory)
        .args(["sh", "-ec", CHECKS])
        .arg(linters)
        .arg(javascript::install()?);
    Ok(command)
}
