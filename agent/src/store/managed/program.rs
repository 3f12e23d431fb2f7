//! Finds the `etcd` executable and checks its version.

use crate::config::ManagedEtcd;
use anyhow::{Context, bail};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Searched after `PATH`, which is often short in a service.
const USUAL_DIRS: [&str; 4] = ["/usr/local/bin", "/usr/bin", "/usr/local/sbin", "/opt/etcd"];

/// The first release with learners.
const OLDEST_VERSION: (u32, u32) = (3, 4);

/// The path and the version of the program that `primacy.etcd.bin` names.
///
/// # Errors
/// If it is missing, cannot be run or is too old.
pub(super) fn find_program(config: &ManagedEtcd) -> anyhow::Result<(PathBuf, String)> {
    let path = locate(&config.bin).with_context(|| {
        format!(
            "primacy.etcd.bin: {} was not found; install etcd 3.4 or later (Debian and Ubuntu: apt install etcd-server), \
             or set this key to its path",
            config.bin.display()
        )
    })?;
    let shown = path.display();
    let output = command(&path).arg("--version").output();
    let output = output.with_context(|| format!("primacy.etcd.bin: could not run {shown}"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let Some((version, number)) = parse_version(&text) else {
        bail!(
            "primacy.etcd.bin: `{shown} --version` printed no etcd version; set this key to the path of etcd"
        );
    };
    if number < OLDEST_VERSION {
        bail!("primacy.etcd.bin: {shown} is etcd {version}; install etcd 3.4 or later");
    }
    Ok((path, version.to_owned()))
}

/// A command for etcd with a minimal environment. etcd rejects `ETCD_*` variables that repeat an option, would notify
/// systemd in the agent's place, and would send its peer traffic through `HTTP_PROXY`.
pub(super) fn command(program: &Path) -> Command {
    let is_kept = |name: &str| ["PATH", "TZ", "GOMAXPROCS", "GOGC", "GOMEMLIMIT"].contains(&name);
    let mut command = Command::new(program);
    command.env_clear().stdin(Stdio::null());
    command.envs(std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_kept)));
    // etcd 3.4 does not start on this architecture otherwise.
    if cfg!(target_arch = "aarch64") {
        command.env("ETCD_UNSUPPORTED_ARCH", "arm64");
    }
    command
}

fn locate(bin: &Path) -> Option<PathBuf> {
    let search = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&search).chain(USUAL_DIRS.map(PathBuf::from));
    let found = match bin.components().count() {
        1 => dirs.map(|dir| dir.join(bin)).find(|path| path.is_file()),
        _ => Some(bin.to_owned()).filter(|path| path.is_file()),
    };
    std::path::absolute(found?).ok()
}

fn parse_version(output: &str) -> Option<(&str, (u32, u32))> {
    let version = output.lines().find_map(|line| line.strip_prefix("etcd Version:"))?.trim();
    let mut parts = version.split('.').map(|part| part.parse().ok());
    Some((version, (parts.next()??, parts.next()??)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_version() {
        assert_eq!(parse_version("etcd Version: 3.10.0-rc.1\nGit SHA: x\n"), Some(("3.10.0-rc.1", (3, 10))));
        assert_eq!(parse_version("etcdctl version: 3.4.23\n"), None);
    }
}
