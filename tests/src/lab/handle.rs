//! The handle through which programs start, find and control a lab.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};

use super::etcd_options::EtcdOptions;
use super::provision;
use crate::host::managed_etcd::{self, ManagedEtcd};
use crate::host::{Service, init, settings, store};
use crate::network::{CLIENT, Host, NODES, Rule, SPARES};
use crate::supervisor::protocol::{HostStatus, Reply, Request, Status};
use crate::supervisor::{self, cleanup};
use crate::system::command::{can_sudo, is_root};
use crate::system::processes::{Signal, Target};
use crate::system::stores::Store;
use crate::system::time::Timestamp;
use crate::system::{paths, postgres, released};

/// The options for starting a lab.
#[derive(Clone, Debug)]
pub struct Options {
    /// The lab's name. Labs with different names are independent, apart from sharing the machine's CPU and
    /// disk.
    pub name: String,
    /// The agent's executable.
    pub agent: PathBuf,
    /// Dynamic configuration settings that override the agent's defaults at bootstrap.
    pub dynamic: Vec<(String, String)>,
    /// How etcd is run.
    pub etcd: EtcdOptions,
    /// The lab also has the hosts [`SPARES`], which are powered off at first.
    pub has_spares: bool,
}

/// A running lab. If this program started it, dropping the handle shuts it down, unless it was detached.
#[derive(Debug)]
pub struct Lab {
    /// The lab's name.
    pub name: String,
    connection: Arc<Mutex<BufReader<UnixStream>>>,
    supervisor: Option<Child>,
}

/// The log and configuration files of a host that [`Lab::save_logs`] copies.
const SAVED_FILES: [&str; 10] = [
    "postgres/pgbench.log",
    "postgres/restore.log",
    "agent.log",
    "etcd.log",
    "etcd/etcd.log",
    "postgres/etcd/etcd.log",
    "agent.yml",
    "postgres/data.run/postgres.log",
    "postgres/data.run/guard.log",
    "postgres/data.run/journal.jsonl",
];

impl Lab {
    /// Starts a lab: network, hosts and, unless it is managed, etcd, but no agents yet.
    pub fn start(options: &Options) -> Result<Lab> {
        Lab::launch(options, Lab::power_on)
    }

    /// Starts a lab with all hosts powered off.
    pub(crate) fn start_powered_off(options: &Options) -> Result<Lab> {
        let etcd = EtcdOptions { is_managed: false, ..options.etcd.clone() };
        Lab::launch(&Options { etcd, ..options.clone() }, Ok)
    }

    /// Powers a host on without etcd.
    pub(crate) fn power_on_idle(&self, host: Host) -> Result<()> {
        self.set_enabled(host, Service::Etcd, false)?;
        self.power(host, true)
    }

    fn launch(options: &Options, prepare: fn(Lab) -> Result<Lab>) -> Result<Lab> {
        if !is_root() {
            bail!("a lab needs root to create network namespaces, TUN devices and cgroups");
        }
        if Lab::find(&options.name).is_ok() {
            bail!("the lab \"{}\" is already running; stop it with `cargo lab down`", options.name);
        }
        cleanup::clear(&options.name)?;
        let root = paths::lab_dir(&options.name);
        install_programs(&root, &options.agent)?;
        options.etcd.install(&root.join("bin"))?;
        store::choose(&root, options.etcd.store)?;
        if options.etcd.is_managed {
            managed_etcd::enable(&root, options.etcd.uses_init)?;
        }
        if options.has_spares {
            settings::add_spares(&root)?;
        }
        let supervisor = spawn_supervisor(&root, options)?;
        let log = fs::File::open(root.join("supervisor.log")).context("open the supervisor's log")?;
        let lab = Lab::wait_for(&options.name, supervisor).and_then(prepare);
        // A failed start removes the lab's directory, but the log remains readable through the open file.
        lab.map_err(|error| anyhow!("{error:#}\n{}", std::io::read_to_string(log).unwrap_or_default()))
    }

    fn power_on(self) -> Result<Lab> {
        for host in NODES {
            if self.has_managed_etcd() {
                self.send(&Request::Service(host, Service::Etcd, false))?;
            }
            self.power(host, true)?;
        }
        if self.has_managed_etcd() {
            self.managed_etcd(NODES[0]).allow_bootstrap()?;
        }
        Ok(self)
    }

    /// The store that the hosts run.
    pub fn store(&self) -> Store {
        store::of(&paths::lab_dir(&self.name))
    }

    /// Whether the lab was started with managed etcd.
    pub fn has_managed_etcd(&self) -> bool {
        managed_etcd::is_enabled(&paths::lab_dir(&self.name))
    }

    /// Whether the cluster is created by `primacy init` and `primacy join`.
    pub fn uses_init(&self) -> bool {
        managed_etcd::uses_init(&paths::lab_dir(&self.name))
    }

    /// The files of the etcd member that a host's agent runs.
    pub fn managed_etcd(&self, host: Host) -> ManagedEtcd {
        ManagedEtcd::new(&paths::lab_dir(&self.name), host)
    }

    /// The election timeout of each running etcd process, in milliseconds.
    pub(crate) fn etcd_election_timeouts(&self) -> Result<Vec<u64>> {
        Ok(self
            .status()?
            .hosts
            .iter()
            .filter_map(|host| managed_etcd::election_timeout_ms(host.etcd?))
            .collect())
    }

    /// Connects to a running lab.
    pub fn find(name: &str) -> Result<Lab> {
        let stream = UnixStream::connect(supervisor::socket(&paths::lab_dir(name)))
            .with_context(|| format!("the lab \"{name}\" is not running; start it with `cargo lab up`"))?;
        let connection = Arc::new(Mutex::new(BufReader::new(stream)));
        Ok(Lab { name: name.to_string(), connection, supervisor: None })
    }

    /// Another handle, whose end does not shut the lab down.
    pub(crate) fn share(&self) -> Lab {
        Lab { name: self.name.clone(), connection: self.connection.clone(), supervisor: None }
    }

    /// The agent under test, as installed in the lab.
    pub fn agent(&self) -> PathBuf {
        paths::lab_dir(&self.name).join("bin/primacy")
    }

    fn wait_for(name: &str, mut supervisor: Child) -> Result<Lab> {
        let end = Instant::now() + Duration::from_secs(10);
        loop {
            if let Ok(mut lab) = Lab::find(name) {
                lab.supervisor = Some(supervisor);
                return Ok(lab);
            }
            if let Some(status) = supervisor.try_wait()? {
                bail!("the supervisor exited during startup ({status}); its log follows");
            }
            if Instant::now() > end {
                let _ = supervisor.kill();
                bail!("the supervisor did not respond within 10 s");
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Sends a request to the supervisor and returns its reply. An error in the reply becomes an `Err`.
    ///
    /// With managed etcd, disabling the etcd service makes the agent's attempts to start etcd fail.
    pub fn request(&self, request: Request) -> Result<Reply> {
        match request {
            Request::Service(host, Service::Etcd, enabled) if self.has_managed_etcd() => {
                let at = Timestamp::now();
                self.managed_etcd(host).set_startable(enabled)?;
                Ok(Reply { at, ..Reply::default() })
            }
            request => self.send(&request),
        }
    }

    fn send(&self, request: &Request) -> Result<Reply> {
        let mut connection = self.connection.lock().unwrap_or_else(PoisonError::into_inner);
        let text = serde_json::to_string(request)?;
        writeln!(connection.get_mut(), "{text}").context("send a request to the supervisor")?;
        let mut line = String::new();
        if connection.read_line(&mut line).context("read the supervisor's reply")? == 0 {
            bail!("the supervisor has exited");
        }
        let reply: Reply = serde_json::from_str(&line).context("parse the supervisor's reply")?;
        match &reply.error {
            Some(error) => bail!("{error}"),
            None => Ok(reply),
        }
    }

    /// The state of the lab's hosts and network.
    pub fn status(&self) -> Result<Status> {
        self.request(Request::Status)?.status.context("a status")
    }

    /// Whether the lab bootstraps its cluster with `synchronous_mode` enabled.
    pub fn is_synchronous(&self) -> Result<bool> {
        let dynamic = self.status()?.dynamic;
        Ok(dynamic
            .iter()
            .any(|(key, value)| key == "synchronous_mode" && !["off", "false"].contains(&value.as_str())))
    }

    /// The state of one host.
    pub(crate) fn host_status(&self, host: Host) -> Result<HostStatus> {
        let found = self.status()?.hosts.into_iter().find(|status| status.host == host);
        found.with_context(|| format!("no host {host}"))
    }

    /// The path of a host's network namespace.
    pub fn namespace(&self, host: Host) -> Result<PathBuf> {
        Ok(self.host_status(host)?.namespace)
    }

    /// Powers a host on, which starts its enabled services, or off, which kills all its processes.
    pub fn power(&self, host: Host, on: bool) -> Result<()> {
        self.request(Request::Power(host, on)).map(drop)
    }

    /// Enables a service (start it and restart it on exit) or disables it (do not restart it).
    pub(crate) fn set_enabled(&self, host: Host, service: Service, enabled: bool) -> Result<()> {
        self.request(Request::Service(host, service, enabled)).map(drop)
    }

    /// Starts the agents of all nodes and returns the start time.
    pub(crate) fn start_agents(&self) -> Result<Timestamp> {
        let at = Timestamp::now();
        for host in NODES {
            if self.uses_init() {
                provision::member(&self.name, host)?;
            }
            self.set_enabled(host, Service::Agent, true)?;
        }
        Ok(at)
    }

    /// Replaces all network rules and returns the time at which they took effect.
    pub(crate) fn set_rules(&self, rules: Vec<Rule>) -> Result<Timestamp> {
        Ok(self.request(Request::Rules(rules))?.at)
    }

    /// Signals processes of a host and returns the time at which they were signalled.
    pub fn signal(&self, host: Host, targets: &[Target], signal: Signal) -> Result<Timestamp> {
        Ok(self.request(Request::Signal(host, targets.to_vec(), signal))?.at)
    }

    /// Resumes frozen processes. Those that no longer exist are skipped.
    pub fn thaw(&self, host: Host, targets: &[Target]) {
        for target in targets {
            let _ = self.signal(host, &[*target], Signal::Continue);
        }
    }

    /// Disables a host's services and sends SIGTERM to all its processes, as a system shutdown does. Returns
    /// the start time.
    pub fn shut_down(&self, host: Host) -> Result<Timestamp> {
        let at = Timestamp::now();
        for service in [Service::Agent, Service::Etcd] {
            self.set_enabled(host, service, false)?;
        }
        for target in Target::ALL {
            // A target that is not running is not an error here.
            let _ = self.signal(host, &[target], Signal::Terminate);
        }
        Ok(at)
    }

    /// Keeps the lab running after this program exits.
    pub fn detach(mut self) -> Result<()> {
        self.request(Request::Detach)?;
        // The supervisor is not waited for; the machine's init process adopts it when this program exits.
        drop(self.supervisor.take());
        Ok(())
    }

    /// Shuts the lab down and waits until its files are removed.
    pub fn down(mut self) -> Result<()> {
        self.end()
    }

    fn end(&mut self) -> Result<()> {
        // The supervisor exits without replying, so this request always fails.
        let _ = self.request(Request::Quit);
        if let Some(mut supervisor) = self.supervisor.take() {
            let _ = supervisor.wait();
        }
        cleanup::wait_for_end(&self.name)?;
        let root = paths::lab_dir(&self.name);
        if root.exists() {
            bail!("the cleanup did not remove {}", root.display());
        }
        Ok(())
    }

    /// Copies the logs of all hosts and of the supervisor to a directory.
    pub fn save_logs(&self, to: &Path) -> Result<()> {
        let root = paths::lab_dir(&self.name);
        fs::create_dir_all(to)?;
        let _ = fs::copy(root.join("supervisor.log"), to.join("supervisor.log"));
        for host in NODES.into_iter().chain(SPARES).chain([CLIENT]) {
            for file in SAVED_FILES {
                let from = root.join(host.to_string()).join(file);
                let name = from.file_name().unwrap_or_default().to_string_lossy().into_owned();
                if from.exists() {
                    fs::copy(&from, to.join(format!("{host}-{name}")))?;
                }
            }
        }
        paths::chown_to_target_owner(to);
        Ok(())
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if self.supervisor.is_some() {
            let _ = self.end();
        }
    }
}

/// Runs this program again under passwordless sudo, and returns whether it succeeded. Fails if sudo is not
/// available.
pub fn rerun_as_root(arguments: &[String]) -> Result<bool> {
    if !can_sudo() {
        bail!("a lab needs root to create network namespaces, TUN devices and cgroups; run `sudo -v` first");
    }
    let agent = format!("PRIMACY_LAB_AGENT={}", paths::agent().display());
    let own = std::env::current_exe()?;
    let status = Command::new("sudo")
        .args(["-n", "env", &agent])
        .args(
            std::iter::once(postgres::VARIABLE)
                .chain(released::ALL.iter().map(|release| release.variable))
                .flat_map(|name| std::env::var(name).map(|value| format!("{name}={value}"))),
        )
        .arg(own)
        .args(arguments)
        .status()
        .context("run sudo")?;
    Ok(status.success())
}

/// Runs the supervisor, cleanup or init process if the arguments select one; otherwise returns `None`. These
/// processes are started from the caller's executable, so every program that starts labs must call this
/// first.
pub fn run_internal_process(arguments: &[String]) -> Option<Result<()>> {
    match arguments {
        [_, role, name, dynamic @ ..] if role == "supervisor" => {
            let pairs = dynamic.iter().filter_map(|pair| pair.split_once('='));
            Some(supervisor::run(name, pairs.map(|(key, value)| (key.into(), value.into())).collect()))
        }
        [_, role, name] if role == "cleanup" => Some(cleanup::run(name)),
        [_, role, name] if role == "host" => Some(init::run(name)),
        _ => None,
    }
}

fn install_programs(root: &Path, agent: &Path) -> Result<()> {
    let programs = root.join("bin");
    paths::create_dirs(&programs).with_context(|| format!("create {}", programs.display()))?;
    for (from, name) in [(agent.to_path_buf(), "primacy"), (std::env::current_exe()?, "lab")] {
        let to = programs.join(name);
        fs::copy(&from, &to).with_context(|| format!("copy {} into the lab", from.display()))?;
        fs::set_permissions(&to, fs::Permissions::from_mode(0o755))?;
    }
    Ok(())
}

fn spawn_supervisor(root: &Path, options: &Options) -> Result<Child> {
    let log = fs::File::create(root.join("supervisor.log")).context("create the supervisor's log")?;
    Command::new(root.join("bin/lab"))
        .args(["supervisor", &options.name])
        .args(options.dynamic.iter().map(|(key, value)| format!("{key}={value}")))
        .current_dir("/")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(log)
        .spawn()
        .context("start the supervisor")
}
