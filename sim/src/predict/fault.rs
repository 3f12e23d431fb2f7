//! The faults whose effects are predicted.

use crate::cluster::Cluster;

/// A fault. Those that the lab can inject have the same names there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "`Fault::description` describes each variant")]
pub enum Fault {
    Switchover,
    AgentStop,
    AgentCrash,
    AgentFreeze,
    PostmasterCrash,
    PostgresFreeze,
    PrimaryHostLoss,
    PrimaryAndEtcdLeaderLoss,
    PrimaryPartition,
    PrimaryCutFromEtcd,
    StandbyHostLoss,
    EtcdLeaderLoss,
    EtcdOutage,
    SiteLoss(usize),
    SitePartition(usize),
    NetworkOutage,
}

impl Fault {
    /// The faults that are possible in a cluster.
    pub fn all(cluster: &Cluster) -> Vec<Fault> {
        let on_primary = cluster.etcd.iter().filter(|etcd| etcd.member == Some(cluster.primary)).count();
        let candidates = cluster.members.iter().filter(|member| member.config.priority > 0).count();
        let faults = [
            (Fault::Switchover, candidates > 1),
            (Fault::AgentStop, true),
            (Fault::AgentCrash, true),
            (Fault::AgentFreeze, true),
            (Fault::PostmasterCrash, true),
            (Fault::PostgresFreeze, true),
            (Fault::PrimaryHostLoss, true),
            (
                Fault::PrimaryAndEtcdLeaderLoss,
                on_primary > 0 && cluster.etcd.len() > 1 && !cluster.managed_etcd,
            ),
            (Fault::PrimaryPartition, true),
            (Fault::PrimaryCutFromEtcd, true),
            (Fault::StandbyHostLoss, cluster.members.len() > 1),
            (Fault::EtcdLeaderLoss, cluster.etcd.len() > on_primary),
            (Fault::EtcdOutage, true),
            (Fault::NetworkOutage, true),
        ];
        let sites = (0..cluster.sites.len()).filter(|_| cluster.sites.len() > 1);
        let sites = sites.flat_map(|site| [Fault::SiteLoss(site), Fault::SitePartition(site)]);
        faults.into_iter().filter_map(|(fault, possible)| possible.then_some(fault)).chain(sites).collect()
    }

    /// The name on the command line and in reports.
    pub fn name(self, cluster: &Cluster) -> String {
        self.texts(cluster).0
    }

    /// A description in one line.
    pub fn description(self, cluster: &Cluster) -> String {
        self.texts(cluster).1
    }

    fn texts(self, cluster: &Cluster) -> (String, String) {
        let (name, description) = match self {
            Fault::Switchover => ("switchover", "switchover to a standby with the highest priority"),
            Fault::AgentStop => ("agent-stop", "the primary's agent is stopped with SIGTERM"),
            Fault::AgentCrash => ("agent-crash", "the primary's agent is killed and restarted"),
            Fault::AgentFreeze => ("agent-freeze", "the primary's agent hangs"),
            Fault::PostmasterCrash => ("postmaster-crash", "the primary's PostgreSQL crashes"),
            Fault::PostgresFreeze => ("postgres-freeze", "the primary's PostgreSQL hangs"),
            Fault::PrimaryHostLoss => ("primary-host-loss", "the primary's host loses power"),
            Fault::PrimaryAndEtcdLeaderLoss => {
                ("primary-and-etcd-leader-loss", "the host of both the primary and etcd's leader loses power")
            }
            Fault::PrimaryPartition => {
                ("primary-partition", "the primary's host is cut off from the network")
            }
            Fault::PrimaryCutFromEtcd => ("primary-cut-from-etcd", "the primary's host is cut off from etcd"),
            Fault::StandbyHostLoss => {
                ("standby-host-loss", "the host of a standby loses power, a synchronous one if there is any")
            }
            Fault::EtcdLeaderLoss => ("etcd-leader-loss", "the host of etcd's leader loses power"),
            Fault::EtcdOutage => ("etcd-outage", "all etcd members stop"),
            Fault::NetworkOutage => ("network-outage", "all links are down for 8 s"),
            Fault::SiteLoss(site) => {
                let site = &cluster.sites[site];
                return (format!("site-loss:{site}"), format!("all hosts at {site} lose power"));
            }
            Fault::SitePartition(site) => {
                let site = &cluster.sites[site];
                return (format!("site-partition:{site}"), format!("{site} is cut off from the other sites"));
            }
        };
        (name.to_owned(), description.to_owned())
    }
}
