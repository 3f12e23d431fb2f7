//! Which hosts run a member of managed etcd if the hosts have sites.
//!
//! With three or more sites, each has one voter, so that the loss of any site leaves a majority. With fewer, no placement achieves
//! that, and three members tolerate the loss of a host. The other hosts wait, and one of them joins when its site's member is
//! removed. A host without a site always joins.

use super::membership::{self, Change};
use super::view::{MemberId, View};
use crate::types::Sites;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// The fewest members that tolerate a failure.
const MEMBERS_MIN: usize = 3;

/// Whether the host `name`, which is not among the `members`, should join them.
pub fn is_wanted(sites: &Sites, members: &[&str], name: &str) -> bool {
    let Some(site) = sites.of(&name.into()) else { return true };
    members.len() < MEMBERS_MIN || members.iter().all(|member| sites.of(&(*member).into()) != Some(site))
}

/// The voter that should leave, because the loss of its site would leave no majority. Every agent finds the same one.
pub fn surplus<'a>(sites: &Sites, voters: &[&'a str]) -> Option<&'a str> {
    let site_of = |name: &str| sites.of(&name.into());
    let distinct: BTreeSet<&str> = voters.iter().map(|name| site_of(name)).collect::<Option<_>>()?;
    let is_crowded = |name: &&str| {
        2 * voters.iter().filter(|other| site_of(other) == site_of(name)).count() >= voters.len()
    };
    if distinct.len() >= MEMBERS_MIN { voters.iter().copied().filter(is_crowded).max() } else { None }
}

/// Whether the host `name` should stay out of the cluster in `view`. A host that has an entry there finishes what it has begun.
pub fn stays_out(sites: &Sites, view: &View, name: &str, peer_url: &str) -> bool {
    let members: Vec<&str> = view.members.iter().map(|member| member.name.as_str()).collect();
    let has_entry = view.members.iter().any(|member| member.name == name || member.peer_url == peer_url);
    !has_entry && !is_wanted(sites, &members, name)
}

/// The next step of the running member `me`, if it is the [`surplus`] voter. It waits until all members are healthy.
pub fn step_down(sites: &Sites, view: &View, me: MemberId) -> Option<Change> {
    let voters: Vec<&str> = view.voters().map(|voter| voter.name.as_str()).collect();
    let is_surplus =
        view.learner().is_none() && surplus(sites, &voters) == Some(view.member(me)?.name.as_str());
    if is_surplus { membership::leave(view, me).ok()? } else { None }
}

#[cfg(test)]
mod tests {
    use super::super::view::sketch;
    use super::*;
    use crate::types::CrossSite;

    /// The members after these hosts have joined in order. The first letter of a name is its site, and `x` stands for none.
    fn place<'a>(hosts: &[&'a str]) -> Vec<&'a str> {
        let named =
            hosts.iter().filter(|name| !name.starts_with('x')).map(|name| ((*name).into(), name[..1].into()));
        let sites = Sites::new(CrossSite::Any, named.collect());
        let mut members = Vec::new();
        for host in hosts {
            if is_wanted(&sites, &members, host) {
                members.push(host);
            }
            while let Some(name) = surplus(&sites, &members) {
                members.retain(|member| *member != name);
            }
        }
        members
    }

    #[test]
    fn three_sites_have_one_voter_each_in_any_order_of_joining() {
        let hosts = ["a1", "a2", "a3", "b1", "b2", "c1"];
        for mut number in 0..720 {
            let mut remaining = hosts.to_vec();
            let mut order = Vec::new();
            for count in (1..=hosts.len()).rev() {
                order.push(remaining.remove(number % count));
                number /= count;
            }
            let mut sites: Vec<&str> = place(&order).iter().map(|name| &name[..1]).collect();
            sites.sort_unstable();
            assert_eq!(sites, ["a", "b", "c"], "{order:?}");
        }
    }

    #[test]
    fn fewer_sites_keep_three_members() {
        assert_eq!(place(&["a1", "a2", "a3", "a4"]), ["a1", "a2", "a3"]);
        assert_eq!(place(&["a1", "b1", "a2", "b2"]), ["a1", "b1", "a2"]);
        assert_eq!(place(&["x1", "x2", "x3", "x4", "x5"]).len(), 5);
    }

    #[test]
    fn only_the_surplus_voter_leaves_and_only_among_healthy_members() {
        let sites = |letters: &str| {
            let named = letters
                .chars()
                .zip(1..)
                .map(|(site, id)| (alloc::format!("db{id}").as_str().into(), site.into()));
            Sites::new(CrossSite::Any, named.collect())
        };
        let steps = |layout, state: &str| {
            (1..=5).filter_map(|me| step_down(&sites(layout), &sketch(state), me)).collect::<Vec<_>>()
        };
        assert_eq!(steps("aabc", "VVVV"), [Change::Remove(2)]);
        assert_eq!(steps("aabc", "VVvV"), []);
        assert_eq!(steps("aabc", "VVVL"), []);
        assert_eq!(steps("aabbc", "VVVVV"), [], "this layout survives the loss of any site");
        assert_eq!(steps("aab", "VVVV"), [], "the site of one voter is unknown");
        assert!(stays_out(&sites("abca"), &sketch("VVV"), "db4", "url4"));
        assert!(!stays_out(&sites("abca"), &sketch("VVVu"), "db4", "url4"));
    }
}
