//! Invariant I28 for recoveries: a cluster with a primary is never replaced, a recovered cluster that has run is never discarded and
//! stops only for another primary, and no two clusters keep running once their hosts reach each other.
//!
//! The agents decide with [`crate::policy::etcd::recovery`]. An operator recovers on one or two of three hosts, whether the
//! others are down or only cut off. Hosts crash and return, links fail, and elections hide the quorum for a step.

use crate::models::*;
use crate::policy::etcd::recovery::{Activity, Relation, RivalHeartbeats, Verdict, meet};
use crate::{Span, Time};

const HOSTS: usize = 3;
const STEP: Span = Span::secs(5);
/// The steps with faults, and the steps without faults that follow them.
const PHASES: (u64, u64) = (12, 9);

#[derive(Clone, Copy, Debug, Default)]
struct Host {
    /// The host that has recovered this one's cluster; `None` for the old cluster.
    recovered_by: Option<usize>,
    is_down: bool,
    /// Hosts reach each other if this is equal.
    side: bool,
    is_unused: bool,
    is_suspended: bool,
    activity: Activity,
    /// The cluster whose heartbeats it is reading, and those heartbeats.
    rival: Option<(Option<usize>, RivalHeartbeats)>,
    /// The last step in which it saw a quorum, and whether it had seen a primary since that quorum formed.
    quorum_seen_at: Option<(u64, bool)>,
    /// It has been without a quorum since it booted.
    is_fresh: bool,
}

/// The PostgreSQL cluster on top of one etcd cluster.
#[derive(Clone, Copy, Debug, Default)]
struct Database {
    /// For how many steps etcd has had a quorum. The primary's heartbeats begin with the second.
    quorum_steps: u64,
    heartbeat: u64,
}

/// One for each recovery, and the old one.
type Databases = [Database; HOSTS + 1];

fn database(host: &Host) -> usize {
    host.recovered_by.unwrap_or(HOSTS)
}

/// Runs one recovery to its end.
fn check(rng: &mut Rng) -> Result<(), String> {
    let mut hosts = [Host::default(); HOSTS];
    for (index, host) in hosts.iter_mut().enumerate() {
        if index == 0 || (index == 1 && rng.permille(200)) {
            host.recovered_by = Some(index);
            host.is_unused = true;
        }
        host.is_down = rng.permille(500);
        host.side = rng.permille(500);
    }
    let mut databases = Databases::default();
    for step in 0..PHASES.0 + PHASES.1 {
        let is_electing = step % 2 == 1 && rng.permille(300);
        for host in &mut hosts {
            host.is_down = step < PHASES.0 && host.is_down != rng.permille(100);
            host.side = step < PHASES.0 && host.side != rng.permille(100);
            if host.is_down {
                host.activity = Default::default();
                host.quorum_seen_at = None;
                host.rival = Default::default();
                host.is_fresh = false;
            }
        }
        for (id, state) in databases.iter_mut().enumerate() {
            let works = (0..HOSTS).any(|index| database(&hosts[index]) == id && has_quorum(&hosts, index));
            state.quorum_steps = if works { state.quorum_steps + 1 } else { 0 };
            state.heartbeat += u64::from(state.quorum_steps > 1);
        }
        for index in 0..HOSTS {
            if !hosts[index].is_down {
                run_agent(&mut hosts, &databases, index, step, is_electing)?;
            }
        }
    }
    let mut running =
        (0..HOSTS).filter(|index| has_quorum(&hosts, *index)).map(|index| hosts[index].recovered_by);
    match running.next() {
        Some(first) if running.any(|other| other != first) => {
            Err(format!("two clusters keep running: {hosts:?}"))
        }
        _ => Ok(()),
    }
}

fn run_agent(
    hosts: &mut [Host; HOSTS],
    databases: &Databases,
    index: usize,
    step: u64,
    is_electing: bool,
) -> Result<(), String> {
    let works = has_quorum(hosts, index);
    let own = databases[database(&hosts[index])];
    let now = Time::default() + STEP.times(step);
    let host = &mut hosts[index];
    // A host that saw the quorum a step ago cannot take an election for its loss.
    let before = host.quorum_seen_at.filter(|(at, _)| at + 1 == step);
    let has_led = before.is_some_and(|(_, has_led)| has_led || !is_electing && own.quorum_steps > 1);
    let knows_primary = works && has_led;
    let is_fresh = host.is_fresh && own.quorum_steps < 2;
    host.is_fresh = !works && host.quorum_seen_at.is_none();
    host.activity.observe(now, (works && !is_electing).then_some(own.heartbeat));
    if works && !is_electing {
        host.quorum_seen_at = Some((step, has_led));
    }
    let me = hosts[index];
    let is_other = |other: &usize| {
        hosts[*other].recovered_by != me.recovered_by
            && hosts[*other].side == me.side
            && has_quorum(hosts, *other)
    };
    let relation = match me.recovered_by {
        None => Some(Relation::Successor),
        Some(by) => (by == index && !me.is_suspended).then_some(Relation::Rival),
    };
    let met = relation.zip((0..HOSTS).find(is_other));
    hosts[index].is_unused = false;
    let watched = hosts[index].rival.take();
    let Some((relation, other)) = met else { return Ok(()) };
    let cluster = hosts[other].recovered_by;
    let theirs = databases[database(&hosts[other])];
    if relation == Relation::Rival && !me.is_unused {
        let (_, mut heartbeats) = watched.filter(|(known, _)| *known == cluster).unwrap_or_default();
        if !heartbeats.observe(now, theirs.heartbeat) {
            hosts[index].rival = Some((cluster, heartbeats));
            return Ok(());
        }
    }
    match meet(relation, me.activity.since_quorum(now), me.is_unused) {
        Verdict::Join if knows_primary => {
            return Err(format!("host {index} leaves a working cluster: {hosts:?}"));
        }
        Verdict::Refuse if is_fresh => {
            return Err(format!("host {index} keeps a cluster that has had no primary: {hosts:?}"));
        }
        Verdict::Suspend if theirs.quorum_steps < 2 => {
            return Err(format!("host {index} stops for a cluster without a primary: {hosts:?}"));
        }
        Verdict::Join if me.recovered_by.is_some() && !me.is_unused => {
            return Err(format!("host {index} discards a recovered cluster that has run: {hosts:?}"));
        }
        Verdict::Join => hosts[index] = Host { recovered_by: cluster, side: me.side, ..Host::default() },
        Verdict::Suspend => hosts[index].is_suspended = true,
        _ => {}
    }
    Ok(())
}

/// Whether this host is part of a quorum. A recovered cluster has one voter, and the old one three.
fn has_quorum(hosts: &[Host; HOSTS], index: usize) -> bool {
    let me = hosts[index];
    let runs = |host: &Host| {
        let is_near = host.recovered_by == me.recovered_by && host.side == me.side;
        is_near && !host.is_down && !host.is_unused && !host.is_suspended
    };
    runs(&me)
        && me.recovered_by.map_or(hosts.iter().filter(|it| runs(it)).count() >= 2, |by| runs(&hosts[by]))
}

#[test]
fn one_cluster_remains_after_a_recovery() {
    for_seeds(|seed| rounds(Rng::new(seed), check));
}
