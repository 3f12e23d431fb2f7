//! `cargo lab deploy`: installs the packages on Debian hosts with real systemd, and operates the resulting cluster.

mod ansible;
mod cluster;
mod hosts;
mod inspect;
mod quick_start;
mod restarts;
mod units;
mod upgrade;
mod workload;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use clap::{Parser as _, Subcommand};

use self::hosts::Hosts;
use crate::lab::{Options, rerun_as_root};
use crate::system::command::{capture, is_root};
use crate::system::packages::{self, Requirement};
use crate::system::paths;
use crate::tally::Tally;

const REQUIRED: &[Requirement] = &[
    Requirement { package: "debootstrap", program: "debootstrap" },
    Requirement { package: "systemd-container", program: "systemd-nspawn" },
    Requirement { package: "binutils", program: "objcopy" },
    Requirement { package: "dpkg-dev", program: "dpkg-shlibdeps" },
    Requirement { package: "lintian", program: "lintian" },
    Requirement { package: "ansible-core", program: "ansible-playbook" },
    Requirement { package: "openssh-client", program: "ssh" },
];

/// A check returns a description of its result.
type Check = (&'static str, fn(&Hosts) -> Result<String>);

/// Groups of checks. Each group gets new hosts, and ends at its first failure, because later checks build on earlier
/// ones.
const GROUPS: &[(&str, &[Check])] = &[
    (
        "packages",
        &[
            ("lintian accepts the .deb", inspect::lintian),
            ("installing the .deb starts and enables nothing", inspect::deb),
            ("validate accepts the example configuration", inspect::example),
            ("the .rpm installs, upgrades and erases", inspect::rpm),
            ("the tarball runs from /usr/local", inspect::tarball),
            ("the proxy's unit reaches the primary", inspect::proxy),
        ],
    ),
    (
        "quick-start",
        &[
            ("the quick start gives a streaming cluster", quick_start::run),
            ("the printed command starts a proxy", quick_start::proxy),
            ("the printed command starts a pooler", quick_start::pooler),
            ("each guard has its cgroup", units::guard_has_cgroup),
            ("doctor finds nothing critical", units::doctor),
            ("etcd outlives the agent", units::etcd_outlives_agent),
            ("a package upgrade under pgbench", upgrade::under_pgbench),
            ("the loss of the primary's host", restarts::host_loss),
            ("a reboot of all hosts", restarts::reboot),
            ("a power failure of all hosts", restarts::power_failure),
            ("a second cluster runs through the template unit", units::second_cluster),
            ("purging the package keeps the data", units::purge),
        ],
    ),
    (
        "ansible",
        &[
            ("the role gives a streaming cluster", ansible::deploy),
            ("a second run changes nothing", ansible::repeat),
            ("the role upgrades the package", ansible::upgrade),
            ("the role adds a witness to a second cluster", ansible::add_witness),
        ],
    ),
];

/// The arguments of `cargo lab deploy`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Runs only these groups of checks.
    #[arg(long, value_delimiter = ',', value_parser = ["packages", "quick-start", "ansible"])]
    only: Vec<String>,
    /// Leaves the hosts of the last group running.
    #[arg(long)]
    keep: bool,
    /// Uses the packages of an earlier run instead of building them.
    #[arg(long, global = true)]
    no_build: bool,
    #[command(subcommand)]
    action: Option<Action>,
}

impl Arguments {
    fn selects(&self, group: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|name| name == group)
    }
}

#[derive(Subcommand)]
enum Action {
    /// Boots three new hosts, db1 to db3 at 10.0.0.1 to 10.0.0.3, with the packages in /mnt, and leaves them running.
    Up,
    /// Runs a program as root on a host; without one, a shell.
    Exec {
        /// db1, db2 or db3.
        host: String,
        /// The program and its arguments.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        command: Vec<String>,
    },
    /// Cuts the power of a host.
    PowerOff {
        /// db1, db2 or db3.
        host: String,
    },
    /// Boots a host that is off.
    Boot {
        /// db1, db2 or db3.
        host: String,
    },
    /// Removes the hosts.
    Down,
}

/// Runs the subcommand, and returns whether it succeeded. `words` is the command line, to repeat it as root.
///
/// # Errors
/// Fails if the packages cannot be built or the hosts do not boot.
pub fn run(arguments: &Arguments, options: &Options, words: &[String]) -> Result<bool> {
    let shared = paths::reports().join(format!("{}-packages", options.name));
    let builds = matches!(arguments.action, None | Some(Action::Up)) && !arguments.no_build;
    // The build comes first, because root's `PATH` may lack cargo.
    if builds {
        packages::install()?;
        packages::install_for(REQUIRED)?;
        build_packages(&options.agent, &shared, arguments.action.is_none() && arguments.selects("packages"))?;
    }
    if !is_root() {
        return rerun_as_root(&[words, &["--no-build".to_owned()][..usize::from(builds)]].concat());
    }
    let hosts = Hosts::named(&options.name)?;
    let host = |name: &str| {
        let found = hosts.all.iter().find(|host| host.name == name);
        found.with_context(|| format!("unknown host {name}; use db1, db2 or db3"))
    };
    match &arguments.action {
        None => return check(&hosts, &shared, arguments, &options.name),
        Some(Action::Up) => {
            hosts.create(&shared)?;
            println!(
                "The hosts db1, db2 and db3 are running, with the .deb in /mnt and a newer one in /mnt/upgrade."
            );
        }
        Some(Action::Exec { host: name, command }) => {
            let shell = command.is_empty().then_some("bash");
            return Ok(host(name)?.enter()?.args(command).args(shell).status()?.success());
        }
        Some(Action::PowerOff { host: name }) => host(name)?.power_off()?,
        Some(Action::Boot { host: name }) => host(name)?.boot()?,
        Some(Action::Down) => hosts.destroy()?,
    }
    Ok(true)
}

/// Builds revision 1 of the packages in `directory`, and revision 2, with a different executable, in `upgrade` below it.
fn build_packages(agent: &Path, directory: &Path, all_formats: bool) -> Result<()> {
    let build = |binary: &Path, revision: &str, formats: &str, output: PathBuf| {
        let words = ["package-release", "--fast", "--revision", revision, "--format", formats];
        let mut options = primacy_packaging::Options::parse_from(words);
        (options.binary, options.output) = (Some(binary.to_owned()), Some(output));
        options.tools = agent
            .parent()
            .filter(|built| built.join("primacy-model").exists() && built.join("primacy-sim").exists())
            .map(Path::to_owned);
        primacy_packaging::build(&options)
    };
    let _ = fs::remove_dir_all(directory);
    build(agent, "1", if all_formats { "deb,rpm,tar" } else { "deb" }, directory.to_owned())?;
    let (note, changed) = (directory.join("note"), directory.join("changed"));
    fs::write(&note, "revision 2")?;
    let mut objcopy = Command::new("objcopy");
    objcopy.arg(format!("--add-section=.lab={}", note.display())).arg(agent).arg(&changed);
    capture(objcopy)?;
    build(&changed, "2", if all_formats { "deb,rpm" } else { "deb" }, directory.join("upgrade"))?;
    [note, changed].iter().try_for_each(|file| Ok(fs::remove_file(file)?))
}

fn check(hosts: &Hosts, shared: &Path, arguments: &Arguments, lab: &str) -> Result<bool> {
    let cleanup = (!arguments.keep).then(|| remove_hosts_at_exit(lab)).transpose()?;
    let mut tally = Tally::default();
    for (group, checks) in GROUPS.iter().filter(|(group, _)| arguments.selects(group)) {
        hosts.create(shared)?;
        for (name, check) in *checks {
            let result = check(hosts);
            let failed = result.is_err();
            tally.log(name, result);
            if failed {
                let logs = paths::reports().join(format!("deploy-{group}-logs"));
                hosts.save_logs(&logs)?;
                eprintln!("skipping the rest of the group {group}; logs saved to {}", logs.display());
                break;
            }
        }
    }
    if let Some(mut cleanup) = cleanup {
        hosts.destroy()?;
        std::io::Write::write_all(&mut cleanup, b"done\n")?;
    }
    println!("test result: {} passed; {} failed", tally.passed, tally.failed);
    Ok(tally.failed == 0)
}

/// Starts a process that removes the hosts once the returned pipe closes, unless a line was written to it. That covers
/// Ctrl-C and SIGKILL.
fn remove_hosts_at_exit(lab: &str) -> Result<std::io::PipeWriter> {
    let (reader, writer) = std::io::pipe()?;
    let mut command = Command::new("setsid");
    command.args(["--fork", "sh", "-c", r#"read -r _ || exec "$0" --name "$1" deploy down"#]);
    command.arg(std::env::current_exe()?).arg(lab).stdin(reader).stdout(Stdio::null()).stderr(Stdio::null());
    command.status().context("run setsid")?;
    Ok(writer)
}
