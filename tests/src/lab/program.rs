//! A background program on a lab host that can be signalled and measured.

use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, Result};

use super::shell::{Job, Shell, wait_for, wait_until};

/// Seconds that a program may take to start.
const TIMEOUT: u64 = 60;

/// A [`Job`] whose process ID is known. Dropping it kills the program.
#[derive(Debug)]
pub struct Program {
    /// The job, for its output and exit status.
    pub job: Job,
    shell: Shell,
    /// The PID in the host's namespace.
    pid: u32,
}

impl Program {
    /// Like [`Shell::spawn`].
    pub fn spawn(shell: &Shell, args: &[&str]) -> Result<Program> {
        static PROGRAMS: AtomicU64 = AtomicU64::new(0);
        let file = format!("program-{}.pid", PROGRAMS.fetch_add(1, Ordering::Relaxed));
        let job = shell.spawn(&[&["sh", "-c", r#"echo $$ > "$0"; exec "$@""#, &file], args].concat())?;
        let pid = wait_for("the program starts", TIMEOUT, || {
            Ok(std::fs::read_to_string(shell.home().join(&file))?.trim().parse().ok())
        })?;
        Ok(Program { job, shell: shell.clone(), pid })
    }

    /// Waits until a socket of the host listens on `port`. Opens no connection, which the program would count.
    pub(crate) fn wait_listening(&self, port: u16) -> Result<()> {
        let listens = || Ok(!self.shell.sh(&format!("ss -Hltn sport = :{port}"))?.is_empty());
        wait_until(&format!("port {port} is open"), TIMEOUT, listens).with_context(|| self.job.text())
    }

    /// Sends the signal with this name, such as `TERM`.
    pub fn signal(&self, name: &str) -> Result<()> {
        self.shell.sh(&format!("kill -s {name} {}", self.pid)).map(drop)
    }

    /// The CPU time of the program's current threads, in seconds.
    pub(crate) fn cpu_seconds(&self) -> Result<f64> {
        let threads = self.shell.sh(&format!("cut -d ' ' -f 1 /proc/{}/task/*/schedstat", self.pid))?;
        threads.lines().map(|nanoseconds| Ok(nanoseconds.parse::<f64>()? / 1e9)).sum()
    }

    /// The program's resident memory, in bytes.
    pub(crate) fn resident_bytes(&self) -> Result<u64> {
        let line = self.shell.sh(&format!("grep VmRSS /proc/{}/status", self.pid))?;
        Ok(line.split_whitespace().nth(1).context("no VmRSS")?.parse::<u64>()? * 1024)
    }
}
