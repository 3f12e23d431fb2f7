//! The members' sites.

use super::event::HostId;
use super::state::Setup;
use primacy_core::Node;
use primacy_core::policy::sites::{CrossSite, Sites};
use std::sync::Arc;

impl Setup {
    /// The site of this host's member, if it has one.
    pub fn site_of(&self, host: HostId) -> Option<usize> {
        *self.layout.sites.get(usize::from(host))?
    }

    /// The value of `synchronous_cross_site`; `None` if no member has a site.
    pub fn cross_site(&self) -> Option<CrossSite> {
        if self.layout.has_sites() { Some(self.layout.cross_site) } else { None }
    }

    /// Whether both members have a site, and it is the same one.
    pub(crate) fn shares_site(&self, host: HostId, other: HostId) -> bool {
        self.site_of(host).is_some_and(|site| self.site_of(other) == Some(site))
    }

    /// Whether both members have a site, and they differ.
    pub(crate) fn is_in_other_site(&self, host: HostId, other: HostId) -> bool {
        self.site_of(host).zip(self.site_of(other)).is_some_and(|(site, other)| site != other)
    }

    /// Whether the mode ever lets `standby` acknowledge the commits of `primary`.
    pub(crate) fn site_permits(&self, primary: HostId, standby: HostId) -> bool {
        match self.cross_site().filter(|_| self.site_of(primary).is_some()) {
            Some(CrossSite::RemoteOnly) => self.is_in_other_site(primary, standby),
            Some(CrossSite::LocalOnly) => self.shares_site(primary, standby),
            _ => true,
        }
    }

    /// The number of standbys that the mode permits to the primary for which it permits the fewest.
    pub(crate) fn fewest_permitted_standbys(&self) -> usize {
        let hosts = || 0..self.configs.len() as HostId;
        let permitted =
            |primary| hosts().filter(|host| *host != primary && self.site_permits(primary, *host)).count();
        hosts().map(permitted).min().unwrap_or_default()
    }

    /// The sites as the agents know them.
    pub(crate) fn sites(&self) -> Option<Sites> {
        let sites = self.configs.iter().zip(self.layout.sites);
        let members = sites.filter_map(|(config, site)| Some((config.me.clone(), site?.to_string())));
        Some(Sites::new(self.cross_site()?, members.collect()))
    }

    /// Tells a new node the sites, as its agent does.
    pub(super) fn with_sites(&self, node: Node) -> Node {
        let Some(sites) = self.sites() else { return node };
        let mut facts = node.cluster().clone();
        facts.sites = Some(Arc::new(sites));
        node.with_cluster(facts)
    }
}
