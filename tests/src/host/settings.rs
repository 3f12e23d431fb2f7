//! A host's files and the commands of its services.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::managed_etcd::{self, ManagedEtcd};
use super::service::{Service, Unit};
use super::store;
use crate::network::{CLIENT, Host, NODES, SPARES, SUBNET};
use crate::system::paths;
use crate::system::paths::ADDED_PROGRAMS;
use crate::system::stores::Store;

/// The file whose presence in a lab's directory means that the lab has the [`SPARES`].
const SPARES_MARKER: &str = "spare-hosts";

/// Gives the lab in `root` the [`SPARES`]. Its supervisor must not have started yet.
pub(crate) fn add_spares(root: &Path) -> Result<()> {
    fs::write(root.join(SPARES_MARKER), "").context("mark the lab as having spare hosts")
}

/// All hosts of the lab in `root`, other than the client.
pub fn servers(root: &Path) -> Vec<Host> {
    let mut hosts = NODES.to_vec();
    if root.join(SPARES_MARKER).exists() {
        hosts.extend(SPARES);
    }
    hosts
}

/// The settings of all hosts of a lab.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The lab's directory.
    pub root: PathBuf,
    /// Dynamic configuration settings, as `(key, value)`, that override the agent's defaults at bootstrap.
    pub dynamic: Vec<(String, String)>,
    /// The directory of PostgreSQL's server programs.
    pub postgres_programs: PathBuf,
}

impl Settings {
    /// The directory of a host.
    pub fn directory(&self, host: Host) -> PathBuf {
        self.root.join(host.to_string())
    }

    /// The agent's configuration file.
    pub(crate) fn agent_file(&self, host: Host) -> PathBuf {
        self.directory(host).join("agent.yml")
    }

    /// Creates a host's directories with the right owners, and writes the agent's configuration file.
    pub fn install(&self, host: Host) -> Result<()> {
        let directory = self.directory(host);
        for (name, owner) in
            [("", "root"), ("etcd", etcd_user()), ("postgres", "postgres"), ("run", "postgres")]
        {
            owned_directory(&directory.join(name), owner)?;
        }
        if store::of(&self.root) == Store::ZooKeeper {
            store::server(&self.root, host).configure_zookeeper("")?;
            owned_directory(&directory.join("etcd/data"), etcd_user())?;
        }
        if let Some(etcd) = self.managed_etcd(host) {
            etcd.install()?;
        }
        let file = self.agent_file(host);
        if file.is_symlink() {
            fs::remove_file(&file)?;
        }
        fs::write(&file, self.agent_yaml(host)).with_context(|| format!("write {}", file.display()))
    }

    /// Removes a host's etcd and PostgreSQL data, and recreates the empty directories.
    pub fn wipe(&self, host: Host) -> Result<()> {
        for name in ["etcd", "postgres", "run"] {
            let path = self.directory(host).join(name);
            if path.exists() {
                fs::remove_dir_all(&path).with_context(|| format!("remove {}", path.display()))?;
            }
        }
        self.install(host)
    }

    /// Removes PostgreSQL's data directory.
    pub(crate) fn wipe_data(&self, host: Host) -> Result<()> {
        let path = self.directory(host).join("postgres/data");
        if path.exists() {
            fs::remove_dir_all(&path).with_context(|| format!("remove {}", path.display()))?;
        }
        Ok(())
    }

    /// The definition of a service on a host. If `cgroup` is given, the service runs in it.
    pub fn unit(&self, host: Host, service: Service, cgroup: Option<&Path>) -> Unit {
        let directory = self.directory(host);
        let (user, command, log) = match service {
            Service::Etcd => (etcd_user(), self.store_command(host), "etcd.log"),
            Service::Agent => ("postgres", self.agent_command(host), "agent.log"),
        };
        let home = directory.join("postgres").display().to_string();
        let added = directory.with_file_name(ADDED_PROGRAMS);
        let path = format!(
            "{}:{}:/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin",
            added.display(),
            self.postgres_programs.display()
        );
        let environment =
            [("HOME", home.as_str()), ("USER", user), ("LANG", "C.UTF-8"), ("PATH", path.as_str())];
        Unit {
            command: as_user(user, cgroup, command),
            environment: environment.map(|(key, value)| (key.into(), value.into())).to_vec(),
            log: directory.join(log),
        }
    }

    fn managed_etcd(&self, host: Host) -> Option<ManagedEtcd> {
        managed_etcd::is_enabled(&self.root).then(|| ManagedEtcd::new(&self.root, host))
    }

    fn agent_command(&self, host: Host) -> Vec<String> {
        let host_specific =
            Some(self.directory(host).join("primacy")).filter(|host_specific| host_specific.exists());
        let program = host_specific.unwrap_or_else(|| self.root.join("bin/primacy")).display().to_string();
        vec![program, "agent".into(), self.agent_file(host).display().to_string()]
    }

    fn store_command(&self, host: Host) -> Vec<String> {
        match store::of(&self.root) {
            Store::Etcd => self.etcd_command(host),
            Store::Consul => store::server(&self.root, host).consul_command(""),
            Store::ZooKeeper => store::server(&self.root, host).zookeeper_command(),
        }
    }

    fn etcd_command(&self, host: Host) -> Vec<String> {
        let url = |host: Host, port: u16| format!("http://{}:{port}", host.address());
        // etcd on the client host is a cluster of one member.
        let members: &[Host] = if host == CLIENT { &[CLIENT] } else { &NODES };
        let all: Vec<String> = members.iter().map(|node| format!("{node}={}", url(*node, 2380))).collect();
        let options = [
            ("name", host.to_string()),
            ("data-dir", self.directory(host).join("etcd/data").display().to_string()),
            ("listen-client-urls", format!("{},http://127.0.0.1:2379", url(host, 2379))),
            ("advertise-client-urls", url(host, 2379)),
            ("listen-peer-urls", url(host, 2380)),
            ("initial-advertise-peer-urls", url(host, 2380)),
            ("initial-cluster", all.join(",")),
            ("initial-cluster-token", "primacy-lab".into()),
            ("heartbeat-interval", "100".into()),
            ("election-timeout", "1000".into()),
            ("pre-vote", "true".into()),
            ("logger", "zap".into()),
            ("log-outputs", "stderr".into()),
        ];
        let options = options.into_iter().map(|(key, value)| format!("--{key}={value}"));
        [self.root.join("bin/etcd").display().to_string()].into_iter().chain(options).collect()
    }

    fn agent_yaml(&self, host: Host) -> String {
        let (address, directory) = (host.address(), self.directory(host).display().to_string());
        let managed = self.managed_etcd(host).map(|etcd| format!("primacy:\n  etcd: {}\n", etcd.section()));
        let (section, store) = store::section(store::of(&self.root), &NODES, host);
        let mut dynamic: String =
            self.dynamic.iter().map(|(key, value)| format!("    {key}: {value}\n")).collect();
        // A lab that `init` does not create is asynchronous unless it names a mode.
        if !managed_etcd::uses_init(&self.root)
            && !self.dynamic.iter().any(|(key, _)| key == "synchronous_mode")
        {
            dynamic.insert_str(0, "    synchronous_mode: off\n");
        }
        format!(
            "scope: lab
namespace: /service/
name: {host}
restapi:
  listen: {address}:8008
  connect_address: {address}:8008
  # The client host acts as the operator.
  allowlist: [{SUBNET}]
{section}: {store}
{managed}bootstrap:
  dcs:
{dynamic}    postgresql:
      use_pg_rewind: true
  initdb:
    - encoding: UTF8
    - locale: C.UTF-8
    - data-checksums
  post_bootstrap: sh -c 'psql -q -d \"$0\" -c \"CREATE SCHEMA made_by_post_bootstrap\"'
postgresql:
  listen: {address}:5432
  connect_address: {address}:5432
  data_dir: {directory}/postgres/data
  bin_dir: {programs}
  pgpass: {directory}/postgres/pgpass
  use_pg_rewind: true
  authentication:
    superuser: {{username: postgres, password: lab-superuser}}
    replication: {{username: replicator, password: lab-replication}}
    rewind: {{username: rewinder, password: lab-rewind}}
  pg_hba:
    - local all all trust
    - host replication replicator {SUBNET} scram-sha-256
    - host all all {SUBNET} trust
  parameters:
    unix_socket_directories: {directory}/run
    shared_buffers: 32MB
    max_connections: 60
    log_line_prefix: '%m [%p] '
",
            managed = managed.unwrap_or_default(),
            programs = self.postgres_programs.display(),
        )
    }
}

/// The user that runs etcd: `etcd` if Debian's package created it, otherwise `postgres`.
fn etcd_user() -> &'static str {
    if paths::user("etcd").is_some() { "etcd" } else { "postgres" }
}

fn owned_directory(path: &Path, owner: &str) -> Result<()> {
    let (user, group) =
        paths::user(owner).with_context(|| format!("no user {owner}: is its package installed?"))?;
    fs::create_dir_all(path).with_context(|| format!("create {}", path.display()))?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o755))?;
    chown(path, Some(user), Some(group))
        .with_context(|| format!("change the owner of {} to {owner}", path.display()))
}

/// Wraps a command so that it joins `cgroup` while still root, and then runs as `user`.
fn as_user(user: &str, cgroup: Option<&Path>, command: Vec<String>) -> Vec<String> {
    let mut wrapped: Vec<String> = Vec::new();
    if let Some(cgroup) = cgroup {
        let script = "echo 0 > \"$0/cgroup.procs\" && exec \"$@\"";
        wrapped.extend(["sh".into(), "-c".into(), script.into(), cgroup.display().to_string()]);
    }
    let identity = [format!("--reuid={user}"), format!("--regid={user}")];
    wrapped.push("setpriv".into());
    wrapped.extend(identity);
    wrapped.extend(["--init-groups".into(), "--".into()]);
    wrapped.extend(command);
    wrapped
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings() -> Settings {
        let dynamic = vec![("ttl".into(), "20".into())];
        Settings { root: "/lab".into(), dynamic, postgres_programs: "/usr/lib/postgresql/15/bin".into() }
    }

    #[test]
    fn dynamic_settings_go_below_bootstrap_dcs() {
        let yaml = settings().agent_yaml(Host(2));
        assert!(yaml.contains("  dcs:\n    synchronous_mode: off\n    ttl: 20\n    postgresql:\n"), "{yaml}");
        assert!(yaml.contains("name: h2\n") && yaml.contains("192.0.2.2:8008"), "{yaml}");
    }

    #[test]
    fn the_agent_enters_its_cgroup_before_it_gives_up_root() {
        let unit = settings().unit(Host(1), Service::Agent, Some(Path::new("/sys/fs/cgroup/x")));
        assert_eq!(unit.command[..2], ["sh", "-c"]);
        assert_eq!(unit.command[3], "/sys/fs/cgroup/x");
        assert!(unit.command.ends_with(&["agent".into(), "/lab/h1/agent.yml".into()]));
    }
}
