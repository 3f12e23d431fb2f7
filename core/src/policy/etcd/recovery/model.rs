//! Invariant I28 for recoveries: a cluster with a working quorum is never replaced, a recovered cluster that has run is never
//! discarded, and no two clusters keep running once their hosts reach each other.
//!
//! The agents decide with [`crate::policy::etcd::recovery`]. An operator recovers on one or two of three hosts, whether the
//! others are down or only cut off. Hosts crash and return, links fail, and elections hide the quorum for a step.

use crate::Span;
use crate::models::*;
use crate::policy::etcd::recovery::{Relation, Verdict, meet};

const HOSTS: usize = 3;
const STEP: Span = Span::secs(5);
/// The steps with faults, and the steps without faults that follow them.
const PHASES: (u64, u64) = (12, 6);

#[derive(Clone, Copy, Debug, Default)]
struct Host {
    /// The host that has recovered this one's cluster; `None` for the old cluster.
    recovered_by: Option<usize>,
    is_down: bool,
    /// Hosts reach each other if this is equal.
    side: bool,
    is_unused: bool,
    is_suspended: bool,
    quorum_seen_at: Option<u64>,
}

/// Runs one recovery to its end.
fn check(rng: &mut Rng) -> Result<(), String> {
    let mut hosts = [Host::default(); HOSTS];
    for (index, host) in hosts.iter_mut().enumerate() {
        if index == 0 || (index == 1 && rng.permille(200)) {
            (host.recovered_by, host.is_unused) = (Some(index), true);
        }
        (host.is_down, host.side) = (rng.permille(500), rng.permille(500));
    }
    for step in 0..PHASES.0 + PHASES.1 {
        let is_electing = step % 2 == 1 && rng.permille(300);
        for index in 0..HOSTS {
            let host = &mut hosts[index];
            host.is_down = step < PHASES.0 && host.is_down != rng.permille(100);
            host.side = step < PHASES.0 && host.side != rng.permille(100);
            if host.is_down {
                host.quorum_seen_at = None;
            } else {
                run_agent(&mut hosts, index, step, is_electing)?;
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

fn run_agent(hosts: &mut [Host; HOSTS], index: usize, step: u64, is_electing: bool) -> Result<(), String> {
    let works = has_quorum(hosts, index);
    // A host that saw the quorum a step ago cannot take an election for its loss.
    let knows_quorum = works && (!is_electing || hosts[index].quorum_seen_at == step.checked_sub(1));
    if works && !is_electing {
        hosts[index].quorum_seen_at = Some(step);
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
    let Some((relation, other)) = met else { return Ok(()) };
    match meet(relation, me.quorum_seen_at.map(|at| STEP.times(step - at)), me.is_unused) {
        Verdict::Join if knows_quorum => {
            return Err(format!("host {index} leaves a working cluster: {hosts:?}"));
        }
        Verdict::Join if me.recovered_by.is_some() && !me.is_unused => {
            return Err(format!("host {index} discards a recovered cluster that has run: {hosts:?}"));
        }
        Verdict::Join => {
            (hosts[index].recovered_by, hosts[index].quorum_seen_at) = (hosts[other].recovered_by, None)
        }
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
