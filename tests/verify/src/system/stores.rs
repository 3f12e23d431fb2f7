//! The servers of Consul, ZooKeeper, Kubernetes and S3: their installation and their command lines.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use super::command::{as_root, can_sudo, capture, is_root};
use super::packages::{self, Requirement};
use super::paths;

/// Consul is installed here, because the lab's users often cannot read a checkout.
const CONSUL_PREFIX: &str = "/var/cache/primacy/consul";

const KUBERNETES_PREFIX: &str = "/var/cache/primacy/kubernetes";

const SEAWEEDFS_PREFIX: &str = "/var/cache/primacy/seaweedfs";

const ZOOKEEPER_JAR: &str = "/usr/share/java/zookeeper.jar";

/// A store that Primacy supports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Store {
    /// etcd.
    #[default]
    Etcd,
    /// Consul.
    Consul,
    /// ZooKeeper.
    #[value(name = "zookeeper")]
    ZooKeeper,
}

impl Store {
    /// The name that the agent uses in messages.
    pub fn name(self) -> &'static str {
        match self {
            Store::Etcd => "etcd",
            Store::Consul => "Consul",
            Store::ZooKeeper => "ZooKeeper",
        }
    }

    /// Installs the server if it is missing. Consul comes from conda-forge, because Debian does not have it.
    pub fn install(self) -> Result<()> {
        match self {
            Store::Consul if !consul().exists() => install_from_conda_forge(CONSUL_PREFIX, &["consul"]),
            Store::ZooKeeper => {
                packages::install_for(&[Requirement { package: "zookeeper", program: ZOOKEEPER_JAR }])
                    .map(drop)
            }
            Store::Etcd | Store::Consul => Ok(()),
        }
    }
}

fn install_from_conda_forge(prefix: &str, packages: &[&str]) -> Result<()> {
    let names = packages.join(" ");
    let micromamba = paths::program("micromamba")
        .with_context(|| format!("put micromamba in PATH, to install {names}"))?;
    ensure!(is_root() || can_sudo(), "installing into {prefix} needs root: run `sudo -v` first");
    let script = r#"umask 022; rm -rf "$1"; "$0" create --yes --quiet --override-channels --channel conda-forge --prefix "$@""#;
    let mut install = as_root(is_root(), &["sh", "-c", script]);
    install.arg(micromamba).arg(prefix).args(packages);
    capture(install).map(drop).with_context(|| format!("install {names} with micromamba"))
}

/// The directory with the programs of Kubernetes and Helm.
pub fn kubernetes_bin_dir() -> PathBuf {
    Path::new(KUBERNETES_PREFIX).join("bin")
}

/// Installs those programs from conda-forge if they are missing.
pub fn install_kubernetes() -> Result<()> {
    if ["kube-apiserver", "kubelet", "kubectl", "helm"]
        .iter()
        .all(|name| kubernetes_bin_dir().join(name).exists())
    {
        return Ok(());
    }
    let packages =
        ["kubernetes-server=1.34", "kubernetes-node=1.34", "kubernetes-client=1.34", "kubernetes-helm"];
    install_from_conda_forge(KUBERNETES_PREFIX, &packages)
}

/// The path of `weed`, whose S3 server holds backups. It is installed from conda-forge if it is missing.
pub fn seaweedfs() -> Result<PathBuf> {
    let program = Path::new(SEAWEEDFS_PREFIX).join("bin/weed");
    if !program.exists() {
        install_from_conda_forge(SEAWEEDFS_PREFIX, &["seaweedfs"])?;
    }
    Ok(program)
}

/// The path of Consul's executable.
pub fn consul() -> PathBuf {
    paths::program("consul").unwrap_or_else(|| Path::new(CONSUL_PREFIX).join("bin/consul"))
}

/// One server of a store, with timeouts like etcd's.
#[derive(Clone, Debug)]
pub struct Server {
    /// An existing directory for its files.
    pub directory: PathBuf,
    /// The IP addresses of all servers.
    pub addresses: Vec<String>,
    /// Its position in `addresses`.
    pub index: usize,
    /// The ports for clients, for replication, for elections or gossip, and for DNS.
    pub ports: [u16; 4],
}

impl Server {
    /// The command of a Consul server. `settings` is further configuration, in HCL.
    pub fn consul_command(&self, settings: &str) -> Vec<String> {
        let ([client, server, gossip, dns], address) = (self.ports, &self.addresses[self.index]);
        let others: Vec<_> = self.addresses.iter().map(|other| format!("{other}:{gossip}")).collect();
        let common = format!(
            "server = true, bootstrap_expect = {}, node_name = \"s{}\", data_dir = {:?}, bind_addr = \"{address}\", \
             client_addr = \"{address}\", retry_join = {others:?}, retry_interval = \"1s\", disable_update_check = true, \
             performance {{ raft_multiplier = 1 }}, \
             ports {{ http = {client}, server = {server}, serf_lan = {gossip}, serf_wan = -1, dns = {dns}, grpc = -1 }}",
            self.addresses.len(),
            self.index + 1,
            self.directory.join("data"),
        );
        let program = consul().display().to_string();
        [&program, "agent", "-hcl", &common, "-hcl", settings].map(str::to_owned).into()
    }

    /// Writes the files of a ZooKeeper server. `settings` are further lines for `zoo.cfg`.
    pub fn configure_zookeeper(&self, settings: &str) -> Result<()> {
        let ([client, replication, election, _], data) = (self.ports, self.directory.join("data"));
        let servers = (1..).zip(&self.addresses).filter(|_| self.addresses.len() > 1);
        let servers: String = servers
            .map(|(id, address)| format!("server.{id}={address}:{replication}:{election}\n"))
            .collect();
        let text = format!(
            "dataDir={}\nclientPortAddress={}\nclientPort={client}\ntickTime=250\ninitLimit=20\nsyncLimit=4\n\
             maxSessionTimeout=60000\nadmin.enableServer=false\n{servers}{settings}\n",
            data.display(),
            self.addresses[self.index],
        );
        fs::create_dir_all(&data)?;
        fs::write(data.join("myid"), (self.index + 1).to_string())?;
        Ok(fs::write(self.directory.join("zoo.cfg"), text)?)
    }

    /// The command of a ZooKeeper server that has been [configured](Self::configure_zookeeper). It starts fast and stays small.
    pub fn zookeeper_command(&self) -> Vec<String> {
        let jars = [
            "slf4j-simple",
            "netty-handler",
            "netty-codec",
            "netty-resolver",
            "netty-transport-native-epoll",
        ];
        let jars = jars.map(|name| format!("/usr/share/java/{name}.jar")).join(":");
        let command = format!(
            "java -Xmx128m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -XX:-UsePerfData -Dzookeeper.preAllocSize=4096 \
             -Dorg.slf4j.simpleLogger.showDateTime=true -Dorg.slf4j.simpleLogger.dateTimeFormat=HH:mm:ss.SSS \
             -cp {ZOOKEEPER_JAR}:{jars} org.apache.zookeeper.server.quorum.QuorumPeerMain"
        );
        command
            .split(' ')
            .map(str::to_owned)
            .chain([self.directory.join("zoo.cfg").display().to_string()])
            .collect()
    }
}
