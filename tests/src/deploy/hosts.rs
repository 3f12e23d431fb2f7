//! Three Debian hosts with real systemd: `systemd-nspawn` containers on a private bridge.
//!
//! All state is in files, cgroups and named network namespaces, so another process can take over running hosts.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::lab::shell::{wait_for, wait_until};
use crate::supervisor::cgroup;
use crate::system::command::capture;
use crate::system::paths;

/// Seconds that the checks wait for a state change. Generous, so that a busy machine does not fail them.
pub(super) const TIMEOUT: u64 = 240;

const SUITE: &str = "trixie";
const IMAGE: &str = "/var/cache/primacy/debian-trixie";
/// The recommendations of Primacy's package, then the needs of the checks and of Ansible.
const IMAGE_PACKAGES: &str =
    "postgresql etcd-server pgbouncer curl iproute2 procps rpm sudo openssh-server python3 python3-apt";

/// The address of the bridge, from which clients connect. It is the hosts' gateway, and forwards nothing.
const GATEWAY: &str = "10.0.0.254";

/// The hosts of one lab.
pub(super) struct Hosts {
    pub(super) all: [Host; 3],
    pub(super) directory: PathBuf,
    bridge_namespace: String,
    cgroup: PathBuf,
}

/// One host. Its files are an overlay on the cached image, and survive a reboot.
pub(super) struct Host {
    pub(super) name: String,
    pub(super) address: String,
    directory: PathBuf,
    namespace: String,
    cgroup: PathBuf,
}

impl Hosts {
    /// The hosts of the named lab, whether they exist or not.
    pub(super) fn named(lab: &str) -> Result<Hosts> {
        let directory = paths::lab_dir(lab).with_extension("deploy");
        let cgroup = cgroup::lab_root(&format!("{lab}.deploy")).context("the hosts need cgroup v2")?;
        let all = [1, 2, 3].map(|number| Host {
            name: format!("db{number}"),
            address: format!("10.0.0.{number}"),
            directory: directory.join(format!("db{number}")),
            namespace: format!("primacy-{lab}-db{number}"),
            cgroup: cgroup.join(format!("db{number}")),
        });
        Ok(Hosts { all, directory, bridge_namespace: format!("primacy-{lab}-bridge"), cgroup })
    }

    /// Creates and boots new hosts. Each sees a copy of the directory `shared` as `/mnt`.
    pub(super) fn create(&self, shared: &Path) -> Result<()> {
        self.destroy()?;
        let mut image = Command::new("unshare");
        image.args(["--mount", "sh", "-c", include_str!("image.sh"), "image.sh", IMAGE, SUITE]);
        let made = image.args(IMAGE_PACKAGES.split(' ')).status().context("run unshare")?;
        ensure!(made.success(), "could not make the hosts' root file system; see {IMAGE}.log");
        paths::create_dirs(&self.directory)?;
        let mut copy = Command::new("sh");
        copy.args(["-ec", r#"cp -RT "$0" "$1"; chmod -R a+rX "$1""#]).arg(shared);
        copy.arg(self.directory.join("shared"));
        capture(copy)?;
        let bridge = &self.bridge_namespace;
        ip(&format!("netns add {bridge}"))?;
        ip(&format!("-n {bridge} link add bridge0 up type bridge"))?;
        ip(&format!("-n {bridge} address add {GATEWAY}/24 dev bridge0"))?;
        self.each(|host| {
            host.create(bridge)?;
            host.boot()?;
            host.sh("useradd --create-home --shell /bin/bash admin")
        })
        .map(drop)
    }

    /// Kills the hosts, and removes their files and their network.
    pub(super) fn destroy(&self) -> Result<()> {
        if self.cgroup.exists() {
            cgroup::remove(&self.cgroup);
        }
        // On a hybrid system, systemd-nspawn repeats its cgroups in systemd's version 1 hierarchy.
        let legacy = Path::new("/sys/fs/cgroup/systemd").join(self.cgroup.file_name().unwrap_or_default());
        if legacy.exists() {
            cgroup::remove(&legacy);
        }
        for namespace in self.all.iter().map(|host| &host.namespace).chain([&self.bridge_namespace]) {
            if Path::new("/run/netns").join(namespace).exists() {
                ip(&format!("netns delete {namespace}"))?;
            }
        }
        if self.directory.exists() {
            fs::remove_dir_all(&self.directory)
                .with_context(|| format!("remove {}", self.directory.display()))?;
        }
        // This succeeds only if no other lab exists.
        let _ = self.directory.parent().map(fs::remove_dir);
        Ok(())
    }

    /// Runs `action` on all hosts at once.
    pub(super) fn each<T: Send>(&self, action: impl Fn(&Host) -> Result<T> + Sync) -> Result<Vec<T>> {
        in_parallel(&self.all, action)
    }

    /// A command on the real machine that reaches the hosts' network, and no other.
    pub(super) fn client(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", self.bridge_namespace)).arg(program);
        command
    }

    /// Saves the journal and the servers' logs of each running host.
    pub(super) fn save_logs(&self, directory: &Path) -> Result<()> {
        const LOGS: &str = "journalctl --no-pager --output=short-precise
            find /var/lib/primacy -name '*.log' -exec tail --verbose --lines=2000 {} + || :";
        fs::create_dir_all(directory)?;
        for host in &self.all {
            let console = fs::read_to_string(host.directory.join("console.log")).unwrap_or_default();
            let logs = host.sh(LOGS).unwrap_or_else(|error| format!("{error:#}"));
            fs::write(directory.join(format!("{}.log", host.name)), console + &logs)?;
        }
        paths::chown_to_target_owner(&paths::reports());
        Ok(())
    }
}

/// Runs `action` on the given hosts at once.
pub(super) fn in_parallel<T: Send>(
    hosts: &[Host],
    action: impl Fn(&Host) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = hosts.iter().map(|host| scope.spawn(|| action(host))).collect();
        threads.into_iter().map(|thread| thread.join().expect("an action does not panic")).collect()
    })
}

impl Host {
    fn create(&self, bridge: &str) -> Result<()> {
        let Host { name, address, namespace, .. } = self;
        ip(&format!("netns add {namespace}"))?;
        ip(&format!("-n {namespace} link set lo up"))?;
        ip(&format!("-n {bridge} link add {name} type veth peer name eth0 netns {namespace}"))?;
        ip(&format!("-n {bridge} link set {name} master bridge0 up"))?;
        ip(&format!("-n {namespace} address add {address}/24 dev eth0"))?;
        for (file, text) in [
            ("hostname", format!("{name}\n")),
            ("hosts", format!("127.0.0.1 localhost\n127.0.1.1 {name}\n")),
            ("resolv.conf", String::new()),
            ("sudoers.d/admin", "admin ALL=(ALL) NOPASSWD: ALL\n".to_owned()),
            ("apt/apt.conf.d/90yes", "APT::Get::Assume-Yes true;\n".to_owned()),
        ] {
            let file = self.directory.join("upper/etc").join(file);
            fs::create_dir_all(file.parent().context("a file has a directory")?)?;
            fs::write(file, text)?;
        }
        // The overlay takes its permissions from these directories, which the caller's umask has restricted.
        let mut permit = Command::new("chmod");
        permit.args(["-R", "u=rwX,go=rX"]).arg(self.directory.join("upper"));
        capture(permit)?;
        ["work", "root"].iter().try_for_each(|name| Ok(fs::create_dir(self.directory.join(name))?))
    }

    /// Boots the host, and waits until systemd has started its services.
    pub(super) fn boot(&self) -> Result<()> {
        ip(&format!("-n {} link set eth0 up", self.namespace))?;
        ip(&format!("-n {} route replace default via {GATEWAY}", self.namespace))?;
        fs::create_dir_all(&self.cgroup)?;
        let console = File::options().create(true).append(true).open(self.directory.join("console.log"))?;
        let mut boot = Command::new("setsid");
        boot.args(["--fork", "unshare", "--mount", "sh", "-c", include_str!("boot.sh"), "boot.sh"]);
        boot.arg(&self.directory).arg(IMAGE).arg(self.directory.with_file_name("shared"));
        boot.arg(&self.cgroup).arg(&self.namespace);
        boot.stdin(Stdio::null())
            .stdout(console.try_clone()?)
            .stderr(console)
            .status()
            .context("run setsid")?;
        wait_for(&format!("{} boots", self.name), TIMEOUT, || {
            let state = self.sh("systemctl is-system-running --wait || :")?;
            ensure!(state == "running" || state == "degraded", "{state}");
            Ok(Some(()))
        })
        .with_context(|| fs::read_to_string(self.directory.join("console.log")).unwrap_or_default())
    }

    /// Shuts the host down in order, as `poweroff` does.
    pub(super) fn shut_down(&self) -> Result<()> {
        // SIGRTMIN+4 starts poweroff.target. `systemctl poweroff` could be killed before it returns.
        let mut signal = Command::new("bash");
        signal.args(["-c", r#"kill -s RTMIN+4 "$0""#, &self.init()?]);
        capture(signal)?;
        wait_until(&format!("{} shuts down", self.name), TIMEOUT, || {
            Ok(fs::read_to_string(self.cgroup.join("cgroup.events"))?.contains("populated 0"))
        })?;
        self.power_off()
    }

    /// Kills all processes of the host at once. Its link goes down first, so that no peer sees a connection close.
    pub(super) fn power_off(&self) -> Result<()> {
        let namespace = &self.namespace;
        ip(&format!("-n {namespace} link set eth0 down"))?;
        cgroup::remove(&self.cgroup);
        ensure!(!self.cgroup.exists(), "{} still has processes", self.name);
        Ok(())
    }

    /// The PID of the host's systemd, as seen from outside.
    fn init(&self) -> Result<String> {
        let members =
            fs::read_to_string(self.cgroup.join("payload/init.scope/cgroup.procs")).unwrap_or_default();
        let is_init = |pid: &&str| {
            let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
            status.lines().any(|line| line.starts_with("NSpid:") && line.ends_with("\t1"))
        };
        let init = members.lines().find(is_init).map(str::to_owned);
        init.with_context(|| format!("{} is not running; `cargo lab deploy up` starts the hosts", self.name))
    }

    /// A command that runs the arguments added to it as root on the host, in `/mnt`.
    pub(super) fn enter(&self) -> Result<Command> {
        let mut command = Command::new("nsenter");
        command.args(["--all", "--target", &self.init()?, "/usr/bin/env", "-i", "--chdir=/mnt"]);
        command.args([
            "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin",
            "HOME=/root",
            "LANG=C.UTF-8",
        ]);
        command.args(std::env::var("TERM").map(|terminal| format!("TERM={terminal}")));
        Ok(command)
    }

    /// Runs a script as root, and returns its trimmed stdout. If it fails, the error contains all its output.
    pub(super) fn sh(&self, script: &str) -> Result<String> {
        self.run(&[], script)
    }

    /// Like [`Host::sh`], as an ordinary user who may use sudo.
    pub(super) fn sh_as_user(&self, script: &str) -> Result<String> {
        self.run(&["setpriv", "--reuid=admin", "--regid=admin", "--init-groups", "--reset-env"], script)
    }

    fn run(&self, prefix: &[&str], script: &str) -> Result<String> {
        let mut command = self.enter()?;
        command
            .args(["timeout", &TIMEOUT.to_string()])
            .args(prefix)
            .args(["bash", "-eo", "pipefail", "-c", script]);
        let output = command.stdin(Stdio::null()).output().context("run nsenter")?;
        let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        ensure!(output.status.success(), "`{script}` on {}: {}\n{stdout}{stderr}", self.name, output.status);
        Ok(stdout.trim().to_owned())
    }
}

fn ip(arguments: &str) -> Result<()> {
    let mut command = Command::new("ip");
    command.args(arguments.split(' '));
    capture(command).map(drop).with_context(|| format!("ip {arguments}"))
}
