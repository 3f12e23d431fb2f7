//! Finds and classifies the processes of a lab host, using the real machine's /proc.

use std::path::Path;
use std::{fmt, fs};

use anyhow::{Context, Result};
use rustix::process::{Pid, kill_process};
use serde::{Deserialize, Serialize};

/// A kind of process that a fault can target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    /// The host's etcd member, or its server of another store.
    Etcd,
    /// The Primacy agent.
    Agent,
    /// The guard, which kills PostgreSQL when the lease expires.
    Guard,
    /// PostgreSQL's postmaster.
    Postmaster,
    /// PostgreSQL's checkpointer.
    Checkpointer,
    /// All other PostgreSQL processes.
    Backends,
}

impl Target {
    /// All targets, with PostgreSQL's processes last.
    pub const ALL: [Target; 6] = [
        Target::Etcd,
        Target::Agent,
        Target::Guard,
        Target::Postmaster,
        Target::Checkpointer,
        Target::Backends,
    ];

    /// All PostgreSQL processes.
    pub const POSTGRES: [Target; 3] = [Target::Postmaster, Target::Checkpointer, Target::Backends];
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Target::Etcd => "etcd",
            Target::Agent => "agent",
            Target::Guard => "guard",
            Target::Postmaster => "postmaster",
            Target::Checkpointer => "checkpointer",
            Target::Backends => "backends",
        })
    }
}

/// A signal that a fault can send.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Signal {
    /// SIGKILL.
    Kill,
    /// SIGSTOP, which freezes the process.
    Stop,
    /// SIGCONT, which resumes a frozen process.
    Continue,
    /// SIGTERM.
    Terminate,
}

/// Sends a signal to a process. A process that has already exited is not an error.
pub fn send(pid: i32, signal: Signal) -> Result<()> {
    let signal = match signal {
        Signal::Kill => rustix::process::Signal::KILL,
        Signal::Stop => rustix::process::Signal::STOP,
        Signal::Continue => rustix::process::Signal::CONT,
        Signal::Terminate => rustix::process::Signal::TERM,
    };
    let process = Pid::from_raw(pid).context("invalid PID")?;
    match kill_process(process, signal) {
        Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
        Err(error) => Err(error).with_context(|| format!("signal process {pid}")),
    }
}

/// A process of a lab host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    /// The PID as seen from outside the host.
    pub pid: i32,
    /// The process's function; `None` for processes that no fault targets.
    pub target: Option<Target>,
}

/// All processes in the PID namespace of the given init process, oldest first. A new backend briefly has the command line of its
/// postmaster, and PIDs wrap around.
pub fn of_host(init: i32) -> Vec<Process> {
    let Some(namespace) = namespace_of(init) else { return Vec::new() };
    let mut found: Vec<Process> = all()
        .filter(|pid| namespace_of(*pid).as_ref() == Some(&namespace))
        .map(|pid| Process { pid, target: target_of(pid) })
        .collect();
    found.sort_by_cached_key(|process| (stat_field(process.pid, 22).unwrap_or(u64::MAX), process.pid));
    found
}

/// The children of a process.
pub fn children_of(parent: i32) -> Vec<i32> {
    all().filter(|pid| parent_of(*pid) == Some(parent)).collect()
}

/// Kills a process and all its descendants.
pub fn kill_tree(root: i32) {
    let children = children_of(root);
    let _ = send(root, Signal::Kill);
    children.into_iter().for_each(kill_tree);
}

fn all() -> impl Iterator<Item = i32> {
    fs::read_dir("/proc")
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

fn namespace_of(pid: i32) -> Option<std::path::PathBuf> {
    fs::read_link(format!("/proc/{pid}/ns/pid")).ok()
}

fn parent_of(pid: i32) -> Option<i32> {
    stat_field(pid, 4)
}

/// A field of `/proc/PID/stat`, numbered as in proc(5).
fn stat_field<T: std::str::FromStr>(pid: i32, number: usize) -> Option<T> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(") ")?.1.split(' ').nth(number - 3)?.parse().ok()
}

fn target_of(pid: i32) -> Option<Target> {
    let command = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let args: Vec<&str> = command.split(|b| *b == 0).filter_map(|w| std::str::from_utf8(w).ok()).collect();
    let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    classify(name.trim(), &args)
}

const OTHER_MODES: [&str; 7] =
    ["--single", "--boot", "--check", "--version", "-V", "-C", "--describe-config"];

/// Classifies a process by its name and command line.
fn classify(name: &str, args: &[&str]) -> Option<Target> {
    let program = Path::new(args.first()?).file_name()?.to_str()?;
    match name {
        "sh" | "setpriv" => None,
        "etcd" | "consul" => Some(Target::Etcd),
        "java" if args.iter().any(|arg| arg.ends_with("/zoo.cfg")) => Some(Target::Etcd),
        "postgres" if args[0].starts_with("postgres:") && args[0].contains(": checkpointer") => {
            Some(Target::Checkpointer)
        }
        "postgres" if args[0].starts_with("postgres:") => Some(Target::Backends),
        // initdb and configuration checks run the postgres executable in modes that are not a server.
        "postgres" if OTHER_MODES.iter().any(|mode| args.contains(mode)) => None,
        "postgres" => Some(Target::Postmaster),
        _ if program == "primacy" && args.get(1) == Some(&"guard") => Some(Target::Guard),
        _ if args.last().is_some_and(|w| w.is_empty()) => classify_agent(&args[..args.len() - 1]),
        _ => classify_agent(args),
    }
}

fn classify_agent(args: &[&str]) -> Option<Target> {
    args.last()?.ends_with("/agent.yml").then_some(Target::Agent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classifies_by_name_and_command_line() {
        let agent = ["/lab/bin/primacy", "agent", "/lab/h1/agent.yml", ""];
        assert_eq!(classify("primacy", &agent), Some(Target::Agent));
        let before =
            ["setpriv", "--reuid=postgres", "--", "/lab/bin/primacy", "agent", "/lab/h1/agent.yml", ""];
        assert_eq!(classify("setpriv", &before), None);
        assert_eq!(classify("primacy", &["/lab/bin/primacy", "guard", "/data", ""]), Some(Target::Guard));
        let server = ["/usr/lib/postgresql/15/bin/postgres", "-D", "/lab/h1/data", ""];
        assert_eq!(classify("postgres", &server), Some(Target::Postmaster));
        assert_eq!(classify("postgres", &["postgres: lab: checkpointer "]), Some(Target::Checkpointer));
        assert_eq!(classify("postgres", &["postgres: lab: walwriter "]), Some(Target::Backends));
        assert_eq!(classify("postgres", &["postgres", "--single", "-D", "/lab/h1/data", ""]), None);
    }

    #[test]
    fn cli_command_is_not_the_agent() {
        let tool = ["/lab/bin/primacy", "list", "-c", "/lab/h1/agent.yml", "-o", "json", ""];
        assert_eq!(classify("primacy", &tool), None);
    }
}
