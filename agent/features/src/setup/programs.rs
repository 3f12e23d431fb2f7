//! Chooses the PostgreSQL installation and the etcd program. They run as the agent's user, never as root.

use crate::managed_etcd::Program;
use anyhow::{anyhow, bail};
use primacy_core::policy::etcd::version::{self, Peer};
use primacy_member::host::account::Account;
use primacy_member::host::directories::find_bin_dir;
use primacy_postgres::{Instant, Version};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Returns `given`, or else the first of the installation on the `PATH` and the packaged ones, newest first, that has the
/// `required` version.
pub(super) fn postgres(
    account: &Account,
    given: Option<&Path>,
    required: Option<Version>,
) -> anyhow::Result<(PathBuf, Version)> {
    account.block_on(async || {
        let candidates = given.map_or_else(installations, |dir| vec![dir.to_owned()]);
        let mut rejected = Vec::new();
        for dir in candidates {
            match version(&dir).await {
                Ok(version) if required.is_none_or(|required| required == version) => return Ok((dir, version)),
                Ok(version) => rejected.push(format!("\n  {} has PostgreSQL {version}", dir.display())),
                Err(error) => rejected.push(format!("\n  {error:#}")),
            }
        }
        let found = rejected.concat();
        match required {
            Some(version) => bail!(
                "the cluster runs PostgreSQL {version}, and all members need that major version; install it, or pass its \
                 directory with --bin-dir{found}"
            ),
            None => bail!("found no usable PostgreSQL server; install it, or pass its directory with --bin-dir{found}"),
        }
    })
}

async fn version(dir: &Path) -> anyhow::Result<Version> {
    let dir = find_bin_dir(Some(dir), Path::new(""), &Default::default())?;
    Ok(Version::of_binaries(&dir, Instant::now() + Duration::from_secs(30)).await?)
}

fn installations() -> Vec<PathBuf> {
    let mut packaged: Vec<PathBuf> = Version::all()
        .flat_map(|major| {
            [format!("/usr/pgsql-{major}/bin").into(), format!("/usr/lib/postgresql/{major}/bin").into()]
        })
        .collect();
    packaged.reverse();
    packaged.retain(|dir| dir.join("initdb").is_file());
    let on_path = on_path("initdb").and_then(|path| path.parent().map(Path::to_owned));
    on_path
        .filter(|dir| packaged.first().is_none_or(|newest| newest != dir))
        .into_iter()
        .chain(packaged)
        .collect()
}

/// Returns `given`, or else the installed `etcd`, if its version is usable.
pub(super) fn etcd(account: &Account, given: Option<&Path>) -> anyhow::Result<PathBuf> {
    let bin = given.map_or_else(|| Ok("etcd".into()), std::path::absolute)?;
    let Program { path, version, .. } = etcd_beside(account, &bin, &[])?;
    if let Some(warning) = version.warning() {
        note!("warning: {warning}");
    }
    Ok(path)
}

/// Returns the program `bin`, if it may join these members.
pub(super) fn etcd_beside(account: &Account, bin: &Path, members: &[Peer<'_>]) -> anyhow::Result<Program> {
    let program = account.run(|| Program::find(bin, "--etcd-bin"))?;
    version::check(program.version, None, members)
        .map_err(|why| anyhow!("--etcd-bin: {}: {why}", program.path.display()))?;
    Ok(program)
}

fn on_path(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).map(|dir| dir.join(program)).find(|file| file.is_file())
}
