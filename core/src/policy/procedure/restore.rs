//! The stages of a restore. Before the switch, any failure aborts it, and the old data serves again.
//! Afterwards each node follows [the records](crate::policy::restore) that the switch has written, with or
//! without this procedure.

use super::record::{Procedure, Report, Restore, Stage};
use super::stages::RestoreStage;
use super::step::{ANSWER_TIMEOUT, Facts, STAGE_TIMEOUT, Step, Switch, lease_revision, own_work, work_of};
use crate::node::Node;
use crate::protocol::instance::Data;
use crate::protocol::quorum::Quorum;
use crate::protocol::view::View;
use crate::rules::{restore, standby_cluster};
use crate::types::{DataDirId, Name};
use alloc::format;
use alloc::string::String;

pub(super) fn next(procedure: &Procedure, goal: &Restore, facts: &Facts<'_>) -> Step {
    if procedure.may_abort()
        && let Some(reason) = obstacle(goal, facts)
    {
        return Step::Enter(Stage::aborted(reason));
    }
    let Some(stage) = RestoreStage::of(&procedure.stage) else { return Step::Wait };
    match stage {
        RestoreStage::Check => check(procedure, facts),
        RestoreStage::Prepare if procedure.has_reported(&goal.source) => Step::Enter(Stage::Stop),
        RestoreStage::Prepare => work_of(&goal.source, facts),
        RestoreStage::Stop => stop(procedure, goal, facts),
        RestoreStage::Archive { member } => archive(procedure, member, facts),
        RestoreStage::Start => start(procedure, facts),
    }
}

/// Why the restore cannot reach its switch.
fn obstacle(goal: &Restore, facts: &Facts<'_>) -> Option<String> {
    if !facts.running.contains(&goal.source) {
        return Some(format!("the agent of {}, which has the copy, is not running", goal.source));
    }
    if facts.node.is_paused() {
        return Some("the cluster is in maintenance mode; run `primacy resume` first".into());
    }
    None
}

fn check(procedure: &Procedure, facts: &Facts<'_>) -> Step {
    let Some(pending) = facts.pending(procedure) else { return Step::Enter(Stage::Prepare) };
    if facts.age > ANSWER_TIMEOUT {
        let reason = format!("{pending} has not reported; check its log, or stop its agent");
        return Step::Enter(Stage::aborted(reason));
    }
    own_work(procedure, facts)
}

/// Each member reports when it has seen the last lease end. The source then switches, once no primary can be
/// left.
fn stop(procedure: &Procedure, goal: &Restore, facts: &Facts<'_>) -> Step {
    let node = facts.node;
    let lease = lease_revision(node.view());
    let has_stood_down = |name: &Name| match procedure.reports.get(name) {
        Some(Report::StoodDown { lease: seen, .. }) => *seen >= lease,
        _ => false,
    };
    if facts.age > STAGE_TIMEOUT {
        return Step::Enter(Stage::aborted("the primary has not stopped; check `primacy list`"));
    }
    if !node.has_stood_down(facts.now) {
        return Step::Wait;
    }
    if !has_stood_down(facts.me()) {
        let end = node.instance().data().map(|data| data.position);
        return Step::Report(Report::StoodDown { lease, end });
    }
    if *facts.me() != goal.source {
        return Step::Wait;
    }
    if !facts.running.iter().all(has_stood_down) && facts.age <= ANSWER_TIMEOUT {
        return Step::Wait;
    }
    let is_off = |name: &Name| has_stood_down(name) || goal.excluded.contains(name);
    // After an early failover, the lease of an earlier leader can outlast the last one.
    let has_led = |name: &&Name| node.view().epochs.values().any(|record| record.holder == **name);
    if !node.view().members.keys().filter(has_led).all(is_off)
        && node.lease_age(facts.now) <= node.config().ttl
    {
        return Step::Wait;
    }
    match possible_writer(node.view(), is_off) {
        None => Step::Switch,
        // Its agent is about to renew the lease, or to lose its registration.
        Some(leader) if facts.running.contains(leader) => Step::Wait,
        Some(leader) => Step::Enter(Stage::aborted(format!(
            "{leader} may still accept writes in failsafe mode. Start more members, or confirm with \
             --exclude {leader} that it is off"
        ))),
    }
}

/// The restored data does not need the old WAL, so the restore continues without a `member` that has failed.
fn archive(procedure: &Procedure, member: &Name, facts: &Facts<'_>) -> Step {
    if procedure.has_reported(member) || !facts.running.contains(member) || facts.age > STAGE_TIMEOUT {
        return Step::Enter(Stage::Start);
    }
    work_of(member, facts)
}

fn start(procedure: &Procedure, facts: &Facts<'_>) -> Step {
    if !procedure.reports.is_empty() {
        return Step::Enter(Stage::Complete);
    }
    // A member that has not seen the switch yet does not lead, because the switch follows the end of every
    // lease.
    if facts.node.is_primary(facts.now) { Step::Work } else { Step::Wait }
}

/// The holder of an expired lease, if the members that have not `stood_down` could still keep it in failsafe
/// mode.
fn possible_writer(view: &View, stood_down: impl Fn(&Name) -> bool) -> Option<&Name> {
    let lease = view.lease.as_ref().filter(|lease| lease.released.is_none() && !stood_down(&lease.holder))?;
    let quorum = &view.quorum_record.as_ref().filter(|record| record.epoch == lease.epoch)?.quorum;
    let needed = quorum.members.len() + 1 - quorum.seals_needed();
    if quorum.members.keys().filter(|name| !stood_down(name)).count() >= needed {
        Some(&lease.holder)
    } else {
        None
    }
}

/// Checks that `copy` can become the data of the cluster that `view` describes.
///
/// # Errors
/// The reason and the remedy.
pub fn check_copy(view: &View, copy: &Data) -> Result<(), String> {
    let used = restore::highest_used(view);
    if standby_cluster::is_standby_cluster(view) {
        Err("a standby cluster has the data of its upstream; restore that, or run `primacy promote-cluster` \
             first"
            .into())
    } else if view.quorum_record.is_none()
        || view.initialize.as_ref().and_then(|it| it.system) != Some(copy.system)
    {
        Err("the copy is not of this cluster's database system; create a new cluster with `primacy init \
             --from-backup`"
            .into())
    } else if copy.position.epoch <= used {
        Err(format!(
            "the copy is on timeline {}, but the cluster has reached {used} since it was made; restore \
             another copy",
            copy.position.epoch
        ))
    } else {
        Ok(())
    }
}

/// The records of the switch, and the stage after it.
pub(super) fn switch(
    procedure: &Procedure,
    source: &Node,
    copy: &Data,
    data_dir: DataDirId,
) -> Result<Switch, String> {
    let view = source.view();
    check_copy(view, copy)?;
    let records = restore::records(view, source.config(), copy, data_dir, Quorum::default());
    let ends = procedure.reports.iter().filter_map(|(name, report)| match report {
        Report::StoodDown { end, .. } => Some(((*end)?, name.clone())),
        _ => None,
    });
    // The WAL of an older timeline may have been abandoned by a failover, and that of an unknown one comes
    // from a manual promotion.
    let is_elected = |timeline| {
        view.epochs.contains_key(&timeline)
            && view.quorum_record.as_ref().is_some_and(|it| it.epoch <= timeline)
    };
    let newest = ends.filter(|(end, _)| is_elected(end.epoch)).max();
    let stage = newest.map_or(Stage::Start, |(end, member)| Stage::Archive { member, end });
    Ok(Switch { records, stage })
}
