//! The members' sites. [`Setup`] cannot gain a field, so they are part of the names.
//!
//! A member named `a@1:balanced` has `site: 1`, in a cluster with `synchronous_cross_site: balanced`. Without a mode in any
//! name, the mode is `prefer_remote`. A `replicatefrom` tag follows the site.

use super::event::HostId;
use super::state::Setup;
use primacy_core::policy::sites::{CrossSite, Sites};
use primacy_core::{Name, Node};
use std::sync::Arc;

/// The name of a member in this `site`.
pub fn name_in_site(name: &str, site: usize, mode: CrossSite) -> Name {
    let suffix = if mode == CrossSite::PreferRemote { String::new() } else { format!(":{}", mode.name()) };
    format!("{name}@{site}{suffix}").as_str().into()
}

/// The site and the mode in a name.
fn parse(name: &Name) -> Option<(&str, CrossSite)> {
    let (_, rest) = name.as_str().rsplit_once('@')?;
    let rest = rest.split('<').next()?;
    let (site, mode) = match rest.split_once(':') {
        Some((site, mode)) => (site, CrossSite::parse(mode)?),
        None => (rest, CrossSite::PreferRemote),
    };
    site.parse::<usize>().is_ok().then_some((site, mode))
}

impl Setup {
    /// The site of this host's member, if it has one.
    pub fn site_of(&self, host: HostId) -> Option<&str> {
        parse(self.name(host)).map(|(site, _)| site)
    }

    /// The value of `synchronous_cross_site`; `None` if no member has a site.
    pub fn cross_site(&self) -> Option<CrossSite> {
        self.configs.iter().find_map(|config| parse(&config.me)).map(|(_, mode)| mode)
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
        let members = self
            .configs
            .iter()
            .filter_map(|config| Some((config.me.clone(), parse(&config.me)?.0.to_owned())));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_carries_the_site_and_the_mode() {
        for mode in CrossSite::ALL {
            let name = format!("{}<b", name_in_site("db@home", 2, *mode));
            assert_eq!(parse(&name.as_str().into()), Some(("2", *mode)));
        }
        assert_eq!([parse(&"a".into()), parse(&"db@home".into())], [None, None]);
    }
}
