//! Detects and installs the Debian packages that a lab needs.
//!
//! A package counts as installed if its program exists, however it was installed. `install.sh` prevents the
//! packages from starting their system services.

use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

use super::command::{as_root, can_sudo, is_root};
use super::{paths, postgres};

/// A required program and the Debian package that provides it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Requirement {
    /// The name of the Debian package.
    pub package: &'static str,
    /// The program whose presence shows that the package is installed.
    pub program: &'static str,
}

const REQUIRED: &[Requirement] = &[
    Requirement { package: "postgresql-15", program: POSTGRES },
    Requirement { package: "etcd-server", program: "etcd" },
    Requirement { package: "etcd-client", program: "etcdctl" },
    Requirement { package: "iproute2", program: "ip" },
    Requirement { package: "util-linux", program: "unshare" },
    Requirement { package: "util-linux", program: "nsenter" },
    Requirement { package: "util-linux", program: "setpriv" },
    Requirement { package: "strace", program: "strace" },
    Requirement { package: "gcc", program: "cc" },
    Requirement { package: "openssl", program: "openssl" },
    Requirement { package: "curl", program: "curl" },
    Requirement { package: "faketime", program: "faketime" },
    Requirement { package: "pgbackrest", program: "pgbackrest" },
    Requirement { package: "pgbouncer", program: "pgbouncer" },
];

/// Third-party tools that `cargo lab tools` tests against a cluster.
const TOOLS: &[Requirement] = &[
    Requirement { package: "haproxy", program: "haproxy" },
    Requirement { package: "keepalived", program: "keepalived" },
    Requirement { package: "curl", program: "curl" },
    Requirement { package: "python3-pip", program: "pip3" },
];

/// The PostgreSQL server. It needs a separate lookup because Debian does not put it in `PATH`.
const POSTGRES: &str = "postgres";

/// The packages whose programs are missing.
pub fn missing() -> Vec<&'static str> {
    missing_here(REQUIRED)
}

fn missing_here(requirements: &[Requirement]) -> Vec<&'static str> {
    missing_among(requirements, &|requirement| match requirement.program {
        POSTGRES => {
            (postgres::bin_dir().is_ok() || postgres::packaged_bin_dir().is_ok())
                && paths::user("postgres").is_some()
        }
        program => paths::program(program).is_some(),
    })
}

fn missing_among(requirements: &[Requirement], present: &dyn Fn(&Requirement) -> bool) -> Vec<&'static str> {
    let mut packages: Vec<&str> = requirements
        .iter()
        .filter(|requirement| !present(requirement))
        .map(|requirement| requirement.package)
        .collect();
    packages.dedup();
    packages
}

/// Fails with installation instructions if a required package is missing.
pub fn check() -> Result<()> {
    check_for(REQUIRED)
}

fn check_for(requirements: &[Requirement]) -> Result<()> {
    let missing = missing_here(requirements);
    if missing.is_empty() {
        return Ok(());
    }
    bail!("required packages are missing; run as root:\n{}", install_instructions(&missing))
}

fn install_instructions(packages: &[&str]) -> String {
    format!("  apt-get update && apt-get install --no-install-recommends {}", packages.join(" "))
}

/// Installs missing packages without prompting, prints its progress and returns their names.
pub fn install() -> Result<Vec<&'static str>> {
    install_for(REQUIRED)
}

/// Like [`install`], and adds the solver for the proof and its tests.
pub(crate) fn install_for_verify() -> Result<Vec<&'static str>> {
    install_for(&[REQUIRED, &[Requirement { package: "z3", program: "z3" }]].concat())
}

/// Like [`install`], for the third-party tools that `cargo lab tools` uses.
pub fn install_tools() -> Result<Vec<&'static str>> {
    install_for(TOOLS)
}

/// Like [`install`], for any list of requirements.
pub fn install_for(requirements: &[Requirement]) -> Result<Vec<&'static str>> {
    let missing = missing_here(requirements);
    if missing.is_empty() {
        return Ok(missing);
    }
    println!("Missing packages: {}", missing.join(" "));
    let root = is_root();
    if !root && !can_sudo() {
        bail!(
            "installing packages needs root or passwordless sudo; run `sudo -v` first, or run as root:\n{}",
            install_instructions(&missing)
        );
    }
    if paths::program("apt-get").is_none() {
        bail!("apt-get not found; install the equivalents of these Debian packages manually");
    }
    fetch_and_install(root, &missing).map_err(|error| {
        error.context(format!(
            "package installation failed; retry as root with\n{}\nCause",
            install_instructions(&missing)
        ))
    })?;
    check_for(requirements)?;
    Ok(missing)
}

/// The download step. It waits up to 120 s for another apt process to release the dpkg lock.
const FETCH: &[&str] = &[
    "apt-get",
    "-oDPkg::Lock::Timeout=120",
    "install",
    "-q",
    "-y",
    "--no-install-recommends",
    "--download-only",
];

/// Downloads, then installs. The download may be interrupted safely. The installation runs in its own
/// session, so that neither Ctrl-C nor the exit of this program stops dpkg halfway.
fn fetch_and_install(root: bool, packages: &[&str]) -> Result<()> {
    // Another lab may be installing packages, and `apt-get update` does not wait for its own lock.
    let lock = std::fs::File::open("/etc/apt").context("open /etc/apt")?;
    lock.lock()?;
    println!("  apt-get update");
    run(&mut as_root(root, &["apt-get", "update", "-q"]))?;
    println!("  apt-get install --no-install-recommends {}", packages.join(" "));
    run(as_root(root, FETCH).args(packages))?;
    let install = ["setsid", "--wait", "sh", "-c", include_str!("install.sh"), "install.sh"];
    run(as_root(root, &install).args(packages))
}

/// Runs a command. On failure, the error contains the last 15 lines of its output.
fn run(command: &mut Command) -> Result<()> {
    let output = command.stdin(Stdio::null()).output().context("run apt-get")?;
    if output.status.success() {
        return Ok(());
    }
    let text =
        String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    let lines: Vec<&str> = text.lines().collect();
    bail!("{}\n{}", output.status, lines[lines.len().saturating_sub(15)..].join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_missing_package_is_named_once() {
        let none = missing_among(REQUIRED, &|_| false);
        assert_eq!(
            none,
            [
                "postgresql-15",
                "etcd-server",
                "etcd-client",
                "iproute2",
                "util-linux",
                "strace",
                "gcc",
                "openssl",
                "curl",
                "faketime",
                "pgbackrest",
                "pgbouncer"
            ]
        );
        let some = missing_among(REQUIRED, &|requirement| requirement.program != "etcd");
        assert_eq!(some, ["etcd-server"]);
        assert_eq!(
            install_instructions(&some),
            "  apt-get update && apt-get install --no-install-recommends etcd-server"
        );
    }
}
