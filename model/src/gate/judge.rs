//! Answers, for each outage, whether it can cause a failover or a loss, and whether the requirements are met.

use super::impact::{ETCD_QUORUM, Impact, NO_STANDBY, STRICT, candidates};
use crate::cluster::{FAILOVER, LOSS, NO_COPY, outage_names};
use crate::report::{Answer, Finding, OutageReport, Requirement, Verdict, WorldReport};
use crate::worlds::{Goal, WorldSpec};
use primacy_sim::cluster::Cluster;
use primacy_sim::invariants::Invariant;
use primacy_sim::predict::{self, Fault, Intervention};

/// The number of simulated runs of an outage, in all of which writes must resume.
const RUNS: u64 = 20;

/// Whether the worlds of this cluster have the situation that the invariant is about.
pub(crate) fn applies(invariant: &Invariant, cluster: &Cluster) -> bool {
    match invariant.id {
        "I4" | "I5" => {
            cluster.members[cluster.primary].config.acks > 0
                && candidates(cluster).next().is_some()
                && cluster.lowered_durability.is_empty()
        }
        "I35" => cluster.members.iter().any(|member| member.replicate_from.is_some()),
        "I58" => cluster.members.iter().any(|member| member.configured_site.is_some()),
        // These worlds have no hung server, manual promotion, maintenance mode or standby cluster.
        "I10" | "I16" | "I17" | "I33" => false,
        _ => true,
    }
}

/// The rows of the outages that this world stands for.
pub(crate) fn outages(
    cluster: &Cluster,
    spec: &WorldSpec,
    world: &WorldReport,
    required: &[Requirement],
) -> Vec<OutageReport> {
    let row = |name: String| {
        let impact = Impact { cluster, name: &name, faults: spec.outage };
        let (failover, no_failover) = failover(&impact, world);
        let (loss, lost) = loss(&impact, world);
        let simulates = world.result == Verdict::Proved && !impact.is_etcd_outage();
        let findings = required.iter().map(|requirement| {
            let failure = match requirement {
                Requirement::NoLoss => lost.clone(),
                Requirement::Failover => {
                    no_failover.clone().or_else(|| simulates.then(|| stalls(&impact))?)
                }
            };
            finding(*requirement, failure, world)
        });
        OutageReport { requirements: findings.collect(), name, world: spec.name, failover, loss }
    };
    outage_names(cluster, spec).into_iter().map(row).collect()
}

/// Only a proved world meets a requirement.
fn finding(name: Requirement, failure: Option<String>, world: &WorldReport) -> Finding {
    match (failure, world.result) {
        (failure @ Some(_), _) => Finding { name, result: Verdict::Failed, failure },
        (None, Verdict::Proved) => Finding { name, result: Verdict::Proved, failure: None },
        (None, _) => Finding { name, result: Verdict::Incomplete, failure: Some(world.failures.join("; ")) },
    }
}

fn reaches(world: &WorldReport, goal: &Goal) -> Option<bool> {
    world.goals.iter().find(|it| it.name == goal.name)?.reachable
}

/// The answer, and its cause if a failover is impossible.
fn failover(impact: &Impact<'_>, world: &WorldReport) -> (Answer, Option<String>) {
    match (impact.obstacle(), reaches(world, &FAILOVER)) {
        (cause @ Some(_), _) => (Answer::Impossible, cause),
        (None, _) if !impact.needs_failover() => (Answer::NotNeeded, None),
        (None, Some(true)) => (Answer::Possible, None),
        (None, Some(false)) => (Answer::Impossible, Some(impact.election_cause().to_owned())),
        (None, None) => (Answer::Undecided, None),
    }
}

/// The answer, and its cause if a loss is possible.
fn loss(impact: &Impact<'_>, world: &WorldReport) -> (Answer, Option<String>) {
    let found = [reaches(world, &LOSS), reaches(world, &NO_COPY)];
    let modelled = found.contains(&Some(true)).then(|| impact.loss_cause());
    let mut causes: Vec<_> = modelled.into_iter().chain(impact.unmodelled_loss()).collect();
    causes.dedup();
    match (causes.is_empty(), found.contains(&None)) {
        (false, _) => (Answer::Possible, Some(causes.join("; "))),
        (true, true) => (Answer::Undecided, None),
        (true, false) => (Answer::Impossible, None),
    }
}

/// Why writes do not resume in a simulated run. The search shows only that some order of events reaches a new primary, and it
/// knows neither the replication lag nor the real timeouts.
fn stalls(impact: &Impact<'_>) -> Option<String> {
    let cluster = impact.cluster;
    let is_named = |fault: &Fault| match fault {
        // The simulator has one such fault, for a synchronous standby if there is any.
        Fault::StandbyHostLoss => candidates(cluster)
            .any(|at| impact.name.strip_prefix("standby-host-loss:") == Some(cluster.members[at].name())),
        _ => fault.name(cluster) == impact.name,
    };
    let fault = Fault::all(cluster).into_iter().find(is_named)?;
    let effect = match predict::predict(cluster, &[fault], RUNS) {
        Ok(mut effects) => effects.remove(0),
        Err(error) => return Some(format!("the simulation failed: {error:#}")),
    };
    let replay =
        |seed| format!("`primacy-sim predict` replays it with --fault {} --seed {seed}", effect.name);
    if let Some((seed, violation)) = effect.violations.first() {
        return Some(format!(
            "a simulated run violates an invariant, which is a bug: {violation}; {}",
            replay(seed)
        ));
    }
    let (reason, seeds) = effect.interventions.first_key_value()?;
    let cause = match reason {
        Intervention::NoEtcdQuorum => ETCD_QUORUM,
        Intervention::NoSynchronousStandby => STRICT,
        Intervention::NoStandby => NO_STANDBY,
        _ => impact.election_cause(),
    };
    Some(format!("in {} of {RUNS} simulated runs, {cause}; {}", seeds.len(), replay(&seeds[0])))
}
