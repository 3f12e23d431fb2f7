//! Brings a cluster into the same state before each run.

use std::hash::{BuildHasher, RandomState};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::cpu_groups::CpuGroups;
use crate::bench::load::{quorum_primary, wait_caught_up};
use crate::bench::system::System;
use crate::cluster::Cluster;
use crate::network::Host;

const ATTEMPTS: u32 = 3;

/// A cluster, and the options that define its state before a fault.
pub(super) struct Stage<'a> {
    pub cluster: &'a Cluster,
    pub system: System,
    /// pgbench's scale, which also sizes the bulk load.
    pub scale: u32,
    /// The time for which the load runs before the fault.
    pub warm_up: Duration,
    /// Whether etcd's leader is on the faulted host.
    pub faults_etcd_leader: bool,
    /// The hosts' CPU cgroups. Small clusters have none.
    pub groups: CpuGroups,
}

impl Stage<'_> {
    /// Waits for a healthy cluster, writes checkpoints, starts the load if there is one, and waits until the cluster has
    /// settled. Starts again if the cluster is disturbed meanwhile. Returns the primary and the load.
    pub(super) fn prepare<T>(
        &self,
        start_load: impl Fn(Host) -> Result<Option<T>>,
    ) -> Result<(Host, Option<T>)> {
        self.until_undisturbed(|primary| self.settle(primary, &start_load))
    }

    /// Calls `prepare` with the primary of the healthy cluster, and starts again a few times if it fails.
    pub(crate) fn until_undisturbed<T>(&self, prepare: impl Fn(Host) -> Result<T>) -> Result<T> {
        let mut attempt = 1;
        loop {
            match prepare(wait_caught_up(self.cluster)?) {
                Err(error) if attempt < ATTEMPTS => {
                    eprintln!("  disturbed before the fault; starting again: {error:#}")
                }
                result => return result,
            }
            attempt += 1;
        }
    }

    fn settle<T>(
        &self,
        primary: Host,
        start_load: impl Fn(Host) -> Result<Option<T>>,
    ) -> Result<(Host, Option<T>)> {
        let (cluster, healthy) = (self.cluster, Instant::now());
        self.reset(primary)?;
        let load = start_load(primary)?;
        let warm_up = if load.is_some() { self.warm_up } else { Duration::ZERO };
        sleep(warm_up.max(self.system.settling_time().saturating_sub(healthy.elapsed())));
        ensure!(quorum_primary(cluster)? == primary, "{primary} is no longer the primary");
        ensure!((cluster.etcd().leader()? == primary) == self.faults_etcd_leader, "etcd's leader has moved");
        Ok((primary, load))
    }

    /// Places etcd's leader, and writes checkpoints.
    pub(super) fn reset(&self, primary: Host) -> Result<()> {
        let cluster = self.cluster;
        self.groups.reset(cluster)?;
        cluster.etcd().wait_until_complete()?;
        cluster.etcd().place_leader(primary, self.faults_etcd_leader)?;
        // The standbys write restartpoints, so that a run does not depend on earlier ones.
        for host in [primary].into_iter().chain(primary.others()) {
            cluster.node(host).query("CHECKPOINT")?;
        }
        Ok(())
    }

    /// Waits for 0.5 to 1.5 s, so that the fault falls anywhere between two heartbeats of either system.
    pub(crate) fn wait_randomly(&self) {
        sleep(Duration::from_millis(500 + RandomState::new().hash_one(()) % 1_000));
    }
}
