//! A three-member cluster under either system, with the queries that the benchmarks share.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, setpriority_process};
use serde_json::Value;
use tokio::time::timeout;
use tokio_postgres::{Client, Config, NoTls, SimpleQueryMessage};

use super::system::{Setup, System};
use crate::client::{Etcd, REST_PORT, http};
use crate::lab::shell::{Job, Shell, wait_for};
use crate::lab::{Lab, Options};
use crate::network::{CLIENT, Host, NODES};
use crate::system::{packages, paths};

/// The role of all benchmark clients. It is no superuser, because Primacy admits those earlier than applications.
pub const ROLE: &str = "bench";

/// Seconds within which a cluster must become healthy, which can include a re-clone.
pub const RECOVERY_TIMEOUT: u64 = 300;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A lab whose hosts run one of the systems.
pub struct Cluster {
    /// The lab, which stops when the cluster is dropped.
    pub lab: Lab,
    /// The system that manages PostgreSQL.
    pub system: System,
    /// etcd, as reached from the client host.
    pub etcd: Etcd,
    /// The system's name and version.
    pub version: String,
}

impl Cluster {
    /// Starts a lab and its agents. [`Cluster::initialize`] must follow.
    pub fn start(options: &Options, setup: &Setup) -> Result<Cluster> {
        ensure!(!options.etcd.is_managed, "the benchmarks run etcd as a service; remove --managed-etcd");
        packages::check()?;
        let lab = Lab::start(options)?;
        lab.power_on_idle(CLIENT)?;
        if let Err(error) = prioritize_network(&lab) {
            eprintln!("cannot raise the priority of the lab's network, so load delays packets: {error:#}");
        }
        let version = setup.install(&paths::lab_dir(&lab.name))?;
        let etcd = Etcd::new(&lab)?;
        etcd.wait_until_complete()?;
        lab.start_agents()?;
        Ok(Cluster { lab, system: setup.system, etcd, version })
    }

    /// Waits for the bootstrap, and creates the clients' role.
    pub fn initialize(&self) -> Result<()> {
        let statement = format!("CREATE ROLE {ROLE} LOGIN; GRANT ALL ON SCHEMA public TO {ROLE}");
        self.query(self.wait_until_healthy()?, &statement).map(drop)
    }

    /// Creates pgbench's tables.
    pub fn load_pgbench(&self, scale: u32) -> Result<()> {
        let (scale, primary) = (scale.to_string(), self.wait_until_healthy()?);
        let pgbench = ["pgbench", "-iq", "-I", "dtGvp", "-s", &scale, "-U", ROLE, "postgres"];
        self.shell(primary).spawn(&pgbench)?.wait(3_600)?.checked().context("pgbench -i").map(drop)
    }

    /// Starts pgbench on the client host, against `host`.
    pub fn pgbench(&self, host: Host, arguments: &str) -> Result<Job> {
        // In its own session, pgbench does not take the CPU share of the measuring threads. A login can take long under overload.
        let command = format!(
            "setsid env PGCONNECT_TIMEOUT=0 pgbench -n -h {} -U {ROLE} {arguments} postgres",
            host.address()
        );
        self.shell(CLIENT).spawn(&command.split(' ').collect::<Vec<_>>())
    }

    /// Runs programs on a host.
    pub fn shell(&self, host: Host) -> Shell {
        Shell::new(&self.lab.name, host)
    }

    /// The directory of a host's files.
    pub fn directory(&self, host: Host) -> PathBuf {
        paths::lab_dir(&self.lab.name).join(host.to_string())
    }

    /// Runs SQL as the superuser, and returns the first column of each row.
    pub fn query(&self, host: Host, statement: &str) -> Result<Vec<String>> {
        let run = async {
            let client = timeout(REQUEST_TIMEOUT, connect(host, "postgres")).await??;
            let limit = Duration::from_secs(RECOVERY_TIMEOUT);
            anyhow::Ok(timeout(limit, client.simple_query(statement)).await??)
        };
        let messages = self.etcd.block_on(run)?.with_context(|| format!("{statement} on {host}"))?;
        let text = |message: &SimpleQueryMessage| match message {
            SimpleQueryMessage::Row(row) => row.get(0).map(String::from),
            _ => None,
        };
        Ok(messages.iter().filter_map(text).collect())
    }

    /// Runs a query that returns one value.
    pub fn value(&self, host: Host, statement: &str) -> Result<String> {
        self.query(host, statement)?.pop().with_context(|| format!("{statement} on {host} returned nothing"))
    }

    /// Changes the dynamic configuration.
    pub fn patch_config(&self, host: Host, patch: &Value) -> Result<()> {
        let address = format!("{}:{REST_PORT}", host.address());
        let request = http::send(&address, "PATCH", "/config", None, Some(patch.to_string()));
        let response = self.etcd.block_on(async { timeout(REQUEST_TIMEOUT, request).await })???;
        ensure!(response.code == 200, "PATCH /config {patch}: {}", response.text);
        Ok(())
    }

    fn is_ok(&self, host: Host, path: &str) -> bool {
        let response = self.etcd.block_on(self.etcd.http.call(host, REST_PORT, path, None, REQUEST_TIMEOUT));
        matches!(response, Ok(Ok(response)) if response.code == 200)
    }

    /// Returns the primary if both standbys stream from it and are in the quorum, for PostgreSQL and for the agents.
    pub fn healthy_primary(&self) -> Result<Host> {
        let primaries: Vec<Host> = NODES.into_iter().filter(|host| self.is_ok(*host, "/primary")).collect();
        let [primary] = primaries[..] else { bail!("{} members report the primary role", primaries.len()) };
        let streaming =
            "SELECT 1 FROM pg_stat_replication WHERE state = 'streaming' AND sync_state = 'quorum'";
        let count = self.query(primary, streaming)?.len();
        ensure!(count == NODES.len() - 1, "{count} quorum standbys stream from {primary}");
        for standby in others(primary) {
            ensure!(self.is_ok(standby, "/quorum"), "{standby} does not report that it is in the quorum");
        }
        Ok(primary)
    }

    /// Waits until the cluster is healthy and both standbys have replayed all WAL. Returns the primary.
    pub fn wait_until_healthy(&self) -> Result<Host> {
        wait_for("a healthy cluster", RECOVERY_TIMEOUT, || {
            let primary = self.healthy_primary()?;
            let behind = "SELECT application_name FROM pg_stat_replication \
                          WHERE coalesce(pg_current_wal_lsn() - replay_lsn > 65536, true)";
            let behind = self.query(primary, behind)?;
            ensure!(behind.is_empty(), "still replaying: {}", behind.join(", "));
            Ok(Some(primary))
        })
    }

    /// Writes a checkpoint on the primary and a restartpoint on the standbys, so that a run does not depend on earlier ones.
    pub fn checkpoint(&self, primary: Host) -> Result<()> {
        [primary]
            .into_iter()
            .chain(others(primary))
            .try_for_each(|host| self.query(host, "CHECKPOINT").map(drop))
    }

    /// Moves etcd's leader to `primary` or away from it.
    pub fn place_etcd_leader(&self, primary: Host, is_on_primary: bool) -> Result<()> {
        self.etcd.wait_until_complete()?;
        if (self.etcd.leader()? == primary) == is_on_primary {
            return Ok(());
        }
        self.etcd.move_leader(if is_on_primary { primary } else { others(primary)[0] })
    }

    /// Copies the hosts' logs. A failure is only reported, because it must not hide the benchmark's result.
    pub fn save_logs(&self, directory: &Path) {
        match self.lab.save_logs(directory) {
            Ok(()) => eprintln!("logs saved to {}", directory.display()),
            Err(error) => eprintln!("cannot save the logs: {error:#}"),
        }
    }
}

/// Lets the switch run ahead of the hosts' processes, because a real network does not wait for their CPU.
fn prioritize_network(lab: &Lab) -> Result<()> {
    let supervisor = PathBuf::from(format!("/proc/{}", lab.status()?.supervisor));
    for thread in fs::read_dir(supervisor.join("task"))?.flatten() {
        if fs::read_to_string(thread.path().join("comm")).is_ok_and(|name| name.trim() == "switch") {
            let id = Pid::from_raw(thread.file_name().to_string_lossy().parse()?).context("a thread ID")?;
            setpriority_process(Some(id), -20)?;
        }
    }
    let autogroup = supervisor.join("autogroup");
    if autogroup.exists() {
        fs::write(autogroup, "-20")?;
    }
    Ok(())
}

/// The nodes other than `host`.
pub fn others(host: Host) -> Vec<Host> {
    NODES.into_iter().filter(|other| *other != host).collect()
}

/// Opens a session, which ends with the client or with the runtime.
pub async fn connect(host: Host, user: &str) -> Result<Client, tokio_postgres::Error> {
    let mut config = Config::new();
    config.host(host.address()).user(user).dbname("postgres").application_name("lab");
    let (client, connection) = config.connect(NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}
