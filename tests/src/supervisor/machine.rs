//! The supervisor's view of one host: its power state and its enabled services.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, bail};

use crate::host::settings::Settings;
use crate::host::{InitCommand, Service, init};
use crate::network::Host;
use crate::system::processes::{self, Signal, send};

/// A host that can be powered on and off.
#[derive(Debug)]
pub(super) struct Machine {
    host: Host,
    namespace: PathBuf,
    cgroup: Option<PathBuf>,
    enabled: BTreeSet<Service>,
    running: Option<Running>,
}

#[derive(Debug)]
struct Running {
    /// The `unshare` process that created the namespaces. It exits after the host's init process.
    unshare: Child,
    init: i32,
}

impl Machine {
    /// Creates a powered-off host with etcd enabled.
    pub(super) fn new(host: Host, namespace: PathBuf, cgroup: Option<PathBuf>) -> Machine {
        Machine { host, namespace, cgroup, enabled: BTreeSet::from([Service::Etcd]), running: None }
    }

    /// The PID of the host's init process in the supervisor's PID namespace; `None` if the host is off.
    pub(super) fn init(&mut self) -> Option<i32> {
        let running = self.running.as_mut()?;
        if let Ok(Some(_)) = running.unshare.try_wait() {
            self.running = None;
        }
        self.running.as_ref().map(|running| running.init)
    }

    /// Powers the host on or off.
    pub(super) fn power(&mut self, settings: &Settings, on: bool) -> Result<()> {
        match (on, self.init()) {
            (true, None) => self.power_on(settings),
            (false, Some(_)) => {
                let _ = std::fs::remove_file(settings.directory(self.host).join("init.pid"));
                self.power_off()
            }
            (true, Some(_)) | (false, None) => Ok(()),
        }
    }

    /// Enables a service (start it and restart it on exit) or disables it (do not restart it). The setting
    /// survives power cycles.
    pub(crate) fn set_enabled(&mut self, settings: &Settings, service: Service, enabled: bool) -> Result<()> {
        if enabled {
            self.enabled.insert(service);
        } else {
            self.enabled.remove(&service);
        }
        if self.init().is_none() {
            return Ok(());
        }
        self.send_command(settings, service, enabled)
    }

    fn send_command(&mut self, settings: &Settings, service: Service, enabled: bool) -> Result<()> {
        let cgroup = self.cgroup.as_deref().filter(|_| service == Service::Agent);
        let command = match enabled {
            true => InitCommand::Enable(service, settings.unit(self.host, service, cgroup)),
            false => InitCommand::Disable(service),
        };
        let running = self.running.as_mut().context("the host is off")?;
        let pipe = running.unshare.stdin.as_mut().context("the host's init process has no stdin")?;
        let text = serde_json::to_string(&command).expect("a command serializes to JSON");
        writeln!(pipe, "{text}").with_context(|| format!("enable or disable {service} on {}", self.host))
    }

    fn power_on(&mut self, settings: &Settings) -> Result<()> {
        // In a chroot whose root is not a mount point, `unshare` cannot make / private. Retry without that;
        // the init process then makes /proc and /dev/shm private individually.
        let running = self.create_namespaces("private").or_else(|_| self.create_namespaces("unchanged"));
        let running = running.with_context(|| format!("start the init process of {}", self.host))?;
        // A `Shell` enters the host through this process.
        std::fs::write(settings.directory(self.host).join("init.pid"), running.init.to_string())?;
        self.running = Some(running);
        for service in self.enabled.clone() {
            self.send_command(settings, service, true)?;
        }
        Ok(())
    }

    fn create_namespaces(&self, propagation: &str) -> Result<Running> {
        let own = std::fs::read_link("/proc/self/exe").context("find this program")?;
        let mut unshare = Command::new("nsenter")
            .arg(format!("--net={}", self.namespace.display()))
            .args(["unshare", "--mount", "--pid", "--ipc", "--uts", "--fork", "--kill-child=SIGKILL"])
            .args(["--propagation", propagation, "--"])
            .arg(own)
            .args(["host", &self.host.to_string()])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("run unshare (package util-linux)")?;
        match wait_for_init(&mut unshare) {
            Ok(init) => Ok(Running { unshare, init }),
            Err(error) => {
                let _ = unshare.kill();
                let _ = unshare.wait();
                Err(error)
            }
        }
    }

    fn power_off(&mut self) -> Result<()> {
        let mut running = self.running.take().context("the host is off")?;
        send(running.init, Signal::Kill)?;
        // The init process of a PID namespace exits last, so this waits for all processes of the host.
        let status = running.unshare.wait().context("wait for the host to power off")?;
        match status.code().or(status.signal()) {
            Some(_) => Ok(()),
            None => bail!("{} did not power off: {status}", self.host),
        }
    }
}

/// Waits until the host's init process, the only child of `unshare`, is ready, and returns its PID.
fn wait_for_init(unshare: &mut Child) -> Result<i32> {
    let first_line = BufReader::new(unshare.stdout.take().context("the host's init process has no stdout")?)
        .lines()
        .next();
    match first_line {
        Some(Ok(line)) if line == init::READY => {}
        _ => bail!("the host did not start; see supervisor.log"),
    }
    let children = processes::children_of(unshare.id() as i32);
    children.first().copied().context("the host has no init process")
}
