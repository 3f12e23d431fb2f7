//! The worlds of a cluster: one for each outage, one with a late request, and one for a switchover.

use super::bounds::{restrict, with_outages};
use super::outage::{Outage, Part};
use super::settings;
use crate::worlds::restrict::new_primary;
use crate::worlds::{DEFAULT, Goal, WorldSpec, settled};
use primacy_sim::cluster::Cluster;
use primacy_sim::world::enumerate::Bounds;
use primacy_sim::world::event::{Event, Fault, HostId, name};

/// The worlds of this cluster. Their names and settings live until the process exits, like those of the built-in worlds.
pub(crate) fn worlds(cluster: &Cluster) -> Vec<WorldSpec> {
    let base = WorldSpec {
        checks_liveness: settings::liveness_obstacle(cluster).is_none(),
        hosts: cluster.members.len(),
        members: settings::configs(cluster).leak(),
        layout: cluster.layout(),
        bootstraps: Some(cluster.primary as HostId),
        prepare: settled,
        bounds: || with_outages(1),
        restrict,
        goals: &[OUTAGE],
        queries: &[FAILOVER, LOSS, NO_COPY],
        ..DEFAULT
    };
    let mut worlds: Vec<WorldSpec> = Vec::new();
    for (name, Outage { faults, text }) in outages(cluster) {
        // A site with one member fails like that member, and two sites have only one partition.
        if !faults.is_empty() && worlds.iter().all(|world| world.outage != faults) {
            let question =
                "do the invariants hold during this outage, and can it cause a failover or lose a commit?";
            worlds.push(WorldSpec {
                name: name.leak(),
                question,
                limits: text.leak(),
                outage: faults.leak(),
                ..base
            });
        }
    }
    let Outage { faults, text } = Part::host(cluster, cluster.primary).loss();
    worlds.push(WorldSpec {
        name: "late-request",
        question: "do the invariants hold if a request arrives after its timeout during a failover?",
        limits: format!("{text}; then one request arrives at any later time, or never").leak(),
        bounds: || Bounds { loss: true, ..with_outages(2) },
        outage: faults.leak(),
        ..base
    });
    worlds.push(WorldSpec {
        name: "switchover",
        question: "do the invariants hold during a switchover, and can it lose a commit?",
        limits: "one switchover, no fault",
        bounds: || Bounds { switchovers: 1, ..with_outages(0) },
        goals: &[SWITCHOVER],
        ..base
    });
    worlds
}

/// The names of the outages that this world stands for, beginning with its own.
pub(crate) fn outage_names(cluster: &Cluster, world: &WorldSpec) -> Vec<String> {
    let same = outages(cluster).into_iter().filter(|(_, outage)| outage.faults == world.outage);
    let names: Vec<_> = same.map(|(name, _)| name).collect();
    if names.iter().any(|name| name == world.name) { names } else { vec![world.name.to_owned()] }
}

/// Each outage with the name of its world. The names are those of the simulator's faults.
fn outages(cluster: &Cluster) -> Vec<(String, Outage)> {
    let (primary, host) = (Part::host(cluster, cluster.primary), cluster.primary as HostId);
    let single = |fault, text: &str| Outage { faults: vec![fault], text: format!("{text} {}", name(host)) };
    let named = [
        ("primary-host-loss", primary.loss()),
        ("primary-partition", primary.isolation()),
        ("agent-crash", single(Fault::AgentDies(host), "crash of the agent of")),
        ("agent-freeze", single(Fault::AgentFreezes(host), "freeze of the agent of")),
        ("postmaster-crash", single(Fault::PostgresDies(host), "crash of PostgreSQL on")),
        ("etcd-outage", Outage { faults: vec![Fault::StoreDown], text: "etcd loses its quorum".to_owned() }),
    ];
    let mut outages: Vec<_> = named.into_iter().map(|(name, outage)| (name.to_owned(), outage)).collect();
    for (at, standby) in cluster.members.iter().enumerate().filter(|(at, _)| *at != cluster.primary) {
        outages.push((format!("standby-host-loss:{}", standby.name()), Part::host(cluster, at).loss()));
    }
    for (at, site) in cluster.sites.iter().enumerate().filter(|_| cluster.sites.len() > 1) {
        let part = Part::site(cluster, at);
        outages.push((format!("site-loss:{site}"), part.loss()));
        outages.push((format!("site-partition:{site}"), part.isolation()));
    }
    outages
}

const OUTAGE: Goal = Goal {
    name: "the outage follows a commit",
    is_reached: |step| step.before.spent.commits > 0 && step.after.spent.faults > step.before.spent.faults,
};

const SWITCHOVER: Goal = Goal {
    name: "a switchover is requested after a commit",
    is_reached: |step| step.before.spent.commits > 0 && matches!(step.event, Event::Operate(..)),
};

pub(crate) const FAILOVER: Goal =
    Goal { name: "a new primary accepts writes", is_reached: |step| new_primary(step.after).is_some() };

pub(crate) const LOSS: Goal = Goal {
    name: "the new primary lacks an acknowledged commit",
    is_reached: |step| {
        let data = new_primary(step.after)
            .and_then(|host| step.after.hosts[usize::from(host)].postgres.data.as_ref());
        let mut acknowledged = step.after.record.acknowledged.iter();
        data.is_some_and(|data| acknowledged.any(|((epoch, by), end)| !data.holds(*epoch, *by, *end)))
    },
};

pub(crate) const NO_COPY: Goal = Goal {
    name: "an acknowledged commit is on no remaining host",
    is_reached: |step| {
        let remaining =
            step.after.hosts.iter().filter(|host| host.up).filter_map(|host| host.postgres.data.as_ref());
        let mut acknowledged = step.after.record.acknowledged.iter();
        acknowledged.any(|((epoch, by), end)| !remaining.clone().any(|data| data.holds(*epoch, *by, *end)))
    },
};
