//! Runs programs as the user postgres inside a lab host. Powering the host off kills them.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::network::Host;
use crate::system::paths::ADDED_PROGRAMS;
use crate::system::processes;
use crate::system::{paths, postgres};

/// Seconds after which a foreground program is considered hung.
const TIMEOUT: u64 = 180;

/// Starts programs on one host.
#[derive(Clone, Debug)]
pub struct Shell {
    directory: PathBuf,
}

/// The result of a program.
#[derive(Clone, Debug)]
pub struct Output {
    /// Whether it exited with status 0.
    pub success: bool,
    /// Standard output and standard error, trimmed.
    pub text: String,
}

impl Output {
    /// Returns the output text, or an error containing it if the program failed.
    pub fn checked(self) -> Result<String> {
        ensure!(self.success, "{}", self.text);
        Ok(self.text)
    }
}

impl Shell {
    /// A shell on a host of the named lab.
    pub fn new(lab: &str, host: Host) -> Shell {
        Shell { directory: paths::lab_dir(lab).join(host.to_string()) }
    }

    /// The home and working directory. It contains the PostgreSQL data directory, `data`.
    pub fn home(&self) -> PathBuf {
        self.directory.join("postgres")
    }

    /// The first directory in `PATH`, which all hosts share.
    fn programs(&self) -> PathBuf {
        self.directory.with_file_name(ADDED_PROGRAMS)
    }

    /// Makes all hosts of the lab use `program` in place of any other of that name.
    pub(crate) fn add_program(&self, program: &Path) -> Result<()> {
        fs::create_dir_all(self.programs())?;
        let link = self.programs().join(program.file_name().context("no file name")?);
        if link.is_symlink() {
            fs::remove_file(&link)?;
        }
        std::os::unix::fs::symlink(program, link).context("link a program")
    }

    /// Starts a program in the background. `PATH`, `PGDATA` and `PGHOST` refer to the host's PostgreSQL.
    pub fn spawn(&self, args: &[&str]) -> Result<Job> {
        static JOBS: AtomicU64 = AtomicU64::new(0);
        let init = fs::read_to_string(self.directory.join("init.pid")).context("the host is powered off")?;
        let number = JOBS.fetch_add(1, Ordering::Relaxed);
        // A pipe would be kept open by any daemon that the program starts.
        let output = self.directory.join(format!("job-{}-{number}", std::process::id()));
        let file = File::create(&output)?;
        let path = format!(
            "{}:{}:/usr/local/bin:/usr/bin:/bin",
            self.programs().display(),
            postgres::bin_dir()?.display()
        );
        let child = Command::new("nsenter")
            .args(["--target", &init, "--mount", "--pid", "--net", "--uts", "--ipc"])
            .args(["setpriv", "--reuid=postgres", "--regid=postgres", "--init-groups"])
            // A lab that a script has started in the background ignores SIGINT, and its programs would inherit that.
            .args(["env", "--default-signal", "--chdir"])
            .arg(self.home())
            .args(args)
            .env_clear()
            .envs([("PATH", path.as_str()), ("USER", "postgres"), ("LANG", "C.UTF-8")])
            .envs([("HOME", self.home()), ("PGDATA", self.home().join("data"))])
            .env("PGHOST", self.directory.join("run"))
            .env("PGCONNECT_TIMEOUT", "10")
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file)
            .spawn()
            .context("run nsenter")?;
        Ok(Job { child, output, command: args.join(" ") })
    }

    /// Runs a program that may fail.
    pub(crate) fn try_run(&self, args: &[&str]) -> Result<Output> {
        self.spawn(args)?.wait(TIMEOUT)
    }

    /// Runs a program that must succeed, and returns its output.
    pub fn run(&self, args: &[&str]) -> Result<String> {
        self.try_run(args)?.checked().with_context(|| format!("`{}` failed", args.join(" ")))
    }

    /// Runs a shell script that must succeed.
    pub fn sh(&self, script: &str) -> Result<String> {
        self.run(&["sh", "-ec", script])
    }

    /// Runs SQL in the database postgres. Rows are separated by newlines, columns by `|`.
    pub fn sql(&self, statement: &str) -> Result<String> {
        self.sql_in("postgres", &[statement])
    }

    /// Runs statements one by one in one session. `database` may be a connection string.
    pub fn sql_in(&self, database: &str, statements: &[&str]) -> Result<String> {
        self.run(&psql(database, statements))
    }

    /// Like [`Shell::sql_in`], but in the background.
    pub(crate) fn spawn_sql(&self, database: &str, statements: &[&str]) -> Result<Job> {
        self.spawn(&psql(database, statements))
    }
}

fn psql<'a>(database: &'a str, statements: &[&'a str]) -> Vec<&'a str> {
    let options = ["psql", "-XAtqw", "-vON_ERROR_STOP=1", "-d", database];
    options.into_iter().chain(statements.iter().flat_map(|statement| ["-c", statement])).collect()
}

/// A background program. Dropping it kills the program and its descendants.
#[derive(Debug)]
#[must_use]
pub struct Job {
    child: Child,
    output: PathBuf,
    command: String,
}

impl Job {
    /// Whether the program is still running.
    pub fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// The program's output so far.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.output).unwrap_or_default()).trim().to_owned()
    }

    /// Waits for the program to exit.
    pub fn wait(mut self, seconds: u64) -> Result<Output> {
        let deadline = Instant::now() + Duration::from_secs(seconds);
        while self.is_running() {
            ensure!(
                Instant::now() < deadline,
                "`{}` timed out after {seconds} s: {}",
                self.command,
                self.text()
            );
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(Output { success: self.child.wait()?.success(), text: self.text() })
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        // nsenter must survive to reap its child: an unreaped process would block the host's power-off.
        while self.is_running() {
            processes::children_of(self.child.id() as i32).into_iter().for_each(processes::kill_tree);
            // nsenter stops itself when its child is stopped.
            let nsenter = rustix::process::Pid::from_child(&self.child);
            let _ = rustix::process::kill_process(nsenter, rustix::process::Signal::CONT);
            std::thread::sleep(Duration::from_millis(10));
        }
        let _ = fs::remove_file(&self.output);
    }
}

/// Polls until `condition` is true. An error counts as "not yet"; the last one is reported at the timeout.
pub fn wait_until(
    description: &str,
    seconds: u64,
    mut condition: impl FnMut() -> Result<bool>,
) -> Result<()> {
    wait_for(description, seconds, || Ok(condition()?.then_some(())))
}

/// Like [`wait_until`], for a probe that yields a value.
pub fn wait_for<T>(
    description: &str,
    seconds: u64,
    mut probe: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let deadline = Instant::now() + Duration::from_secs(seconds);
    loop {
        let detail = match probe() {
            Ok(Some(value)) => return Ok(value),
            Ok(None) => String::new(),
            Err(error) => format!(": {error:#}"),
        };
        ensure!(Instant::now() < deadline, "timed out after {seconds} s waiting for: {description}{detail}");
        std::thread::sleep(Duration::from_millis(250));
    }
}

/// Repeats `attempt` until it succeeds.
pub fn retry<T>(description: &str, seconds: u64, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    wait_for(description, seconds, || attempt().map(Some))
}

/// Unlike [`wait_for`], this polls often enough for a measurement, and stops at the first error.
pub fn poll<T>(description: &str, seconds: u64, mut probe: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    let deadline = Instant::now() + Duration::from_secs(seconds);
    loop {
        if let Some(value) = probe()? {
            return Ok(value);
        }
        ensure!(Instant::now() < deadline, "timed out after {seconds} s waiting for: {description}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Like [`poll`], for a condition.
pub(crate) fn poll_until(
    description: &str,
    seconds: u64,
    mut condition: impl FnMut() -> Result<bool>,
) -> Result<()> {
    poll(description, seconds, || Ok(condition()?.then_some(())))
}
