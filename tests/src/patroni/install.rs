//! Installs Patroni and the other Python tools from PyPI.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use super::ctl::PYTHON;
use crate::cluster::Node;
use crate::lab::Lab;
use crate::system::command::capture;
use crate::system::packages::{self, Requirement};
use crate::system::paths;

const PACKAGES: [&str; 4] = [
    "patroni[etcd3,consul,zookeeper]==4.1.*",
    "psycopg2-binary",
    "check-patroni==2.2.*",
    "prometheus-client==0.21.*",
];

/// Installs the packages into `target/tools` unless they are there, and returns that directory.
pub(crate) fn python_tools() -> Result<PathBuf> {
    let directory = paths::target().join("tools");
    // Another lab may be installing them.
    fs::create_dir_all(&directory)?;
    let lock = fs::File::open(&directory)?;
    lock.lock()?;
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

/// A copy of the packages that the user postgres can read.
pub(crate) struct Installation(PathBuf);

impl Installation {
    pub(crate) fn copy_into(lab: &Lab) -> Result<Installation> {
        let directory = paths::lab_dir(&lab.name).join("python");
        let mut copy = Command::new("cp");
        // Python's byte code is valid only while the sources keep their modification times.
        copy.args(["-r", "--preserve=timestamps"]).arg(python_tools()?).arg(&directory);
        capture(copy)?;
        Ok(Installation(directory))
    }

    /// The assignment for `env` with which Python finds the packages.
    pub(crate) fn environment(&self) -> String {
        format!("PYTHONPATH={}", self.0.display())
    }

    /// Makes Patroni the agent service of the nodes.
    pub(crate) fn replace_agents(&self, nodes: &[Node]) -> Result<()> {
        let command = format!("env TZ=UTC {} {PYTHON} {}/bin/patroni", self.environment(), self.0.display());
        nodes.iter().try_for_each(|node| node.install_command(&command))
    }

    /// Runs `patronictl` with the node's configuration file.
    pub(crate) fn ctl(&self, node: &Node, args: &str) -> Result<String> {
        let code = "from patroni.ctl import ctl; ctl()";
        let program = ["env", &self.environment(), PYTHON, "-c", code, "-c", &node.config_file()];
        node.run(&program.into_iter().chain(args.split(' ')).collect::<Vec<_>>())
    }
}
