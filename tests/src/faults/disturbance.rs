//! Disturbances that affect the whole cluster and end by themselves.

use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;

use crate::cluster::Cluster;
use crate::network::{Host, NODES, Rule};
use crate::system::processes::{Signal, Target};
use crate::system::time::Timestamp;

/// A kind of disturbance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Disturbance {
    /// All links are down, as during the restart of a switch.
    Switch,
    /// All hosts are paused, as during a snapshot of virtual machines.
    Snapshot,
    /// The standbys' hosts are paused.
    Standbys,
}

impl Disturbance {
    /// Disturbs the cluster for `length`, and returns the time of the end.
    ///
    /// A paused host has no network, and its processes get SIGSTOP. At the end they all get SIGCONT, even those that the guard has
    /// suspended in between.
    pub(crate) fn inject(self, cluster: &Cluster, primary: Host, length: Duration) -> Result<Timestamp> {
        let lab = cluster.lab();
        let hosts = if self == Disturbance::Standbys { primary.others().to_vec() } else { NODES.to_vec() };
        let paused = if self == Disturbance::Switch { &[] } else { &hosts[..] };
        lab.set_rules(hosts.iter().copied().flat_map(Rule::isolate).collect())?;
        for host in paused {
            // Patroni has no guard, and etcd may run on another host.
            for target in [Target::Guard, Target::Etcd] {
                let _ = lab.signal(*host, &[target], Signal::Stop);
            }
            lab.signal(*host, &[Target::Agent], Signal::Stop)?;
            cluster.node(*host).freeze()?;
        }
        sleep(length);
        let ended = lab.set_rules(Vec::new())?;
        for host in paused {
            lab.thaw(*host, &Target::ALL);
        }
        Ok(ended)
    }
}
