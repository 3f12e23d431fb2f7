//! The order of a rolling restart: the standbys one at a time, then a switchover, which restarts the old primary.
//!
//! [`next`] looks only at the present state, so a rolling restart can be interrupted and repeated, or continued by another
//! member.
//!
//! A standby runs with at least its primary's value of limits such as `max_connections`, and keeps that value when it is
//! promoted. A switchover therefore cannot lower a limit. The primary restarts in place instead, before the standbys.

#[cfg(test)]
mod model;

use super::sites::{CrossSite, Home};
use core::cmp::Reverse;

/// The state of one member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Member<'a> {
    /// The member's name.
    pub name: &'a str,
    /// It serves as the primary or streams from it, and the other fields are current.
    pub available: bool,
    /// It needs a restart.
    pub due: bool,
    /// It has been restarted for the same reasons already.
    pub attempted: bool,
    /// The restart would lower a limit that a standby takes from its primary.
    pub lowers_limit: bool,
    /// The restart would raise such a limit or the PostgreSQL version, which a standby must do before its primary.
    pub raises: bool,
    /// It has replayed the WAL from the start of the running primary, which records the primary's limits.
    pub knows_limits: bool,
    /// Its failover priority; 0 if it is never promoted.
    pub priority: u32,
    /// It may be a synchronous standby.
    pub may_acknowledge: bool,
    /// The leader lists it as a successor. In the synchronous modes it then also acknowledges commits.
    pub listed: bool,
}

/// The standbys that a leader lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// All that may be promoted.
    Asynchronous,
    /// So many of those that may acknowledge commits.
    Fixed(usize),
    /// All that may acknowledge commits.
    Quorum,
}

/// The state of the cluster.
#[derive(Clone, Copy, Debug)]
pub struct Cluster<'a> {
    /// The leader, if there is one.
    pub primary: Option<Member<'a>>,
    /// All other members.
    pub standbys: &'a [Member<'a>],
    /// The replication mode.
    pub mode: Mode,
    /// False after one switchover, or if the pending settings belong to the primary role and would be pending on the next
    /// primary too.
    pub switchover_helps: bool,
    /// Maintenance mode is on, and no operator has asked for this restart.
    pub on_hold: bool,
}

/// The next step of a rolling restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step<'a> {
    /// All members are available, and none needs a restart.
    Done,
    /// Nothing may be restarted now.
    Wait(Obstacle<'a>),
    /// Restart this member in its role.
    Restart(&'a str),
    /// Switch over to this standby.
    Switchover(&'a str),
    /// A restart has not helped this member, so the others are left alone.
    Stuck(&'a str),
}

/// The reason for [`Step::Wait`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle<'a> {
    /// See [`Cluster::on_hold`].
    OnHold,
    /// The cluster has no leader.
    NoPrimary,
    /// This member is down, so another one must not go down.
    Unavailable(&'a str),
    /// The leader has not listed this standby again, so it could not stand in for the next one.
    NotListed(&'a str),
    /// This standby would start with the primary's previous limits.
    Replaying(&'a str),
}

/// Chooses the next step for a primary in the site `home`. The primary stays in that site if it can.
pub fn next<'a>(cluster: &Cluster<'a>, home: Option<Home<'_>>) -> Step<'a> {
    if cluster.on_hold {
        return Step::Wait(Obstacle::OnHold);
    }
    let Some(primary) = &cluster.primary else { return Step::Wait(Obstacle::NoPrimary) };
    let members = || cluster.standbys.iter().chain([primary]);
    if let Some(member) = members().find(|member| !member.available) {
        return Step::Wait(Obstacle::Unavailable(member.name));
    }
    let primary_first = primary.due && primary.lowers_limit;
    let standbys =
        cluster.standbys.iter().filter(|standby| standby.due && (standby.raises || !primary_first));
    // A synchronous standby goes last, so that its role moves at most once.
    let standby = standbys.min_by_key(|standby| (!standby.attempted, standby.listed, standby.name));
    let Some(member) = standby.or(primary.due.then_some(primary)) else { return Step::Done };
    if member.attempted {
        return Step::Stuck(member.name);
    }
    if let Some(unlisted) = missing_from_list(cluster, home) {
        return Step::Wait(Obstacle::NotListed(unlisted.name));
    }
    match standby {
        Some(standby) if standby.lowers_limit && !primary_first && !standby.knows_limits => {
            Step::Wait(Obstacle::Replaying(standby.name))
        }
        Some(standby) => Step::Restart(standby.name),
        None => match successor(cluster, home) {
            Some(successor) if cluster.switchover_helps && !primary_first => Step::Switchover(successor.name),
            Some(_) | None => Step::Restart(primary.name),
        },
    }
}

/// A standby that the leader is about to list.
fn missing_from_list<'a>(cluster: &Cluster<'a>, home: Option<Home<'_>>) -> Option<&'a Member<'a>> {
    let listed = cluster.standbys.iter().filter(|standby| standby.listed).count();
    let may_be_listed = |standby: &Member| {
        standby.may_acknowledge && home.is_none_or(|home| home.allows(&standby.name.into()))
    };
    let is_reserve =
        |standby: &Member| listed > 0 && home.is_some_and(|home| home.may_leave_out(&standby.name.into()));
    cluster.standbys.iter().filter(|standby| !standby.listed).find(|standby| match cluster.mode {
        Mode::Asynchronous => standby.priority > 0,
        Mode::Fixed(count) => may_be_listed(standby) && listed < count,
        Mode::Quorum => may_be_listed(standby) && !is_reserve(standby),
    })
}

fn successor<'a>(cluster: &Cluster<'a>, home: Option<Home<'_>>) -> Option<&'a Member<'a>> {
    let is_local = |standby: &Member| home.is_some_and(|home| home.is_local(&standby.name.into()));
    let selects =
        cluster.mode != Mode::Asynchronous && home.is_some_and(|home| home.mode() != CrossSite::Any);
    let is_target =
        |standby: &&Member| standby.listed || selects && standby.may_acknowledge && is_local(standby);
    let eligible = cluster.standbys.iter().filter(is_target).filter(|standby| standby.priority > 0);
    eligible.min_by_key(|standby| (!is_local(standby), Reverse(standby.priority), standby.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn due(name: &str) -> Member<'_> {
        let available = true;
        let due = true;
        let knows_limits = true;
        let may_acknowledge = true;
        let listed = true;
        Member {
            name,
            available,
            due,
            knows_limits,
            may_acknowledge,
            listed,
            priority: 1,
            ..Member::default()
        }
    }

    fn done(name: &str) -> Member<'_> {
        Member { due: false, ..due(name) }
    }

    fn cluster<'a>(primary: Member<'a>, standbys: &'a [Member<'a>]) -> Cluster<'a> {
        Cluster {
            primary: Some(primary),
            standbys,
            mode: Mode::Quorum,
            switchover_helps: true,
            on_hold: false,
        }
    }

    #[test]
    fn standbys_go_first_and_the_best_one_takes_over() {
        assert_eq!(next(&cluster(due("a"), &[due("b"), due("c")]), None), Step::Restart("b"));
        assert_eq!(next(&cluster(due("a"), &[done("b"), due("c")]), None), Step::Restart("c"));
        assert_eq!(
            next(&cluster(due("a"), &[done("b"), Member { priority: 2, ..done("c") }]), None),
            Step::Switchover("c")
        );
        assert_eq!(next(&cluster(done("c"), &[done("a"), done("b")]), None), Step::Done);
    }

    #[test]
    fn an_unlisted_standby_in_the_primarys_site_is_not_awaited_and_takes_over() {
        let members =
            [("a", "east"), ("b", "east"), ("c", "west")].map(|(name, site)| (name.into(), site.into()));
        let sites = crate::policy::sites::Sites::new(CrossSite::PreferRemote, members.into());
        let home = Home::of(&sites, &"a".into());
        let unlisted = |name| Member { listed: false, ..done(name) };
        assert_eq!(next(&cluster(due("a"), &[unlisted("b"), done("c")]), home), Step::Switchover("b"));
        assert_eq!(
            next(&cluster(due("a"), &[done("b"), unlisted("c")]), home),
            Step::Wait(Obstacle::NotListed("c"))
        );
    }

    #[test]
    fn the_primary_restarts_in_place_if_no_switchover_helps() {
        let nofailover = Member { priority: 0, may_acknowledge: false, listed: false, ..done("b") };
        assert_eq!(next(&cluster(due("a"), &[]), None), Step::Restart("a"));
        assert_eq!(next(&cluster(due("a"), &[nofailover]), None), Step::Restart("a"));
        assert_eq!(
            next(&Cluster { switchover_helps: false, ..cluster(due("a"), &[done("b")]) }, None),
            Step::Restart("a")
        );
    }

    #[test]
    fn a_limit_is_raised_on_standbys_first_and_lowered_on_the_primary_first() {
        let lowers = |name| Member { lowers_limit: true, ..due(name) };
        assert_eq!(next(&cluster(lowers("a"), &[lowers("b")]), None), Step::Restart("a"));
        assert_eq!(
            next(&cluster(lowers("a"), &[Member { raises: true, ..lowers("b") }]), None),
            Step::Restart("b")
        );
        let behind = [Member { knows_limits: false, ..lowers("b") }];
        assert_eq!(next(&cluster(done("a"), &behind), None), Step::Wait(Obstacle::Replaying("b")));
        assert_eq!(next(&cluster(done("a"), &[lowers("b")]), None), Step::Restart("b"));
    }

    #[test]
    fn waits_until_the_previous_member_can_stand_in() {
        let down = [Member { available: false, ..done("b") }, due("c")];
        assert_eq!(next(&cluster(due("a"), &down), None), Step::Wait(Obstacle::Unavailable("b")));
        let unlisted = [Member { listed: false, ..done("b") }, due("c")];
        for mode in [Mode::Quorum, Mode::Asynchronous, Mode::Fixed(2)] {
            assert_eq!(
                next(&Cluster { mode, ..cluster(due("a"), &unlisted) }, None),
                Step::Wait(Obstacle::NotListed("b"))
            );
        }
        let spare = [due("b"), Member { listed: false, ..due("c") }];
        assert_eq!(
            next(&Cluster { mode: Mode::Fixed(1), ..cluster(due("a"), &spare) }, None),
            Step::Restart("c")
        );
    }

    #[test]
    fn stops_after_a_useless_restart_and_in_maintenance_mode() {
        let useless = [due("b"), Member { attempted: true, ..due("c") }];
        assert_eq!(next(&cluster(due("a"), &useless), None), Step::Stuck("c"));
        assert_eq!(next(&cluster(Member { attempted: true, ..due("a") }, &[]), None), Step::Stuck("a"));
        assert_eq!(
            next(&Cluster { on_hold: true, ..cluster(due("a"), &[]) }, None),
            Step::Wait(Obstacle::OnHold)
        );
        assert_eq!(
            next(&Cluster { primary: None, ..cluster(due("a"), &[]) }, None),
            Step::Wait(Obstacle::NoPrimary)
        );
    }
}
