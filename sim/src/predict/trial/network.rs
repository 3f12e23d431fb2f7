//! The machines of a cluster and the delays between them.

use crate::cluster::Cluster;

/// The index of a machine. The database members come first, followed by the etcd members that have their own hosts.
pub(super) type Machine = usize;

/// The machine of an etcd member.
pub(super) fn etcd_machine(cluster: &Cluster, etcd: usize) -> Machine {
    cluster.etcd[etcd].member.unwrap_or(cluster.members.len() + etcd)
}

/// All machines.
pub(super) fn machines(cluster: &Cluster) -> impl Iterator<Item = Machine> {
    let separate = (0..cluster.etcd.len()).filter(|etcd| cluster.etcd[*etcd].member.is_none());
    (0..cluster.members.len()).chain(separate.map(|etcd| etcd_machine(cluster, etcd)))
}

/// The site of a machine.
pub(super) fn site(cluster: &Cluster, machine: Machine) -> usize {
    match machine.checked_sub(cluster.members.len()) {
        Some(etcd) => cluster.etcd[etcd].site,
        None => cluster.members[machine].site,
    }
}

/// The round-trip time between two machines, in microseconds.
pub(super) fn rtt(cluster: &Cluster, from: Machine, to: Machine) -> u64 {
    if from == to { 0 } else { cluster.rtt[site(cluster, from)][site(cluster, to)].0 }
}
