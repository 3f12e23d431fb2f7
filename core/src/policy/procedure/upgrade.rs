//! The stages of a major upgrade.
//!
//! The upgraded data continues the cluster's history on a new timeline, and replaces the old data as a
//! [restored copy](super::restore) does. Unlike that, it must have every commit: the switch requires that
//! nobody has taken the lease since the source has released it.

use super::record::{Procedure, Report, Stage, Upgrade};
use super::stages::UpgradeStage;
use super::step::{
    ANSWER_TIMEOUT, Facts, STAGE_TIMEOUT, Step, Switch, lease_revision, not_running, own_work, work_of,
};
use crate::node::Node;
use crate::protocol::instance::{Data, Instance};
use crate::protocol::quorum::Quorum;
use crate::protocol::records::{Initialize, Record};
use crate::protocol::view::View;
use crate::rules::restore;
use crate::state::role::Role;
use crate::types::{DataDirId, Epoch, Name, Position, Span};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// For how long only the source may be elected, after the switch or an abort.
const SOURCE_FIRST: Span = Span::secs(15);

/// For how long the primary keeps running while a standby has not reported that it is held.
const STANDBYS_FIRST: Span = Span::secs(5);

pub(super) fn next(procedure: &Procedure, goal: &Upgrade, facts: &Facts<'_>) -> Step {
    if procedure.may_abort()
        && let Some(reason) = obstacle(procedure, goal, facts)
    {
        return Step::Enter(Stage::aborted(reason));
    }
    let Some(stage) = UpgradeStage::of(&procedure.stage) else { return Step::Wait };
    let source = &goal.source;
    match stage {
        UpgradeStage::Check => check(procedure, goal, facts),
        UpgradeStage::Prepare if procedure.has_reported(source) => Step::Enter(Stage::Stop),
        UpgradeStage::Prepare => work_of(source, facts),
        UpgradeStage::Stop => stop(procedure, source, facts),
        UpgradeStage::Convert { lease, end } if procedure.has_reported(source) => {
            Step::Enter(Stage::Link { lease, end })
        }
        UpgradeStage::Convert { .. } => own_work(procedure, facts),
        UpgradeStage::Link => link(procedure, source, facts),
        UpgradeStage::Install { members, timeline } => install(procedure, members, timeline, facts),
        UpgradeStage::Start => start(source, facts),
        UpgradeStage::Finish => finish(procedure, facts),
        UpgradeStage::Resume { reason } => resume(procedure, source, reason, facts),
    }
}

fn abort(procedure: &Procedure, reason: impl Into<String>) -> Step {
    Step::Enter(procedure.abort_stage(reason))
}

fn check(procedure: &Procedure, goal: &Upgrade, facts: &Facts<'_>) -> Step {
    let Some(pending) = facts.pending(procedure) else {
        return match missing_checksums(goal, facts.node.view()) {
            Some(reason) => abort(procedure, reason),
            None if goal.is_check => Step::Enter(Stage::Complete),
            None => Step::Enter(Stage::Prepare),
        };
    };
    if !procedure.has_reported(facts.me()) {
        return Step::Work;
    }
    // The source's rehearsal has no time limit.
    if procedure.has_reported(&goal.source) && facts.age > STAGE_TIMEOUT {
        return abort(procedure, format!("{pending} has not reported; check its log"));
    }
    Step::Wait
}

/// The standbys report that they are held. The source is held after them, or once it has reported that it
/// waits no longer.
fn stop(procedure: &Procedure, source: &Name, facts: &Facts<'_>) -> Step {
    let node = facts.node;
    if facts.age > STAGE_TIMEOUT {
        return abort(procedure, "the primary has not stopped; check `primacy list`");
    }
    if facts.me() != source {
        let is_due = node.is_held() && !procedure.has_reported(facts.me());
        return if is_due { Step::Report(Report::Done) } else { Step::Wait };
    }
    if !procedure.holds(source) && facts.age > STANDBYS_FIRST {
        return Step::Report(Report::Done);
    }
    if node.has_stood_down(facts.now) { stopped(procedure, node) } else { Step::Wait }
}

/// Each member builds its new directory, and reports [`Report::Linked`] if it can use that. The source then
/// switches.
fn link(procedure: &Procedure, source: &Name, facts: &Facts<'_>) -> Step {
    if !procedure.has_reported(facts.me()) {
        return Step::Work;
    }
    if facts.me() != source {
        return Step::Wait;
    }
    if procedure.reports.get(source) == Some(&Report::Done) {
        let reason = format!("the new data directory of {source}, the primary, has failed its verification");
        return abort(procedure, reason);
    }
    let have_all_reported = facts.pending(procedure).is_none();
    match linked_quorum(procedure, facts.node) {
        Ok(_) if have_all_reported || facts.age > ANSWER_TIMEOUT => Step::Switch,
        Err(reason) if have_all_reported || facts.age > STAGE_TIMEOUT => abort(procedure, reason),
        Ok(_) | Err(_) => Step::Wait,
    }
}

/// A new primary waits only briefly for its synchronous standbys, so they must be running before the
/// election.
fn install(procedure: &Procedure, members: &BTreeSet<Name>, timeline: Epoch, facts: &Facts<'_>) -> Step {
    let have_all_started = members.intersection(facts.running).all(|name| procedure.has_reported(name));
    if have_all_started || facts.age > ANSWER_TIMEOUT {
        return Step::Enter(Stage::Start);
    }
    let Instance::Standby { data, ready: true, .. } = facts.node.instance() else { return Step::Wait };
    if data.position.epoch >= timeline && !procedure.has_reported(facts.me()) {
        return Step::Report(Report::Done);
    }
    Step::Wait
}

/// Only the source can be elected in this stage.
fn start(source: &Name, facts: &Facts<'_>) -> Step {
    if facts.node.is_primary(facts.now) || !facts.running.contains(source) || facts.age > SOURCE_FIRST {
        return Step::Enter(Stage::Finish);
    }
    Step::Wait
}

fn finish(procedure: &Procedure, facts: &Facts<'_>) -> Step {
    if !procedure.reports.is_empty() {
        return Step::Enter(Stage::Complete);
    }
    if matches!(facts.node.role(), Role::Primary(_)) { Step::Work } else { Step::Wait }
}

fn resume(procedure: &Procedure, source: &Name, reason: &str, facts: &Facts<'_>) -> Step {
    if facts.age > SOURCE_FIRST {
        let reason = format!("{reason}. {source} has not become the primary again; check `primacy list`");
        return Step::Enter(Stage::aborted(reason));
    }
    if !awaits_source(source, facts) {
        return Step::Enter(Stage::aborted(reason));
    }
    // The files of the upgrade may have filled the volume, so each member deletes them at once.
    own_work(procedure, facts)
}

/// Whether the other members are still held after an abort, so that the `source` is elected.
fn awaits_source(source: &Name, facts: &Facts<'_>) -> bool {
    let node = facts.node;
    let has_successor = node.view().lease.as_ref().is_some_and(|lease| lease.holder != *source);
    let can_return = facts.running.contains(source) && !has_successor && !node.is_paused();
    can_return && !node.is_primary(facts.now)
}

/// Why too few standbys will be able to link their files, if their checks show that already.
fn missing_checksums(goal: &Upgrade, view: &View) -> Option<String> {
    let standbys = goal.checksums.keys().filter(|name| **name != goal.source && may_be_listed(view, name));
    let (lacking, others): (Vec<&Name>, Vec<&Name>) = standbys.partition(|name| goal.lacks_checksums(name));
    let name = lacking.first()?;
    if others.len() >= required_acks(view) {
        return None;
    }
    Some(format!(
        "{name} lacks the primary's data checksums and would have to be cloned, but commits need it as a \
         synchronous standby; run `primacy reinit {name}`, or enable them there with pg_checksums"
    ))
}

/// The number of standbys that commits wait for.
fn required_acks(view: &View) -> usize {
    view.quorum_record.as_ref().map_or(0, |record| record.quorum.acks.min(record.quorum.members.len()))
}

/// Whether the quorum of the new version may have this standby.
fn may_be_listed(view: &View, name: &Name) -> bool {
    let Some(member) = view.members.get(name) else { return false };
    if required_acks(view) > 0 { member.may_acknowledge() } else { member.priority > 0 }
}

/// Why the upgrade cannot reach its switch. None of these reasons leaves a primary that could resume.
fn obstacle(procedure: &Procedure, goal: &Upgrade, facts: &Facts<'_>) -> Option<String> {
    let node = facts.node;
    let view = facts.node.view();
    let source = &goal.source;
    if !facts.running.contains(source) {
        return Some(format!("the agent of {source}, the primary, is not running"));
    }
    if node.is_paused() {
        return Some("the cluster is in maintenance mode; run `primacy resume` first".into());
    }
    // Another member's view may be older than the procedure.
    let lease = view.lease.as_ref()?;
    if facts.me() != source || node.is_store_stale() {
        return None;
    }
    let has_changed = match procedure.stage {
        Stage::Convert { lease, .. } | Stage::Link { lease, .. } => lease_revision(view) != lease,
        _ => lease.holder != *source,
    };
    if has_changed {
        return Some("there has been a switchover or a failover".into());
    }
    if procedure.stage == Stage::Check { facts.down().next().map(not_running) } else { None }
}

/// The step of the source once its lease has ended.
fn stopped(procedure: &Procedure, node: &Node) -> Step {
    let view = node.view();
    let released = view
        .lease
        .as_ref()
        .and_then(|lease| Some(Position { epoch: lease.epoch, lsn: lease.released.as_ref()?.end? }));
    match (node.instance(), released) {
        (Instance::Stopped { data, .. }, Some(end)) if data.position == end => {
            Step::Enter(Stage::Convert { lease: lease_revision(view), end })
        }
        (Instance::Unknown, Some(_)) => Step::Wait,
        _ => Step::Enter(procedure.abort_stage("the primary has not shut down cleanly; check its log")),
    }
}

/// The standbys that have linked their files, as the quorum of the new version. It must give the guarantee of
/// the present one.
fn linked_quorum(procedure: &Procedure, source: &Node) -> Result<Quorum, String> {
    let view = source.view();
    let acks = required_acks(view);
    let counts = |name: &Name| *name != source.config().me && may_be_listed(view, name);
    let linked = procedure.reports.iter().filter_map(|(name, report)| match report {
        Report::Linked { copy } if counts(name) => Some((name.clone(), *copy)),
        _ => None,
    });
    let members: BTreeMap<_, _> = linked.collect();
    if members.len() < acks {
        return Err(format!(
            "{} of the {acks} synchronous standbys that commits need could be upgraded; repeat the command \
             when all standbys are intact and stream without lag",
            members.len()
        ));
    }
    Ok(Quorum { members, acks })
}

/// The records of the switch, and the stage after it.
pub(super) fn switch(
    procedure: &Procedure,
    source: &Node,
    copy: &Data,
    data_dir: DataDirId,
) -> Result<Switch, String> {
    let view = source.view();
    let config = source.config();
    let timeline = copy.position.epoch;
    let initialize = if continues(procedure, view, copy) { view.initialize.as_ref() } else { None };
    let initialize = initialize.ok_or("the cluster has changed since its primary was stopped")?;
    let quorum = linked_quorum(procedure, source)?;
    let members = quorum.members.keys().chain([&config.me]).cloned().collect();
    let mut records = restore::records(view, config, copy, data_dir, quorum);
    records
        .push(Record::Initialize(Initialize { system: Some(copy.system), ..Initialize::clone(initialize) }));
    Ok(Switch { records, stage: Stage::Install { members, timeline } })
}

/// Whether `copy` begins an unused timeline at the end of all WAL that the cluster has written.
fn continues(procedure: &Procedure, view: &View, copy: &Data) -> bool {
    let Stage::Link { lease, end } = &procedure.stage else { return false };
    let timeline = copy.position.epoch;
    lease_revision(view) == *lease
        && copy.forks.get(&timeline) == Some(end)
        && timeline > restore::highest_used(view)
}
