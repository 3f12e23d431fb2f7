//! Begins, follows and aborts a procedure. This needs only the store, and the agents continue without the
//! caller.

use crate::command::failure::{Code, Failure};
use primacy_core::policy::procedure::{Goal, Procedure, Stage};
use primacy_member::settings::STORE;
use primacy_store::StoreClient;
use primacy_store::records::directory::Contents;
use primacy_store::records::procedure::{self, find, update};
use primacy_store::records::releases;
use primacy_store::records::snapshot::Snapshot;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// For how long the store may be unreachable, or a stage may exceed its time limit, before a command stops
/// waiting.
const PATIENCE: Duration = Duration::from_secs(120);

/// The state of an upgrade after its first commit.
pub(super) const ACCEPTS_WRITES: &str = "the cluster accepts writes again; collecting statistics";

/// The goal, as a noun without an article.
pub fn title(goal: &Goal) -> String {
    match goal {
        Goal::Restart(restart) if restart.is_automatic => "automatic rolling restart".to_owned(),
        Goal::Restart(_) => "rolling restart".to_owned(),
        Goal::Rotation => "rotation of credentials".to_owned(),
        Goal::Restore(restore) => format!("restore to copy {} on {}", restore.copy, restore.source),
        Goal::Upgrade(upgrade) if upgrade.is_check => {
            format!("check of an upgrade to PostgreSQL {}", upgrade.to)
        }
        Goal::Upgrade(upgrade) => format!("upgrade to PostgreSQL {}", upgrade.to),
        Goal::Cleanup(cleanup) if cleanup.is_check => {
            "check before deleting the old version's directories".to_owned()
        }
        Goal::Cleanup(_) => "deletion of the old version's directories".to_owned(),
        _ => "unknown procedure".to_owned(),
    }
}

/// What happens in the stage, or how the procedure has ended.
pub fn describe(procedure: &Procedure) -> String {
    let is_upgrade = matches!(procedure.goal, Goal::Upgrade(_));
    let has_committed = matches!(&procedure.goal, Goal::Upgrade(upgrade) if upgrade.has_committed);
    match &procedure.stage {
        Stage::Prepare if is_upgrade => "creating the new version's data directory".to_owned(),
        Stage::Convert { .. } => "running pg_upgrade".to_owned(),
        Stage::Link { .. } => "linking and verifying the files of each member".to_owned(),
        Stage::Install { .. } => "switched to the new version; starting the servers".to_owned(),
        Stage::Start if is_upgrade => "promoting the primary".to_owned(),
        Stage::Finish if has_committed => ACCEPTS_WRITES.to_owned(),
        Stage::Finish => "waiting for the first commit; `primacy list` shows the members".to_owned(),
        Stage::Resume { .. } => "aborting; the primary returns to the old version".to_owned(),
        Stage::Delete => "deleting".to_owned(),
        Stage::Choose => "choosing the next member".to_owned(),
        Stage::Restart { member, .. } => format!("restarting {member}"),
        Stage::Switchover { leader, candidate } => format!("switching over from {leader} to {candidate}"),
        Stage::Rotate => "repeat `primacy rotate` if that command has ended".to_owned(),
        Stage::Check => "checking the members".to_owned(),
        Stage::Prepare => "shutting down the copy".to_owned(),
        Stage::Stop => "stopping the primary".to_owned(),
        Stage::Archive { member, end } => {
            format!("switched to the copy; {member} archives the old WAL up to {end}")
        }
        Stage::Start => "starting the restored data as the primary".to_owned(),
        Stage::Complete => "complete".to_owned(),
        Stage::Aborted { reason, .. } => format!("aborted: {reason}"),
        _ => "its record is of a later release, or damaged".to_owned(),
    }
}

/// The error for a record that this release cannot read.
pub fn unreadable() -> Failure {
    Failure::not_done(format!(
        "the record of the last procedure is of a later release, or damaged, so it counts as in progress and \
         nothing was done. Use the command of the newest agent's release. If that fails too, delete the \
         cluster's key primacy/procedure in {STORE}; see \"Procedures\" in \
         /usr/share/primacy/docs/operations/maintenance.md"
    ))
}

fn excluded_by(other: &Procedure) -> Failure {
    if other.goal == Goal::Unknown {
        return unreadable();
    }
    let remedy = if other.may_abort() { ", or end it with `primacy procedure --abort`" } else { "" };
    Failure::not_done(format!(
        "the {} is in progress ({}), so nothing was done. Wait for it with `primacy procedure \
         --follow`{remedy}",
        title(&other.goal),
        describe(other)
    ))
}

/// Fails if a procedure is in progress.
pub fn require_none(contents: &Contents) -> Result<(), Failure> {
    match find(contents) {
        Some(other) if !other.has_ended() => Err(excluded_by(&other)),
        Some(_) | None => Ok(()),
    }
}

/// Fails if a procedure in progress excludes `goal`, before the operator is asked about that.
pub fn require_possible(contents: &Contents, goal: &Goal) -> Result<(), Failure> {
    match Procedure::begin(find(contents).as_ref(), goal.clone()) {
        Some(_) => Ok(()),
        None => require_none(contents),
    }
}

/// Stores a new procedure. One that is in progress is returned instead if its goal `is_same`.
pub async fn begin(
    store: &StoreClient,
    goal: &Goal,
    is_same: impl Fn(&Goal) -> bool,
) -> Result<Procedure, Failure> {
    let snapshot = Snapshot::read(store).await.map_err(Failure::not_done)?;
    releases::require_supported(&snapshot.contents, &snapshot.view).map_err(Failure::not_done)?;
    match procedure::begin(store, goal).await.map_err(Failure::write_failed)? {
        Ok(begun) => Ok(begun),
        Err(other) if is_same(&other.goal) => Ok(other),
        Err(other) => Err(excluded_by(&other)),
    }
}

/// Passes each step of the procedure `begun` to `report`, and returns it once it has ended.
pub async fn follow(
    store: &StoreClient,
    begun: &Procedure,
    report: impl Fn(&str),
) -> Result<Procedure, Failure> {
    let mut lines_reported = 0;
    let mut last_read = Instant::now();
    let mut step = None;
    let mut step_began = Instant::now();
    loop {
        let stored = match procedure::read(store).await {
            Ok(stored) => {
                with_id(stored, begun.id).ok_or_else(|| lost_track(begun, "its record was replaced"))?
            }
            Err(error) if last_read.elapsed() > PATIENCE => {
                return Err(lost_track(begun, &format!("{STORE} cannot be read: {error}")));
            }
            Err(_) => {
                sleep(POLL_INTERVAL).await;
                continue;
            }
        };
        last_read = Instant::now();
        for line in stored.log.iter().skip(lines_reported) {
            report(line);
        }
        lines_reported = stored.log.len();
        if stored.has_ended() {
            return Ok(stored);
        }
        if step != Some(stored.step) {
            step = Some(stored.step);
            step_began = Instant::now();
            if let Some(line) = unlogged_stage(&stored) {
                report(&line);
            }
        }
        if let Goal::Restart(goal) = &stored.goal
            && step_began.elapsed() > Duration::from_secs(goal.timeout.into()) + PATIENCE
        {
            return Err(lost_track(begun, "no agent advances the procedure"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The `stored` procedure or the one before it, whichever has this `id`.
fn with_id(stored: Option<Procedure>, id: u64) -> Option<Procedure> {
    let stored = stored?;
    if stored.id == id {
        return Some(stored);
    }
    Some(*stored.previous?).filter(|previous| previous.id == id)
}

/// The description of the present stage, unless the log has it. That of a rolling restart has all its stages.
fn unlogged_stage(procedure: &Procedure) -> Option<String> {
    let line = describe(procedure);
    let has_stages = matches!(procedure.goal, Goal::Restore(_) | Goal::Upgrade(_) | Goal::Cleanup(_));
    (has_stages && !procedure.log.contains(&line)).then_some(line)
}

/// The error of a command that cannot find out how the procedure ends.
fn lost_track(procedure: &Procedure, why: &str) -> Failure {
    let title = title(&procedure.goal);
    Failure(Code::Unknown, format!("{why}; `primacy procedure` shows how the {title} continues"))
}

/// The result of a procedure that has ended with `stage`.
pub fn result(stage: &Stage) -> Result<(), Failure> {
    match stage {
        Stage::Aborted { reason, is_uncertain: true } => Err(Failure(Code::Unknown, reason.clone())),
        Stage::Aborted { reason, .. } => Err(Failure::not_done(reason)),
        _ => Ok(()),
    }
}

/// Ends the procedure in progress, unless it has passed its point of no return. Returns it as it was before.
pub async fn abort(store: &StoreClient) -> Result<Procedure, Failure> {
    loop {
        let stored = procedure::read(store).await.map_err(Failure::unreachable)?;
        let stored = stored
            .filter(|it| !it.has_ended())
            .ok_or_else(|| Failure::not_done("no procedure is in progress"))?;
        if matches!(stored.stage, Stage::Resume { .. }) {
            return Ok(stored);
        }
        if stored.goal == Goal::Unknown {
            return Err(unreadable());
        }
        if !stored.may_abort() {
            return Err(Failure::not_done(format!(
                "the {} has passed its point of no return ({}); see \"Procedures\" in \
                 /usr/share/primacy/docs/operations/maintenance.md",
                title(&stored.goal),
                describe(&stored)
            )));
        }
        let change = |it: &mut Procedure| it.enter(it.abort_stage("an operator has aborted it"));
        if update(store, &stored, change).await.map_err(Failure::write_failed)? {
            return Ok(stored);
        }
    }
}
