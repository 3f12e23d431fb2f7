//! Begins, follows and aborts a procedure. This needs only the store, and the agents continue without the caller.

use crate::config::STORE;
use crate::control::failure::{Code, Failure};
use crate::store::StoreClient;
use crate::store::directory::Contents;
use crate::store::procedure::{self, find, update};
use primacy_core::policy::procedure::{Goal, Procedure, Stage};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// For how long the store may be unreachable, or a stage may exceed its time limit, before a command stops waiting.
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
         cluster's key primacy/procedure in {STORE}; see \"Procedures\" in docs/operations/maintenance.md"
    ))
}

fn excluded_by(other: &Procedure) -> Failure {
    if other.goal == Goal::Unknown {
        return unreadable();
    }
    let remedy = if other.may_abort() { ", or end it with `primacy procedure --abort`" } else { "" };
    Failure::not_done(format!(
        "the {} is in progress ({}), so nothing was done. Wait for it with `primacy procedure --follow`{remedy}",
        title(&other.goal),
        describe(other)
    ))
}

/// Fails if a procedure is in progress.
pub fn require_none(contents: &Contents) -> Result<(), Failure> {
    find(contents).filter(|it| !it.has_ended()).map_or(Ok(()), |other| Err(excluded_by(&other)))
}

/// Fails if a procedure in progress excludes `goal`, before the operator is asked about that.
pub fn require_possible(contents: &Contents, goal: &Goal) -> Result<(), Failure> {
    Procedure::begin(find(contents).as_ref(), goal.clone()).map_or_else(|| require_none(contents), |_| Ok(()))
}

/// Stores a new procedure. One that is in progress is returned instead if its goal `is_same`.
pub async fn begin(
    store: &StoreClient,
    goal: &Goal,
    is_same: impl Fn(&Goal) -> bool,
) -> Result<Procedure, Failure> {
    let begun = procedure::begin(store, goal).await.map_err(Failure::write_failed)?;
    begun.or_else(|other| if is_same(&other.goal) { Ok(other) } else { Err(excluded_by(&other)) })
}

/// Passes each step of the procedure `begun` to `report`, and returns it once it has ended.
pub async fn follow(
    store: &StoreClient,
    begun: &Procedure,
    report: impl Fn(&str),
) -> Result<Procedure, Failure> {
    let unknown = |why: String| {
        Failure(
            Code::Unknown,
            format!("{why}; `primacy procedure` shows how the {} continues", title(&begun.goal)),
        )
    };
    let (mut lines, mut last_read, mut stage) = (0, Instant::now(), (None, Instant::now()));
    loop {
        match procedure::read(store).await {
            Ok(stored) => {
                let mut known =
                    stored.into_iter().flat_map(|it| [it.previous.clone().map(|it| *it), Some(it)]).flatten();
                let stored = known
                    .find(|it| it.id == begun.id)
                    .ok_or_else(|| unknown("its record was replaced".to_owned()))?;
                stored.log.iter().skip(lines).for_each(|line| report(line));
                (lines, last_read) = (stored.log.len(), Instant::now());
                if stored.has_ended() {
                    return Ok(stored);
                }
                if stage.0.replace(stored.step) != Some(stored.step) {
                    stage.1 = Instant::now();
                    let line = describe(&stored);
                    // The log of a rolling restart has its stages.
                    let has_stages =
                        matches!(stored.goal, Goal::Restore(_) | Goal::Upgrade(_) | Goal::Cleanup(_));
                    if has_stages && !stored.log.contains(&line) {
                        report(&line);
                    }
                }
                if matches!(&stored.goal, Goal::Restart(it) if stage.1.elapsed() > Duration::from_secs(it.timeout.into()) + PATIENCE)
                {
                    return Err(unknown("no agent advances the procedure".to_owned()));
                }
            }
            Err(error) if last_read.elapsed() > PATIENCE => {
                return Err(unknown(format!("{STORE} cannot be read: {error}")));
            }
            Err(_) => {}
        }
        sleep(POLL_INTERVAL).await;
    }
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
        if !stored.may_abort() {
            return Err(Failure::not_done(format!(
                "the {} has passed its point of no return ({}); see \"Procedures\" in docs/operations/maintenance.md",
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
