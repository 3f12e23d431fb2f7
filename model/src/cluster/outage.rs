//! The faults that follow from the loss or isolation of a host or a site, given the placement of etcd.

use primacy_sim::cluster::{Cluster, EtcdMember};
use primacy_sim::world::event::{Fault, HostId, Site, name};

/// A host or a site: the database members and the number of etcd voters in it.
pub(super) struct Part<'a> {
    cluster: &'a Cluster,
    hosts: Vec<HostId>,
    voters: usize,
}

/// Faults that happen together, and their description.
pub(super) struct Outage {
    pub faults: Vec<Fault>,
    pub text: String,
}

impl<'a> Part<'a> {
    pub(super) fn host(cluster: &'a Cluster, member: usize) -> Part<'a> {
        Part::new(cluster, vec![member as HostId], |voter| voter.member == Some(member))
    }

    pub(super) fn site(cluster: &'a Cluster, site: usize) -> Part<'a> {
        let hosts = (0..).zip(&cluster.members).filter(|(_, member)| member.site == site);
        Part::new(cluster, hosts.map(|(host, _)| host).collect(), |voter| voter.site == site)
    }

    fn new(cluster: &'a Cluster, hosts: Vec<HostId>, contains: impl Fn(&EtcdMember) -> bool) -> Part<'a> {
        Part { cluster, hosts, voters: cluster.etcd.iter().filter(|voter| contains(voter)).count() }
    }

    fn is_majority(&self, voters: usize) -> bool {
        2 * voters > self.cluster.etcd.len()
    }

    fn rest_has_majority(&self) -> bool {
        self.is_majority(self.cluster.etcd.len() - self.voters)
    }

    /// The part loses power.
    pub(super) fn loss(&self) -> Outage {
        let mut faults: Vec<_> = self.hosts.iter().map(|host| Fault::HostDies(*host)).collect();
        let etcd = if self.rest_has_majority() { "keeps" } else { "loses" };
        faults.extend((!self.rest_has_majority()).then_some(Fault::StoreDown));
        Outage { faults, text: format!("power loss of {}, etcd {etcd} its quorum", letters(&self.hosts)) }
    }

    /// All links between the part and the rest are cut. Only a side with most of etcd's voters still reaches the store.
    pub(super) fn isolation(&self) -> Outage {
        let all = 0..self.cluster.members.len() as HostId;
        let rest: Vec<_> = all.filter(|host| !self.hosts.contains(host)).collect();
        let mut links = Vec::new();
        for host in &self.hosts {
            links.extend(rest.iter().map(|other| (Site::Host(*host), Site::Host(*other))));
        }
        let minority = match (self.is_majority(self.voters), self.rest_has_majority()) {
            (true, _) => Some(&rest),
            (_, true) => Some(&self.hosts),
            (false, false) => None,
        };
        links.extend(minority.into_iter().flatten().map(|host| (Site::Host(*host), Site::Store)));
        let cuts =
            links.into_iter().flat_map(|(one, other)| [Fault::Cut(one, other), Fault::Cut(other, one)]);
        let mut faults: Vec<_> = cuts.chain(minority.is_none().then_some(Fault::StoreDown)).collect();
        faults.sort_unstable();
        let etcd = minority
            .map_or("etcd loses its quorum".into(), |hosts| format!("{} cut off from etcd", letters(hosts)));
        Outage {
            faults,
            text: format!("partition between {} and {}, {etcd}", letters(&self.hosts), letters(&rest)),
        }
    }
}

/// The hosts' letters, such as `a+b`.
fn letters(hosts: &[HostId]) -> String {
    let letters: Vec<_> = hosts.iter().map(|host| name(*host).to_string()).collect();
    if letters.is_empty() { "no database host".to_owned() } else { letters.join("+") }
}
