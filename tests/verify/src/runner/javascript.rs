//! Lints and type-checks the dashboard's JavaScript.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::system::drivers;
use crate::system::packages::{self, Requirement};
use crate::system::paths;

const ASSETS: &str = "agent/service/src/api/ui/assets";

/// These versions run on the Node.js 18 of Debian 12.
const PACKAGES: [&str; 3] = ["eslint@9.39.5", "@eslint/js@9.39.5", "typescript@5.9.3"];

/// Installs ESLint if necessary, and returns the command that runs it.
pub(super) fn eslint() -> Result<Command> {
    let tools = install()?;
    // The imports of a configuration file are resolved from its own directory.
    let config = tools.join("eslint.config.mjs");
    fs::write(&config, include_str!("eslint.config.mjs"))?;
    let mut command = Command::new(tools.join("node_modules/.bin/eslint"));
    command.args(["--max-warnings=0", "--config"]).arg(config).args([ASSETS, "tests/drivers"]);
    Ok(command)
}

/// Like [`eslint`], for the TypeScript compiler, which checks the JSDoc types.
pub(super) fn tsc() -> Result<Command> {
    let mut command = Command::new(install()?.join("node_modules/.bin/tsc"));
    command.args(["--project", ASSETS]);
    Ok(command)
}

/// Installs [`PACKAGES`] from npm unless they are present, and returns their directory.
pub(super) fn install() -> Result<PathBuf> {
    let directory = paths::target().join("javascript");
    packages::install_for(&[Requirement { package: "npm", program: "npm" }])?;
    drivers::npm_install(&directory, &PACKAGES)?;
    Ok(directory)
}
