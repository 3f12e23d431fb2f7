//! Finds the `etcd` executable and reads its version.

use anyhow::{Context, anyhow};
use primacy_core::policy::etcd::version::{Series, Version};
use primacy_member::settings::ManagedEtcd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Searched after `PATH`, which is often short in a service.
const USUAL_DIRS: [&str; 4] = ["/usr/local/bin", "/usr/bin", "/usr/local/sbin", "/opt/etcd"];

/// An etcd executable of a supported series.
pub struct Program {
    /// Its absolute path.
    pub path: PathBuf,
    /// Its version.
    pub version: Version,
    pub(super) series: &'static Series,
}

impl Program {
    /// Finds `bin`, which is a path or a name. Errors refer to `setting`, the key or option that selects it.
    ///
    /// # Errors
    /// If it is missing, cannot be run or is not supported.
    pub fn find(bin: &Path, setting: &str) -> anyhow::Result<Program> {
        let path = locate(bin).with_context(|| {
            format!(
                "{setting}: could not run {}, which was not found; install etcd (Debian and Ubuntu: apt install etcd-server), or give its path",
                bin.display()
            )
        })?;
        let shown = path.display();
        let output = command(&path).arg("--version").output();
        let output = output.with_context(|| format!("{setting}: could not run {shown}"))?;
        let version = parse_version(&String::from_utf8_lossy(&output.stdout)).with_context(|| {
            let why = String::from_utf8_lossy(&output.stderr);
            format!("{setting}: `{shown} --version` printed no etcd version; give the path of etcd\n{why}")
                .trim()
                .to_owned()
        })?;
        let series = version.series().map_err(|why| anyhow!("{setting}: {shown}: {why}"))?;
        Ok(Program { path, version, series })
    }

    pub(super) fn of(config: &ManagedEtcd) -> anyhow::Result<Program> {
        Program::find(&config.bin, "primacy.etcd.bin")
    }

    /// The tool that restores snapshots, if it is installed beside the program. One elsewhere may belong to another version.
    pub(super) fn restore_tool(&self) -> Option<PathBuf> {
        Some(self.path.canonicalize().ok()?.with_file_name(self.series.restore_tool))
            .filter(|tool| tool.is_file())
    }
}

/// A command for etcd with a minimal environment. etcd rejects `ETCD_*` variables that repeat an option, would notify
/// systemd in the agent's place, and would send its peer traffic through `HTTP_PROXY`.
pub(super) fn command(program: &Path) -> Command {
    let is_kept = |name: &str| ["PATH", "TZ", "GOMAXPROCS", "GOGC", "GOMEMLIMIT"].contains(&name);
    let mut command = primacy_os::command(program);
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

fn parse_version(output: &str) -> Option<Version> {
    Version::parse(output.lines().find_map(|line| line.strip_prefix("etcd Version:"))?.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_version() {
        assert_eq!(parse_version("etcd Version: 3.10.0-rc.1\nGit SHA: x\n"), Some(Version::new(3, 10, 0)));
        assert_eq!(parse_version("etcdctl version: 3.4.23\n"), None);
    }
}
