//! The sizes that `init` and `join` choose for PostgreSQL.

use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};

use super::member::{Member, members};
use crate::cases::harness::{Cluster, TIMEOUT, wait_until};
use crate::system::command::capture;

/// Each host gets its own sizes, and the dynamic configuration overrides them.
pub(crate) fn for_each_host(cluster: &Cluster) -> Result<()> {
    let [mut large, mut small, mut plain] = members(cluster);
    pretend_memory(&large, 1_024)?;
    pretend_memory(&small, 256)?;
    let printed = large.set_up(&[], &["init"])?.checked()?;
    ensure!(printed.contains("shared_buffers = 256MB") && printed.contains("max_wal_size = "), "{printed}");
    large.start("/primary")?;
    let token = large.token(&[])?;
    small.join(&large, &token, &[])?.checked()?;
    small.start("/replica")?;
    plain.join(&large, &token, &["--no-sizing"])?.checked()?;
    plain.start("/replica")?;
    for (member, buffers) in [(&large, "256MB"), (&small, "64MB"), (&plain, "128MB")] {
        wait_setting(member, "shared_buffers", buffers)?;
    }
    large.cli(&["edit-config", "--force", "-p", "Effective_Cache_Size=77MB"])?.checked()?;
    for member in [&large, &small, &plain] {
        wait_setting(member, "effective_cache_size", "77MB")?;
    }
    large.cli(&["edit-config", "--force", "-p", "Effective_Cache_Size=null"])?.checked()?;
    wait_setting(&small, "effective_cache_size", "192MB")?;
    small.edit("192MB", "99MB")?;
    small.cli(&["reload", "--force"])?.checked()?;
    wait_setting(&small, "effective_cache_size", "99MB")?;

    let second =
        "--scope second --dir second --port 6432 --rest-port 9008 --etcd-port 3379 --etcd-peer-port 3380";
    let printed = large.node.sh(&format!("{} init {second}", large.node.program()))?;
    ensure!(printed.contains("shared_buffers = 128MB"), "the running server was not considered: {printed}");
    Ok(())
}

/// A cluster without sizes, as those of earlier releases are, gets none through a new member.
pub(super) fn turned_off(cluster: &Cluster) -> Result<()> {
    let [mut first, second] = members(cluster);
    first.set_up(&[], &["init", "--no-sizing"])?.checked()?;
    first.start("/primary")?;
    second.join(&first, &first.token(&[])?, &[])?.checked()?;
    for member in [first, second] {
        ensure!(
            !fs::read_to_string(member.path("primacy.yml"))?.contains("shared_buffers"),
            "{:?} is sized",
            member.node
        );
    }
    Ok(())
}

/// Replaces `/proc/meminfo` in the host's private `/proc`.
fn pretend_memory(member: &Member, megabytes: u64) -> Result<()> {
    let file = member.node.directory().join("meminfo");
    fs::write(&file, format!("MemTotal: {} kB\n", megabytes * 1_024))?;
    let mut mount = Command::new("nsenter");
    mount
        .args(["--target", &member.node.read("init.pid"), "--mount", "--pid", "mount", "--bind"])
        .arg(file)
        .arg("/proc/meminfo");
    capture(mount).map(drop)
}

fn wait_setting(member: &Member, name: &str, expected: &str) -> Result<()> {
    let (node, config, show) = (&member.node, member.path("primacy.yml"), format!("SHOW {name}"));
    wait_until(&format!("{name} is {expected} on {node:?}"), TIMEOUT, || {
        let found = node.run(&[
            &node.program(),
            "query",
            "-c",
            &config,
            "--member",
            &node.name(),
            "--command",
            &show,
            "--",
            "-Atq",
        ])?;
        ensure!(found == expected, "it is {found}");
        Ok(true)
    })
}
