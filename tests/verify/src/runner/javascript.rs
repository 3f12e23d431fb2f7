//! Lints and type-checks the JavaScript of the dashboard and of the manual's checks.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::system::drivers;
use crate::system::packages::{self, Requirement};
use crate::system::paths;

const ASSETS: &str = "agent/api/src/dashboard/assets";
const MANUAL_CHECKS: &str = "tests/verify/manual";

/// These versions run on the Node.js 18 of Debian 12.
const PACKAGES: [&str; 5] =
    ["eslint@9.39.5", "@eslint/js@9.39.5", "typescript@5.9.3", "playwright-core@1.56.1", "@types/node@18"];

/// `$0` is the directory of the npm packages, `$1` is [`ASSETS`], and `$2` is [`MANUAL_CHECKS`].
const TYPE_CHECKS: &str = r#"
    "$0/.bin/tsc" --project "$1"
    "$0/.bin/tsc" --project "$2" --baseUrl "$0" --typeRoots "$0/@types"
"#;

/// Installs ESLint if necessary, and returns the command that runs it.
pub(super) fn eslint() -> Result<Command> {
    let tools = install()?;
    // The imports of a configuration file are resolved from its own directory.
    let config = tools.join("eslint.config.mjs");
    fs::write(&config, include_str!("eslint.config.mjs"))?;
    let mut command = Command::new(tools.join("node_modules/.bin/eslint"));
    command.args(["--max-warnings=0", "--config"]).arg(config).args([ASSETS, MANUAL_CHECKS, "tests/drivers"]);
    Ok(command)
}

/// Like [`eslint`], for the TypeScript compiler, which checks the JSDoc types.
pub(super) fn tsc() -> Result<Command> {
    let modules = install()?.join("node_modules");
    let mut command = Command::new("sh");
    command.args(["-ec", TYPE_CHECKS]).arg(modules).args([ASSETS, MANUAL_CHECKS]);
    Ok(command)
}

/// Installs [`PACKAGES`] from npm unless they are present, and returns their directory.
pub(super) fn install() -> Result<PathBuf> {
    let directory = paths::target().join("javascript");
    packages::install_for(&[Requirement { package: "npm", program: "npm" }])?;
    drivers::npm_install(&directory, &PACKAGES)?;
    Ok(directory)
}
