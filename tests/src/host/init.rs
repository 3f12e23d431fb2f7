//! The init process of a host: mounts its private file systems, runs its services and reaps orphans.
//!
//! It restarts a service 100 ms after it exits and kills no other process, like systemd with `Restart=always`
//! and `KillMode=process`. It exits when the supervisor closes its stdin, which kills the whole host.

use std::collections::BTreeMap;
use std::ffi::CStr;
use std::fs::{self, OpenOptions};
use std::io::BufRead;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_change};
use rustix::process::{Pid, Resource, Rlimit, WaitOptions, WaitStatus, getrlimit, setrlimit, wait};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::service::{InitCommand, Service, Unit};
use crate::system::time::Timestamp;

/// The delay before a service is restarted; the same as systemd's default.
const RESTART_DELAY: Duration = Duration::from_millis(100);

/// The line that init prints on stdout once it accepts commands.
pub const READY: &str = "ready";

/// The main function of the init process. Executes commands from stdin until stdin closes.
pub fn run(name: &str) -> Result<()> {
    rustix::system::sethostname(name.as_bytes()).context("set the host name")?;
    mount_private()?;
    raise_open_files()?;
    println!("{READY}");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(Init::default().serve())
}

/// Sets the limit on open files to that of the packaged systemd units, as far as the hard limit allows.
pub(crate) fn raise_open_files() -> Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let current = Some(maximum.unwrap_or(u64::MAX).min(65_536));
    setrlimit(Resource::Nofile, Rlimit { current, maximum }).context("raise the limit on open files")
}

/// Mounts a private /proc and /dev/shm. The mounts do not propagate to the real machine.
fn mount_private() -> Result<()> {
    let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
    let all_private = mount_change("/", private).is_ok();
    // In a plain chroot / is not a mount point, so /proc and /dev/shm must be made private one by one.
    let _ = mount_change("/proc", private);
    mount("proc", "/proc", "proc", MountFlags::NOSUID | MountFlags::NODEV, NO_MOUNT_OPTIONS)
        .context("mount /proc")?;
    let has_shm = Path::new("/dev/shm").is_dir();
    if has_shm && (all_private || mount_change("/dev/shm", private).is_ok()) {
        mount("shm", "/dev/shm", "tmpfs", MountFlags::NOSUID | MountFlags::NODEV, Some(c"mode=1777"))
            .context("mount /dev/shm")?;
    }
    Ok(())
}

const NO_MOUNT_OPTIONS: Option<&CStr> = None;

#[derive(Default)]
struct Init {
    enabled: BTreeMap<Service, Unit>,
    running: BTreeMap<Service, Pid>,
    /// The time at which each stopped service is started next.
    due: BTreeMap<Service, Instant>,
}

impl Init {
    async fn serve(mut self) -> Result<()> {
        let mut children = signal(SignalKind::child()).context("listen to SIGCHLD")?;
        let mut commands = commands();
        loop {
            let next = self.due.values().min().copied();
            tokio::select! {
                command = commands.recv() => match command {
                    Some(command) => self.execute(command),
                    None => return Ok(()),
                },
                _ = children.recv() => self.reap(),
                () = sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => self.start_due(),
            }
        }
    }

    fn execute(&mut self, command: InitCommand) {
        match command {
            InitCommand::Enable(service, unit) => {
                self.enabled.insert(service, unit);
                if !self.running.contains_key(&service) {
                    self.due.insert(service, Instant::now());
                }
            }
            InitCommand::Disable(service) => {
                self.enabled.remove(&service);
                self.due.remove(&service);
            }
        }
    }

    /// Reaps all exited children, including orphans, and schedules the restart of enabled services.
    fn reap(&mut self) {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            let Some(service) = self.running.iter().find(|(_, p)| **p == pid).map(|(s, _)| *s) else {
                continue;
            };
            self.running.remove(&service);
            log(&format!("{service} exited: {}", describe(status)));
            if self.enabled.contains_key(&service) {
                self.due.insert(service, Instant::now() + RESTART_DELAY);
            }
        }
    }

    fn start_due(&mut self) {
        let now = Instant::now();
        let due: Vec<Service> = self.due.iter().filter(|(_, at)| **at <= now).map(|(s, _)| *s).collect();
        for service in due {
            self.due.remove(&service);
            match start(&self.enabled[&service]) {
                Ok(pid) => {
                    log(&format!("{service} started"));
                    self.running.insert(service, pid);
                }
                Err(error) => {
                    log(&format!("{service} failed to start: {error:#}"));
                    self.due.insert(service, now + Duration::from_secs(1));
                }
            }
        }
    }
}

fn start(unit: &Unit) -> Result<Pid> {
    let log = OpenOptions::new().create(true).append(true).open(&unit.log).context("open the log")?;
    let (program, arguments) = unit.command.split_first().context("an empty command")?;
    // Like systemd, give each service its own session. A kernel with autogroups shares the CPU between sessions, and
    // every PostgreSQL backend has its own.
    let child = Command::new("setsid")
        .arg(program)
        .args(arguments)
        .env_clear()
        .envs(unit.environment.iter().map(|(key, value)| (key, value)))
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(log.try_clone().context("share the log")?)
        .stderr(log)
        .spawn()
        .with_context(|| format!("start {program}"))?;
    Ok(Pid::from_child(&child))
}

fn describe(status: WaitStatus) -> String {
    match (status.exit_status(), status.terminating_signal()) {
        (Some(code), _) => format!("exit code {code}"),
        (None, Some(signal)) => format!("signal {signal}"),
        (None, None) => format!("{status:?}"),
    }
}

/// Logs a line to stderr, which is the supervisor's log.
fn log(message: &str) {
    let name = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    eprintln!("{} {} {message}", Timestamp::now(), name.trim());
}

/// Reads commands from stdin on a separate thread. The channel closes when stdin does.
fn commands() -> mpsc::UnboundedReceiver<InitCommand> {
    let (sender, receiver) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines().map_while(Result::ok) {
            match serde_json::from_str(&line) {
                Ok(command) => drop(sender.send(command)),
                Err(error) => log(&format!("invalid command {line}: {error}")),
            }
        }
    });
    receiver
}
