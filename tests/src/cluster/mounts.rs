//! File systems that only one host sees. They are unmounted when the host is powered off.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::cluster::Node;
use crate::lab::shell::Output;
use crate::system::postgres;

/// Runs a shell script as root on the node, in its home directory. `args` become `$1` and so on.
pub(crate) fn try_as_root(node: &Node, script: &str, args: &[&Path]) -> Result<Output> {
    let init =
        fs::read_to_string(node.home().with_file_name("init.pid")).context("the host is powered off")?;
    let output = Command::new("nsenter")
        .args(["--target", &init, "--mount", "--pid", "--net", "env", "--chdir"])
        .arg(node.home())
        .args(["sh", "-ec", script, "sh"])
        .args(args)
        .env_clear()
        .env("PATH", format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", postgres::bin_dir()?.display()))
        .output()?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).trim().to_owned();
    Ok(Output { success: output.status.success(), text })
}

/// Like [`try_as_root`], for a script that must succeed.
pub(crate) fn as_root(node: &Node, script: &str, args: &[&Path]) -> Result<String> {
    try_as_root(node, script, args)?.checked().with_context(|| format!("`{script}` failed"))
}

/// Mounts an ext4 file system that belongs to `postgres`, with the unreadable `lost+found` that `mkfs` creates. After a
/// power loss, the same call mounts the same file system again.
pub(crate) fn mount_ext4(node: &Node, path: &Path, megabytes: u32) -> Result<()> {
    let name = path.file_name().context("a mount point needs a name")?;
    let image = node.home().with_file_name(name).with_extension("ext4");
    let is_new = !image.exists();
    if is_new {
        as_root(node, &format!("mkfs.ext4 -q -b 4096 -m 0 -J size=4 \"$1\" {megabytes}M"), &[&image])?;
    }
    as_root(node, "mkdir -p \"$2\"; mount -o loop \"$1\" \"$2\"; chown postgres: \"$2\"", &[&image, path])?;
    let is_readable = node.try_run(&["ls", &path.join("lost+found").to_string_lossy()])?.success;
    ensure!(!is_new || !is_readable, "postgres can read lost+found");
    Ok(())
}

/// Replaces a directory of the real machine with the node's own, which keeps its contents across a power loss.
pub(crate) fn mount_private(node: &Node, path: &Path) -> Result<()> {
    let own = node.home().with_file_name(path.to_string_lossy().replace('/', "_"));
    as_root(node, "install -d -o postgres -g postgres \"$1\"; mount --bind \"$1\" \"$2\"", &[&own, path])
        .map(drop)
}

/// Makes the home directory in `/etc/passwd` private to the node, and returns its path.
pub(crate) fn private_home(node: &Node) -> Result<PathBuf> {
    let home = PathBuf::from(node.sh("getent passwd postgres | cut -d: -f6")?);
    ensure!(
        !postgres::bin_dir()?.starts_with(&home),
        "PostgreSQL's programs must not be in {}",
        home.display()
    );
    mount_private(node, &home)?;
    Ok(home)
}

/// Fills the file system of `dir` up to this much free space, with the file `ballast`.
pub(crate) fn leave_free(node: &Node, dir: &str, megabytes: u32) -> Result<()> {
    let size = format!("$(( $(df -m --output=avail {dir} | tail -1) - {megabytes} ))M");
    node.sh(&format!("fallocate -l {size} {dir}/ballast")).map(drop)
}
