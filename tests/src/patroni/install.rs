//! Installs Patroni and the other Python tools from PyPI.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use super::ctl::PYTHON;
use crate::system::command::capture;
use crate::system::packages::{self, Requirement};
use crate::system::paths;

const PACKAGES: [&str; 4] =
    ["patroni[etcd3]==4.1.*", "psycopg2-binary", "check-patroni==2.2.*", "prometheus-client==0.21.*"];

/// Installs the packages into `target/tools` unless they are there, and returns that directory.
pub(crate) fn python_tools() -> Result<PathBuf> {
    let directory = paths::target().join("tools");
    let complete = directory.join("complete");
    let wanted = PACKAGES.join("\n");
    if fs::read_to_string(&complete).ok().as_ref() != Some(&wanted) {
        packages::install_for(&[Requirement { package: "python3-pip", program: "pip3" }])?;
        let mut pip = Command::new(PYTHON);
        pip.args(["-m", "pip", "install", "--upgrade", "--target"]).arg(&directory).args(PACKAGES);
        capture(pip).context("install the Python packages")?;
        fs::write(&complete, wanted)?;
        paths::chown_to_target_owner(&directory);
    }
    Ok(directory)
}
