//! Runs the scenario files of `tests/scenarios` on real processes, if the lab supports all their steps.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use primacy_scenarios::{Expect, Scenario, Step};

use super::catalogue::{Fault, Script, find};
use super::context::FaultContext;
use super::injector::Injector;
use super::kind::{Kind, NetworkFault, PlannedFault, TargetRole, Victim};
use crate::lab::logs::RejoinMethod;
use crate::system::time::Timestamp;

/// The directory of the scenario files.
pub fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios")
}

/// Loads the named scenarios as faults. Without names, loads all that the lab supports.
///
/// # Errors
/// A file cannot be read, a name is unknown, or a named scenario has an unsupported step.
pub fn named(names: &[String]) -> Result<Vec<Fault>> {
    let all = primacy_scenarios::all(&directory()).map_err(|e| anyhow!(e))?;
    if names.is_empty() {
        let supported =
            |scenario: &Scenario| equivalent(scenario).is_some() || step_actions(scenario).is_ok();
        return Ok(all.into_iter().filter(supported).map(fault).collect());
    }
    let one = |name: &String| {
        let found = all.iter().find(|scenario| scenario.name == *name);
        let scenario = found.with_context(|| format!("unknown scenario {name}"))?;
        if equivalent(scenario).is_none() {
            step_actions(scenario)
                .with_context(|| format!("scenario {name} cannot run on real processes"))?;
        }
        Ok(fault(scenario.clone()))
    };
    names.iter().map(one).collect()
}

/// Scenarios that run as a catalogue fault, because they need empty hosts, a separate volume or an operator's
/// repair.
const CATALOGUE_EQUIVALENTS: [(&str, &str); 3] =
    [("bootstrap", "bootstrap"), ("storage-full", "disk-full"), ("store-wiped", "etcd-data-loss")];

fn equivalent(scenario: &Scenario) -> Option<Fault> {
    let (_, id) = CATALOGUE_EQUIVALENTS.iter().find(|(name, _)| *name == scenario.name)?;
    find(id)
}

/// The lab's action for one scenario step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StepAction {
    Inject(PlannedFault),
    RecycleWal,
}

/// Converts a scenario to a fault. The scenario is leaked, which is harmless for the few that one run loads.
fn fault(scenario: Scenario) -> Fault {
    let scenario: &'static Scenario = Box::leak(Box::new(scenario));
    if let Some(equivalent) = equivalent(scenario) {
        return Fault { name: &scenario.name, id: &scenario.name, title: &scenario.title, ..equivalent };
    }
    let expects = |expected| scenario.expects.contains(&expected);
    let by = |method| expects(Expect::ReturnBy(method));
    let rejoin_limit =
        match (by(primacy_scenarios::RejoinMethod::Stream), by(primacy_scenarios::RejoinMethod::Rewind)) {
            (true, _) => RejoinMethod::Stream,
            (_, true) => RejoinMethod::Rewind,
            (_, _) => RejoinMethod::Clone,
        };
    Fault {
        name: &scenario.name,
        id: &scenario.name,
        title: &scenario.title,
        may_lose: !expects(Expect::NoLoss),
        may_move: !expects(Expect::SamePrimary),
        rejoin_limit,
        seamless: false,
        script: Script::Text(scenario),
    }
}

/// Runs a scenario, switching to its replication and failsafe settings for the duration.
///
/// # Errors
/// A step or a configuration change failed.
pub fn play(scenario: &Scenario, ctx: &mut FaultContext) -> Result<()> {
    let synchronous = scenario.acks > 0 && !ctx.lab().is_synchronous()?;
    if !synchronous && scenario.failsafe {
        return run_steps(scenario, ctx);
    }
    let set = |ctx: &mut FaultContext, begins: bool| {
        if synchronous {
            ctx.set_synchronous_standbys(if begins { scenario.acks } else { 0 })?;
        }
        if scenario.failsafe { Ok(()) } else { ctx.set_failsafe_mode(!begins) }
    };
    let result = set(ctx, true).and_then(|()| {
        // Forget the configuration change, because the first event is taken as the time of the fault.
        ctx.events.clear();
        run_steps(scenario, ctx)
    });
    ctx.cluster.repair()?;
    result.and(set(ctx, false))
}

fn run_steps(scenario: &Scenario, ctx: &mut FaultContext) -> Result<()> {
    let step_actions = step_actions(scenario)?;
    let before = ctx.primary()?;
    let mut injector = Injector::new(ctx.lab(), ctx.clients)?;
    let first = scenario.steps.first().map_or(0, |step| step.at_ms);
    let begin = Timestamp::now();
    let begins = step_actions.iter().enumerate().map(|(index, (at, _))| (*at, index, true));
    let ends = step_actions.iter().enumerate().filter_map(|(index, (_, step_action))| match step_action {
        StepAction::Inject(planned) if planned.until > planned.at => Some((planned.until, index, false)),
        StepAction::Inject(_) | StepAction::RecycleWal => None,
    });
    let mut schedule: Vec<(u64, usize, bool)> = begins.chain(ends).collect();
    schedule.sort_unstable();
    for (at, index, begins) in schedule {
        let due = begin.plus(Duration::from_millis(at - first));
        std::thread::sleep(Duration::from_secs_f64(due.since(Timestamp::now()).max(0.0)));
        let description = &scenario.steps[index].what;
        match (step_actions[index].1, begins) {
            (StepAction::RecycleWal, _) => ctx.recycle_wal(ctx.primary()?)?,
            (StepAction::Inject(planned), true) => {
                ctx.record(Timestamp::now(), description.clone());
                injector.inject(index, &planned).1.with_context(|| description.clone())?;
            }
            (StepAction::Inject(_), false) => {
                injector.undo(index)?;
                ctx.record_repair(Timestamp::now(), format!("repaired: {description}"));
            }
        }
    }
    let responses = injector.finish();
    let refused = responses.into_iter().filter(|response| !response.contains(": 200: "));
    ctx.problems.extend(refused);
    let after = ctx.primary()?;
    if scenario.expects.contains(&Expect::AnotherPrimary) && before == after {
        ctx.problems.push(format!("{after} is still the primary, but the scenario expects a new one"));
    }
    Ok(())
}

/// Converts each step to an action and its time in milliseconds.
fn step_actions(scenario: &Scenario) -> Result<Vec<(u64, StepAction)>> {
    if scenario.steps.is_empty() {
        bail!("the scenario has no steps");
    }
    scenario
        .steps
        .iter()
        .map(|step| Ok((step.at_ms, step_action(step).with_context(|| step.what.clone())?)))
        .collect()
}

fn step_action(step: &Step) -> Result<StepAction> {
    let text = step.fault();
    if text == "WAL recycled" {
        return Ok(StepAction::RecycleWal);
    }
    let words: Vec<&str> = text.split(' ').collect();
    let (kind, target) = match &words[..] {
        ["agent", "dies", target] => (Kind::AgentAway, target),
        ["agent", "shuts", "down", target] => (Kind::AgentStopped, target),
        ["agent", "freezes", target] => (Kind::AgentFrozen, target),
        ["postgres", "dies", target] => (Kind::Killed(Victim::Postmaster), target),
        ["guard", "dies", target] => (Kind::Killed(Victim::Guard), target),
        ["host", "dies", target] => (Kind::PowerLost, target),
        ["host", "isolated", target] => (Kind::Network(NetworkFault::CutOff), target),
        ["store", "unreachable", "from", target] => (Kind::Network(NetworkFault::Etcd), target),
        ["store", "down"] => (Kind::StoreAway, &"primary"),
        ["switchover", "requested", "at", "primary,", "to", target] => (Kind::SwitchoverTo, target),
        ["reinit", "requested", target] => (Kind::Reinit, target),
        ["restart", "requested", target] => (Kind::Restart, target),
        _ => bail!("the lab does not support this step"),
    };
    let target = match *target {
        "primary" => TargetRole::Primary,
        "standby" => TargetRole::OneStandby,
        "other" => TargetRole::OtherStandby,
        _ => bail!("the lab supports the targets primary, standby and other, but not node letters"),
    };
    Ok(StepAction::Inject(PlannedFault { at: step.at_ms, until: step.at_ms + step.for_ms, kind, target }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_scenarios_to_faults() {
        let all = named(&[]).unwrap();
        let find = |id| all.iter().find(|fault| fault.id == id).unwrap();
        let failover = find("failover");
        assert_eq!(
            (failover.may_lose, failover.may_move, failover.rejoin_limit),
            (true, true, RejoinMethod::Rewind)
        );
        let join = find("join");
        assert_eq!((join.may_lose, join.may_move, join.rejoin_limit), (false, false, RejoinMethod::Clone));
    }

    #[test]
    fn reports_unsupported_steps() {
        let script = |text: &str| step_actions(&primacy_scenarios::parse("x", text).unwrap());
        let error = |text| format!("{:#}", script(text).unwrap_err());
        assert!(
            error("8s agent dies in a rewind primary\n")
                .contains("agent dies in a rewind primary: the lab does not support")
        );
        assert!(error("8s host dies a\n").contains("not node letters"));
        let planned =
            PlannedFault { at: 8_000, until: 9_500, kind: Kind::PowerLost, target: TargetRole::OtherStandby };
        assert_eq!(script("8s host dies other for 1.5s\n").unwrap(), [(8_000, StepAction::Inject(planned))]);
        assert!(
            format!("{:#}", named(&["nothing".into()]).unwrap_err()).contains("unknown scenario nothing")
        );
    }
}
