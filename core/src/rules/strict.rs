//! The clusters in which strict mode costs no availability.

use super::sites::Home;
use crate::types::{Name, Sites};
use alloc::vec::Vec;

/// Whether commits still find `acks` standbys after the loss of any one host, or of any one site that is not the only one. `members`
/// are the databases that may acknowledge commits. Any of those that remain may lead.
pub(crate) fn tolerates_one_failure(members: &[&Name], acks: usize, sites: Option<&Sites>) -> bool {
    if members.len() < acks + 2 {
        return false;
    }
    let Some(sites) = sites else { return true };
    members.iter().all(|lost| {
        let other_hosts: Vec<_> = members.iter().copied().filter(|name| name != lost).collect();
        let mut other_sites = other_hosts.clone();
        if let Some(site) = sites.of(lost) {
            other_sites.retain(|name| sites.of(name) != Some(site));
        }
        can_commit(&other_hosts, acks, sites) && can_commit(&other_sites, acks, sites)
    })
}

/// Whether each of `members` would have `acks` synchronous standbys among the others.
fn can_commit(members: &[&Name], acks: usize, sites: &Sites) -> bool {
    members.iter().all(|leader| {
        let home = Home::of(sites, leader);
        let standbys = members.iter().filter(|name| *name != leader);
        standbys.filter(|name| home.is_none_or(|home| home.allows(name))).count() >= acks
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::CrossSite;

    /// Each member is in the site that its first letter names.
    fn tolerates(members: &str, acks: usize, mode: CrossSite) -> bool {
        let names: Vec<Name> = members.split(' ').map(Name::from).collect();
        let sites = names.iter().map(|name| (name.clone(), name.as_str()[..1].into())).collect();
        tolerates_one_failure(&names.iter().collect::<Vec<_>>(), acks, Some(&Sites::new(mode, sites)))
    }

    #[test]
    fn a_spare_standby_is_required() {
        assert!(!tolerates("a1 a2", 1, CrossSite::Any));
        assert!(tolerates("a1 a2 a3", 1, CrossSite::PreferRemote));
        assert!(!tolerates("a1 a2 a3", 2, CrossSite::Any));
        assert!(tolerates("a1 a2 a3 a4", 2, CrossSite::Any));
    }

    #[test]
    fn the_loss_of_a_site_must_leave_a_standby() {
        assert!(tolerates("a1 b1 c1", 1, CrossSite::PreferRemote));
        assert!(tolerates("a1 a2 b1 b2", 1, CrossSite::PreferRemote));
        assert!(!tolerates("a1 a2 b1", 1, CrossSite::PreferRemote));
        assert!(!tolerates("a1 a2 b1 b2", 1, CrossSite::RemoteOnly));
        assert!(!tolerates("a1 a2 b1 b2", 1, CrossSite::LocalOnly));
    }
}
