//! The supervisor: the background process that owns a lab.
//!
//! It holds the only handles to the lab's resources: the namespaces and TUN devices as open files, and a pipe
//! to each host's init process. However the supervisor exits, the kernel closes these and thereby removes the
//! network and the hosts. The [`cleanup`] process removes the remaining files and cgroups.
//!
//! The program that starts a supervisor holds its stdin. Unless the supervisor has received
//! [`protocol::Request::Detach`], it exits when stdin closes, so a lab never outlives an interrupted program.

pub(crate) mod cgroup;
pub mod cleanup;
mod machine;
pub mod protocol;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use anyhow::{Context, Result, bail};

use self::machine::Machine;
use self::protocol::{HostStatus, Reply, Request, Status};
use crate::host::settings::Settings;
use crate::host::settings::servers;
use crate::network::{CLIENT, Host, Namespace, Switch};
use crate::system::processes::{self, Signal, Target};
use crate::system::time::Timestamp;
use crate::system::{paths, postgres};

/// The path of the supervisor's control socket. Its name is fixed so that labs started by other builds can be
/// stopped.
pub fn socket(root: &Path) -> PathBuf {
    root.join("keeper.sock")
}

/// The main function of the supervisor. The lab's directory and executables must already exist.
pub fn run(name: &str, dynamic: Vec<(String, String)>) -> Result<()> {
    exit_on_panic();
    rustix::process::setsid().context("leave the caller's session")?;
    let root = paths::lab_dir(name);
    let _cleanup = cleanup::start(name)?;
    let settings = Settings { root: root.clone(), dynamic, postgres_programs: postgres::bin_dir()? };
    let supervisor = Arc::new(Mutex::new(Supervisor::new(name, settings)?));
    let listener = UnixListener::bind(socket(&root)).context("listen on the supervisor's socket")?;
    let attached = Arc::new(AtomicBool::new(true));
    exit_when_stdin_closes(attached.clone());
    for stream in listener.incoming().flatten() {
        let (supervisor, attached) = (supervisor.clone(), attached.clone());
        thread::spawn(move || serve_connection(&stream, &supervisor, &attached));
    }
    Ok(())
}

/// Makes a panic in any thread exit the process. That triggers the cleanup, instead of serving requests from
/// broken state.
fn exit_on_panic() {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        default_hook(info);
        std::process::exit(101);
    }));
}

fn exit_when_stdin_closes(attached: Arc<AtomicBool>) {
    thread::spawn(move || {
        let _ = std::io::stdin().read_to_end(&mut Vec::new());
        if attached.load(Ordering::SeqCst) {
            std::process::exit(0);
        }
    });
}

fn serve_connection(stream: &UnixStream, supervisor: &Mutex<Supervisor>, attached: &AtomicBool) {
    for line in BufReader::new(stream).lines().map_while(Result::ok) {
        let at = Timestamp::now();
        let reply = match serde_json::from_str(&line) {
            Ok(Request::Quit) => std::process::exit(0),
            Ok(Request::Detach) => {
                attached.store(false, Ordering::SeqCst);
                Reply { at, ..Reply::default() }
            }
            Ok(request) => supervisor.lock().expect("the supervisor lock").handle(request),
            Err(error) => Reply { at, error: Some(format!("invalid request: {error}")), status: None },
        };
        let text = serde_json::to_string(&reply).expect("a reply is JSON");
        let mut stream = stream;
        if writeln!(stream, "{text}").is_err() {
            return;
        }
    }
}

struct Supervisor {
    settings: Settings,
    switch: Switch,
    namespaces: BTreeMap<Host, Namespace>,
    machines: BTreeMap<Host, Machine>,
}

impl Supervisor {
    fn new(name: &str, settings: Settings) -> Result<Supervisor> {
        let mut hosts = servers(&settings.root);
        hosts.push(CLIENT);
        let (mut namespaces, mut devices, mut machines) = (BTreeMap::new(), Vec::new(), BTreeMap::new());
        for &host in &hosts {
            let (namespace, tun) = Namespace::create(host)?;
            namespaces.insert(host, namespace);
            devices.push((host, tun));
        }
        let switch = Switch::start(devices);
        let cgroups = cgroup::lab_root(name);
        for &host in &hosts {
            settings.install(host)?;
            let cgroup = cgroups.as_deref().and_then(|lab| cgroup::delegate(lab, &host.to_string()));
            machines.insert(host, Machine::new(host, namespaces[&host].path(), cgroup));
        }
        Ok(Supervisor { settings, switch, namespaces, machines })
    }

    fn handle(&mut self, request: Request) -> Reply {
        let at = Timestamp::now();
        let result = match request {
            Request::Status => return Reply { at, error: None, status: Some(self.status()) },
            Request::Rules(rules) => {
                self.switch.set_rules(rules);
                Ok(at)
            }
            Request::Signal(host, targets, signal) => self.signal(host, &targets, signal),
            Request::Service(host, service, enabled) => {
                let settings = self.settings.clone();
                self.machine(host)
                    .and_then(|machine| machine.set_enabled(&settings, service, enabled))
                    .map(|()| at)
            }
            Request::Power(host, on) => {
                let settings = self.settings.clone();
                self.machine(host).and_then(|machine| machine.power(&settings, on)).map(|()| at)
            }
            Request::Wipe(host) => self.wipe(host, Settings::wipe).map(|()| at),
            Request::WipeData(host) => self.wipe(host, Settings::wipe_data).map(|()| at),
            Request::Detach | Request::Quit => Ok(at),
        };
        match result {
            Ok(at) => Reply { at, ..Reply::default() },
            Err(error) => Reply { at, error: Some(format!("{error:#}")), status: None },
        }
    }

    fn machine(&mut self, host: Host) -> Result<&mut Machine> {
        self.machines.get_mut(&host).with_context(|| format!("unknown host {host}"))
    }

    fn wipe(&mut self, host: Host, remove: fn(&Settings, Host) -> Result<()>) -> Result<()> {
        if self.machine(host)?.init().is_some() {
            bail!("{host} must be powered off first");
        }
        remove(&self.settings, host)
    }

    fn signal(&mut self, host: Host, targets: &[Target], signal: Signal) -> Result<Timestamp> {
        let init = self.machine(host)?.init().with_context(|| format!("{host} is powered off"))?;
        let processes = processes::of_host(init);
        for target in targets {
            if !processes.iter().any(|process| process.target == Some(*target)) {
                bail!("{host} has no running {target}");
            }
        }
        let pids = processes.iter().filter(|process| process.target.is_some_and(|t| targets.contains(&t)));
        let pids: Vec<i32> = pids.map(|process| process.pid).collect();
        let at = Timestamp::now();
        for pid in pids {
            processes::send(pid, signal)?;
        }
        Ok(at)
    }

    fn status(&mut self) -> Status {
        let mut hosts = Vec::new();
        for (host, namespace) in &self.namespaces {
            let machine = self.machines.get_mut(host);
            let init = machine.and_then(Machine::init);
            hosts.push(host_status(*host, namespace.path(), init));
        }
        Status {
            supervisor: std::process::id(),
            hosts,
            rules: self.switch.rules(),
            dynamic: self.settings.dynamic.clone(),
        }
    }
}

fn host_status(host: Host, namespace: PathBuf, init: Option<i32>) -> HostStatus {
    let processes = init.map(processes::of_host).unwrap_or_default();
    let first = |target| processes.iter().find(|p| p.target == Some(target)).map(|p| p.pid);
    HostStatus {
        host,
        namespace,
        on: init.is_some(),
        etcd: first(Target::Etcd),
        agent: first(Target::Agent),
        guard: first(Target::Guard),
        postmaster: first(Target::Postmaster),
        backends: processes.iter().filter(|p| p.target == Some(Target::Backends)).count(),
    }
}
