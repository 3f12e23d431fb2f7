//! The playground's processes. Guards and etcd outlive their agents by design, so the playground adopts all orphans and
//! finds every process among its own descendants.

use anyhow::Context as _;
use primacy_member::host::account::Account;
use primacy_os::proc;
use primacy_os::text_files;
use rustix::fs::{Access, access};
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, wait};
use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

/// The agent's log, beside its configuration file.
pub(super) const LOG: &str = "agent.log";

/// The time limit of each stage of the shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The running agents, with their configuration files.
pub(super) struct Agents {
    account: Account,
    running: Vec<(Pid, PathBuf)>,
}

impl Agents {
    pub(super) fn new(account: Account) -> anyhow::Result<Agents> {
        set_child_subreaper(Some(getpid())).context("could not adopt orphaned processes")?;
        Ok(Agents { account, running: Vec::new() })
    }

    /// Starts an agent, and writes `agent.pid` beside its configuration.
    pub(super) fn start(&mut self, config: &Path, playground: &Path) -> anyhow::Result<()> {
        let program = self.program(playground)?;
        let pid = self.account.run(|| {
            let log = File::options().create(true).append(true).open(config.with_file_name(LOG))?;
            let mut agent = primacy_os::command(&program);
            agent.arg("agent").arg(config).current_dir(playground);
            // The variables of a real cluster must not override the file.
            let inherited = std::env::vars_os().filter(|(name, _)| {
                !["PRIMACY_", "PATRONI_", "PG", "ETCD_", "NOTIFY_SOCKET"]
                    .iter()
                    .any(|prefix| name.to_string_lossy().starts_with(prefix))
            });
            agent.env_clear().envs(inherited).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
            // libpq fails if it cannot look for client certificates in the home directory, which may be root's.
            agent.env("HOME", playground);
            // In its own process group, the agent does not get the terminal's signals.
            let agent = agent
                .process_group(0)
                .spawn()
                .with_context(|| format!("could not run {}", program.display()))?;
            text_files::replace(
                &config.with_file_name("agent.pid"),
                &format!("{}\n", agent.id()),
                text_files::PUBLIC,
            )?;
            Ok(Pid::from_child(&agent))
        })?;
        self.running.push((pid, config.to_owned()));
        Ok(())
    }

    /// This executable, or a copy of it if the members' user cannot run it, as in root's home directory.
    fn program(&self, playground: &Path) -> anyhow::Result<PathBuf> {
        let own = std::env::current_exe()?;
        let copy = playground.join("primacy");
        let mut source = File::open("/proc/self/exe")?;
        self.account.run(move || {
            if access(&own, Access::EXEC_OK).is_ok() {
                return Ok(own);
            }
            if !copy.exists() {
                std::io::copy(
                    &mut source,
                    &mut File::options().create_new(true).write(true).mode(0o755).open(&copy)?,
                )?;
            }
            Ok(copy)
        })
    }

    /// Reaps all processes that have exited, and returns the configuration files of the agents among them.
    pub(super) fn exited(&mut self) -> Vec<PathBuf> {
        let reaped: Vec<Pid> = std::iter::from_fn(|| Some(wait(WaitOptions::NOHANG).ok()??.0)).collect();
        self.running.extract_if(.., |(pid, _)| reaped.contains(pid)).map(|(_, config)| config).collect()
    }

    /// Ends the agents, then any PostgreSQL that a killed agent has left, then everything else.
    pub(crate) fn stop_all(&mut self) {
        self.signal_until_gone(Signal::TERM, |agents, pid, _| {
            agents.running.iter().any(|(agent, _)| *agent == pid)
        });
        self.signal_until_gone(Signal::QUIT, |_, _, program| program == "postgres");
        self.signal_until_gone(Signal::KILL, |_, _, _| true);
    }

    fn signal_until_gone(&mut self, signal: Signal, is_target: impl Fn(&Agents, Pid, &str) -> bool) {
        let deadline = Instant::now() + STOP_TIMEOUT;
        let mut signaled = Vec::new();
        while Instant::now() < deadline {
            self.exited();
            let mut targets = descendants();
            targets.retain(|(pid, program)| is_target(self, *pid, program));
            if targets.is_empty() {
                return;
            }
            for (pid, _) in targets {
                if !signaled.contains(&pid) {
                    // The process may have been stopped as an experiment, or may have exited by now.
                    let _ = kill_process(pid, signal).and_then(|()| kill_process(pid, Signal::CONT));
                    signaled.push(pid);
                }
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

/// The descendants of this process, with their program names.
fn descendants() -> Vec<(Pid, String)> {
    let parse = |pid: u32| {
        let stat = proc::stat(pid).ok()?;
        Some((Pid::from_raw(stat.pid)?, Pid::from_raw(stat.ppid)?, stat.comm))
    };
    let mut all: Vec<_> = proc::pids().unwrap_or_default().into_iter().filter_map(parse).collect();
    let mut found = Vec::new();
    let mut parents = vec![getpid()];
    while let Some(next) = parents.pop() {
        for (pid, _, program) in all.extract_if(.., |(_, parent, _)| *parent == next) {
            parents.push(pid);
            found.push((pid, program));
        }
    }
    found
}

/// Removes the System V segment that a fenced PostgreSQL leaves until its next start.
pub(super) fn remove_shared_memory(data_dir: &Path) {
    let lock_file = fs::read_to_string(data_dir.join("postmaster.pid")).unwrap_or_default();
    if let Some(id) = lock_file.lines().nth(6).and_then(|line| line.split_whitespace().nth(1)) {
        let _ = primacy_os::command("ipcrm").args(["-m", id]).output();
    }
}
