//! Optional additions to a chaos run: pgbench, and an archive whose first backup is restored at the end.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::restore::FirstBackup;
use super::soak::Soak;
use crate::cases::pooler::control;
use crate::client::Ack;
use crate::cluster::Cluster;
use crate::cluster::pgbouncer::Pooler;
use crate::faults::RECOVERY_TIMEOUT;
use crate::host::volume::{self, Volume};
use crate::lab::Lab;
use crate::lab::backup::{Archive, Tool};
use crate::lab::shell::{Job, Shell, wait_for};
use crate::network::{CLIENT, NODES};

/// The number of pgbench transactions, and whether the balances agree with them.
const PGBENCH_STATE: &str = "SELECT count(*), sum(delta) = ALL (ARRAY[(SELECT sum(abalance) FROM pgbench_accounts), \
     (SELECT sum(tbalance) FROM pgbench_tellers), (SELECT sum(bbalance) FROM pgbench_branches)]) FROM pgbench_history";

/// The command-line options for a workload.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct WorkloadOptions {
    /// Runs pgbench at this scale during the faults.
    #[arg(long, value_name = "SCALE", value_parser = clap::value_parser!(u32).range(1..))]
    pgbench: Option<u32>,
    /// pgbench transactions per second. Each can write two full pages of WAL, which the archive must keep up with.
    #[arg(long, value_name = "TPS", default_value_t = 100, requires = "pgbench", value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// shared_buffers of each node, for example 1GB.
    #[arg(long, value_name = "SIZE")]
    shared_buffers: Option<String>,
    /// Archives with pgBackRest, delayed by this many seconds per file, and restores the first backup at the end.
    #[arg(long, value_name = "SECONDS")]
    archive: Option<u32>,
    /// Also fills the hosts' volumes and deletes etcd directories. The volumes are kept in memory.
    #[arg(long)]
    storage_faults: bool,
    /// Adds PgBouncer, real pools, a logical subscriber, managed backups unless --archive is given, and maintenance after each
    /// round. Needs --init.
    #[arg(long, requires = "pgbench")]
    soak: bool,
    /// Upgrades PostgreSQL to this major version halfway through a soak run. pgBackRest must support it.
    #[arg(long, value_name = "MAJOR", requires = "soak", conflicts_with = "archive")]
    upgrade_to: Option<u32>,
}

impl WorkloadOptions {
    /// Whether any option is set, in which case the run needs a new lab.
    pub fn is_set(&self) -> bool {
        self.pgbench.is_some()
            || self.shared_buffers.is_some()
            || self.archive.is_some()
            || self.storage_faults
    }

    /// Bootstraps the cluster of a new lab, loads the data, takes the backup and starts pgbench.
    pub fn start(&self, lab: &Lab, log: &mut dyn FnMut(&str)) -> Result<Workload> {
        ensure!(!self.soak || lab.uses_init(), "--soak needs --init");
        lab.power_on_idle(CLIENT)?;
        if self.storage_faults {
            mount_volumes(lab)?;
        }
        let archive = self.archive.map(|_| Archive::create(&lab.name, Tool::PgBackRest)).transpose()?;
        let pooler =
            self.soak.then(|| Pooler::start(&Shell::new(&lab.name, CLIENT), CLIENT, "")).transpose()?;
        self.configure(&Cluster::attach(lab)?, archive.as_ref(), pooler.as_ref());
        crate::faults::prepare(lab)?;
        let mut workload =
            Workload { has_storage_faults: self.storage_faults, pooler, ..Workload::default() };
        if let Some(archive) = &archive {
            archive.initialize(&primary(lab)?)?;
        }
        if let Some(scale) = self.pgbench {
            log(&format!("loading pgbench at scale {scale}"));
            primary(lab)?.spawn(&["pgbench", "-iq", "-s", &scale.to_string()])?.wait(3_600)?.checked()?;
            workload.clone_time = Duration::from_secs(3) * scale;
        }
        if let Some((archive, delay)) = archive.zip(self.archive) {
            log("taking the first backup");
            workload.backup = Some(FirstBackup::take(archive.clone(), &primary(lab)?)?);
            archive.set_delay(delay.into())?;
        }
        if self.soak {
            workload.soak = Some(Soak::prepare(lab, self.archive.is_none(), self.upgrade_to)?);
        }
        if self.pgbench.is_some() {
            // pgbench does not reconnect, and hangs on a frozen server, so it is run again and again.
            let script = format!(
                "while sleep 0.2; do timeout 12 pgbench -n -c 8 -T 10 -R {} \"$0\"; done >> pgbench.log 2>&1",
                self.rate
            );
            let direct = format!(
                "host={} target_session_attrs=read-write connect_timeout=2 tcp_user_timeout=2000",
                NODES.map(|host| host.address()).join(",")
            );
            let server = workload.pooler.as_ref().map_or(direct, |pooler| pooler.conninfo("postgres"));
            workload.pgbench = Some(Shell::new(&lab.name, CLIENT).spawn(&["sh", "-c", &script, &server])?);
        }
        Ok(workload)
    }

    /// Adds the options to the agents' configuration files.
    fn configure(&self, cluster: &Cluster, archive: Option<&Archive>, pooler: Option<&Pooler>) {
        if let Some(pooler) = pooler {
            cluster.configure(control::section(&[pooler]));
            // A soak has a subscriber, and five pools of ten connections.
            let parameters = json!({ "wal_level": "logical", "max_connections": 100 });
            cluster.configure(json!({ "postgresql": { "parameters": parameters } }));
        }
        if let Some(size) = &self.shared_buffers {
            cluster.configure(json!({ "postgresql": { "parameters": { "shared_buffers": size } } }));
        }
        if let Some(archive) = archive {
            cluster.configure(json!({ "postgresql": archive.settings() }));
        }
    }
}

/// A running workload. The default one does nothing.
#[derive(Debug, Default)]
pub struct Workload {
    pgbench: Option<Job>,
    backup: Option<FirstBackup>,
    clone_time: Duration,
    pooler: Option<Pooler>,
    pub(super) soak: Option<Soak>,
    pub(super) has_storage_faults: bool,
}

impl Workload {
    /// The time that the cluster may take to become healthy, which can include a re-clone.
    pub(super) fn recovery_timeout(&self) -> Duration {
        RECOVERY_TIMEOUT + self.clone_time
    }

    /// Starts the parts that need the clients' table.
    pub(super) fn begin(&mut self) -> Result<()> {
        self.soak.as_mut().map_or(Ok(()), Soak::start_clients)
    }

    /// Stops pgbench, and checks its tables and the restore. `rows` are the acknowledged rows that must be restored.
    pub(super) fn finish(self, lab: &Lab, rows: &[Ack], log: &mut dyn FnMut(&str)) -> Result<()> {
        let mut expected = None;
        if let Some(job) = self.pgbench {
            drop((job, self.pooler));
            let primary = primary(lab)?;
            primary.sql("SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE application_name = 'pgbench'")?;
            let state = primary.sql(PGBENCH_STATE)?;
            let count = state.strip_suffix("|t").with_context(|| {
                format!("pgbench's history is empty or does not match its balances: {state}")
            })?;
            log(&format!("pgbench: {count} transactions, balances consistent"));
            expected = Some(state);
        }
        if let Some(backup) = self.backup {
            let restored = backup.verify(lab, &primary(lab)?, rows, log)?;
            if let Some(expected) = expected {
                let found = restored.sql(PGBENCH_STATE)?;
                ensure!(
                    found == expected,
                    "pgbench's tables are {found} in the restore and {expected} on the primary"
                );
            }
        }
        self.soak.map_or(Ok(()), |soak| soak.finish(rows, log))
    }
}

/// Gives each host a volume of its own. The lab's cleanup unmounts them, after the logs on them have been saved.
fn mount_volumes(lab: &Lab) -> Result<()> {
    ensure!(lab.has_managed_etcd(), "--storage-faults needs --init or --managed-etcd");
    for host in NODES {
        lab.power(host, false)?;
        std::mem::forget(Volume::mount(&lab.name, host)?);
        volume::grow(&lab.name, host)?;
        lab.power(host, true)?;
    }
    Ok(())
}

fn primary(lab: &Lab) -> Result<Shell> {
    let is_primary =
        |shell: &Shell| shell.sql("SELECT pg_is_in_recovery()").is_ok_and(|response| response == "f");
    let shells = NODES.map(|host| Shell::new(&lab.name, host));
    wait_for("a primary", RECOVERY_TIMEOUT.as_secs(), || {
        Ok(shells.iter().find(|shell| is_primary(shell)).cloned())
    })
}
