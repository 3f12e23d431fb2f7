//! The members' sites and `replicatefrom` tags.

use super::event::{HostId, name};
use primacy_core::policy::sites::CrossSite;
use std::fmt;

/// The largest number of hosts in a world.
pub const HOSTS_MAX: HostId = 7;

/// The settings that place the members relative to each other. The arrays are indexed by host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    /// The value of each member's key `site`.
    pub sites: [Option<usize>; HOSTS_MAX as usize],
    /// The value of `synchronous_cross_site`.
    pub cross_site: CrossSite,
    /// The host that each member's `replicatefrom` tag names.
    pub upstreams: [Option<HostId>; HOSTS_MAX as usize],
}

impl Layout {
    /// No member has a site or a tag.
    pub const FLAT: Layout = Layout {
        sites: [None; HOSTS_MAX as usize],
        cross_site: CrossSite::PreferRemote,
        upstreams: [None; HOSTS_MAX as usize],
    };

    /// Each site has two of the `hosts`.
    pub const fn in_pairs(hosts: usize) -> Layout {
        let mut layout = Layout::FLAT;
        let mut host = 0;
        while host < hosts {
            layout.sites[host] = Some(host / 2 + 1);
            host += 1;
        }
        layout
    }

    /// This layout with a `replicatefrom` tag for `host`.
    #[must_use]
    pub const fn with_upstream(mut self, host: HostId, upstream: HostId) -> Layout {
        self.upstreams[host as usize] = Some(upstream);
        self
    }

    pub(crate) fn has_sites(&self) -> bool {
        self.sites.iter().any(Option::is_some)
    }
}

impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        for (host, site) in (0..).zip(self.sites) {
            if let Some(site) = site {
                parts.push(format!("{} is in site {site}", name(host)));
            }
        }
        if self.has_sites() {
            parts.push(format!("synchronous_cross_site is {}", self.cross_site.name()));
        }
        for (host, upstream) in (0..).zip(self.upstreams) {
            if let Some(upstream) = upstream {
                parts.push(format!("{} replicates from {}", name(host), name(upstream)));
            }
        }
        f.write_str(&parts.join(", "))
    }
}
