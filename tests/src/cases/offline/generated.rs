//! Completes the output of `primacy generate-config`, as an operator would.

use std::fs;

use anyhow::{Result, ensure};

use crate::cases::harness::Node;
use crate::network::CLIENT;
use crate::system::postgres;

/// Makes `generated.yml` the node's configuration, with the lab's etcd and `password` for both roles.
pub(super) fn install(node: &Node, password: &str) -> Result<()> {
    let text = node.sh("cat generated.yml")?;
    ensure!(text.matches("password: null").count() == 2, "{text}");
    let text = text.replace("password: null", &format!("password: {password}"));
    let mut text = text.replace("127.0.0.1:2379", &format!("{}:2379", CLIENT.address()));
    if !text.contains("bin_dir:") {
        text = text.replace(
            "\npostgresql:\n",
            &format!("\npostgresql:\n  bin_dir: {}\n", postgres::bin_dir()?.display()),
        );
    }
    fs::write(node.config_file(), text + "\n")?;
    node.run(&[&node.program(), "validate", "-i", &node.config_file()]).map(drop)
}
