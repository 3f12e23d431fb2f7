//! Builds the manual's site in `target/manual`, for the checks in `tests/verify/manual`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::{javascript, scripts};
use crate::system::command::{capture, cargo};
use crate::system::packages::{self, Requirement};
use crate::system::paths;

/// `agent/packaging/src/tools.rs` names the same version.
const MDBOOK_VERSION: &str = "0.5.2";

/// Installs the tools, builds the site, and returns the command that checks its links and its search.
pub(super) fn check() -> Result<Command> {
    let site = paths::target().join("manual");
    build(&site)?;
    packages::install_for(&[Requirement { package: "chromium", program: "chromium" }])?;
    let chromium = paths::program("chromium").context("chromium is not in PATH")?;
    let modules = javascript::install()?.join("node_modules");
    let mut command = Command::new("node");
    command.arg("tests/verify/manual/check.cjs").arg(chromium).arg(site).env("NODE_PATH", modules);
    Ok(command)
}

fn build(site: &Path) -> Result<()> {
    let mut mdbook = Command::new(install_mdbook()?);
    mdbook.arg("build").arg(paths::repository().join("docs")).arg("--dest-dir").arg(site);
    // mdBook only warns about text that it takes for an HTML tag, and leaves that text out.
    mdbook.env("MDBOOK_LOG", "warn");
    let warnings = capture(mdbook).context("build the manual")?;
    ensure!(warnings.is_empty(), "mdBook printed warnings:\n{warnings}");
    Ok(())
}

/// Installs mdBook unless it is present, and returns its path. It is compiled only if micromamba is missing.
fn install_mdbook() -> Result<PathBuf> {
    let prefix = paths::target().join(format!("mdbook-{MDBOOK_VERSION}"));
    let program = prefix.join("bin/mdbook");
    if program.exists() {
        return Ok(program);
    }
    if let Some(micromamba) = paths::program("micromamba") {
        scripts::conda_install(&micromamba, &prefix, &format!("mdbook={MDBOOK_VERSION}"))?;
    } else {
        let mut install = cargo();
        install.args(["install", "--locked", "--debug", "mdbook", "--version", MDBOOK_VERSION]);
        install.arg("--root").arg(&prefix).env("CARGO_PROFILE_DEV_DEBUG", "false");
        capture(install).context("install mdBook with cargo")?;
    }
    Ok(program)
}
