//! The description of a cluster.

use super::hardware::{Durations, Workload};
use crate::world::event::HostId;
use crate::world::layout::Layout;
use primacy_core::policy::sites::CrossSite;
use primacy_core::{Config, Span};

/// The largest number of members with a database.
pub const MEMBERS_MAX: usize = 7;

/// A validated cluster. Sites and members are referred to by their index.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// The members with a database, sorted by name, which is the order that breaks ties in an election.
    pub members: Vec<Member>,
    /// The hosts that run only an agent and etcd.
    pub witnesses: Vec<Witness>,
    /// The member that is primary before a fault.
    pub primary: usize,
    /// The names of the sites.
    pub sites: Vec<String>,
    /// The round-trip time between each pair of sites, and within each site.
    pub rtt: Vec<Vec<Span>>,
    /// The voting members of etcd, in the order in which an agent tries those on other hosts.
    pub etcd: Vec<EtcdMember>,
    /// Whether the agents run etcd.
    pub managed_etcd: bool,
    /// The durations of operations.
    pub durations: Durations,
    /// The clients' writes.
    pub workload: Workload,
    /// Assumptions, approximations and suspicious settings, for the reader of a report.
    pub notes: Vec<String>,
    /// Unknown keys, unusable tags, and failover settings on which the files disagree. The agent starts despite them.
    pub mistakes: Vec<String>,
    /// The settings of `synchronous_commit` and `fsync` that can lose acknowledged commits. They are not simulated.
    pub lowered_durability: Vec<String>,
    /// Whether the dynamic configuration turns on maintenance mode, which is not simulated.
    pub paused: bool,
    /// The value of `synchronous_cross_site`.
    pub cross_site: CrossSite,
}

/// A member with a database.
#[derive(Clone, Debug)]
pub struct Member {
    /// The settings that its agent gives to the core, including its name.
    pub config: Config,
    /// The member that its `replicatefrom` tag names.
    pub replicate_from: Option<usize>,
    /// Its site.
    pub site: usize,
    /// The value of its key `site`, as an index among the distinct values. The agents know only this one.
    pub configured_site: Option<usize>,
}

/// A host without a database.
#[derive(Clone, Debug)]
pub struct Witness {
    /// Its name.
    pub name: String,
    /// Its site.
    pub site: usize,
}

/// A voting member of etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EtcdMember {
    /// Its site.
    pub site: usize,
    /// The database member on the same host, if there is one.
    pub member: Option<usize>,
}

impl Member {
    /// The member's name.
    pub fn name(&self) -> &str {
        self.config.me.as_str()
    }
}

impl Cluster {
    /// Whether `synchronous_cross_site` ever lets `standby` acknowledge the commits of `primary`.
    pub fn site_permits(&self, primary: &Member, standby: &Member) -> bool {
        match self.cross_site {
            _ if primary.configured_site.is_none() => true,
            CrossSite::RemoteOnly => {
                standby.configured_site.is_some() && standby.configured_site != primary.configured_site
            }
            CrossSite::LocalOnly => standby.configured_site == primary.configured_site,
            _ => true,
        }
    }

    /// The members' sites and `replicatefrom` tags in a simulated world.
    pub fn layout(&self) -> Layout {
        let mut layout = Layout::FLAT;
        for (host, member) in self.members.iter().enumerate() {
            layout.sites[host] = member.configured_site.map(|site| site + 1);
            layout.upstreams[host] = member.replicate_from.map(|upstream| upstream as HostId);
        }
        if layout.has_sites() {
            layout.cross_site = self.cross_site;
        }
        layout
    }
}
