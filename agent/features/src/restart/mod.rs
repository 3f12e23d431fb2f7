//! Restarts of PostgreSQL that an operator requests, immediately or on a schedule.
//!
//! A scheduled restart is saved in the run directory, so that it survives a restart of the agent. A failed attempt is
//! repeated until the restart is overdue.

pub mod for_slots;

use crate::schedule::{describe, report, wall_time};
use jiff::Timestamp;
use primacy_core::output::Reply;
use primacy_core::policy::schedule::{CancelReason, Decision, Restart};
use primacy_core::status::MemberRole;
use primacy_core::{Command, Node, Role};
use primacy_member::host::clock::{IDLE_TICK, now, tick};
use primacy_member::http::{Answer, Outcome};
use primacy_member::settings::STORE;
use primacy_member::status::restart::{RestartConditions, ScheduledRestart};
use primacy_member::status::{Overview, StatusHandle, Writer};
use primacy_os::spawn_blocking;
use primacy_os::{files, format};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// The file in the run directory that holds a scheduled restart.
pub const FILE: &str = "restart.json";

/// The message of a member that cannot start an operation yet.
pub const BUSY: &str = "another operation is in progress on this member; check GET /patroni and retry";

/// How often the schedule is compared with the wall clock.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Describes the first condition that does not hold, if any.
pub fn unmet_condition(conditions: &RestartConditions, snapshot: &Overview) -> Option<&'static str> {
    // The leader counts as the primary even while its PostgreSQL is down.
    let is_leader = snapshot.node.as_deref().is_some_and(|node| matches!(node.role(), Role::Primary(_)));
    let role = snapshot.status(now()).map_or(MemberRole::Uninitialized, |node| node.member_role).as_str();
    let has_role = |required: &str| {
        if is_leader {
            required == "primary" || (required == role && role == "standby_leader")
        } else {
            required == role
        }
    };
    let is_older = |version: &String| snapshot.details.server_version < parse_version(version).ok();
    if conditions.role.as_ref().is_some_and(|required| !has_role(required)) {
        Some("this member has a different role")
    } else if !conditions.postgres_version.as_ref().is_none_or(is_older) {
        Some("the running PostgreSQL is not older than the given version")
    } else if conditions.restart_pending && snapshot.pending_restart().is_none() {
        Some("PostgreSQL has not yet reported whether a restart is pending")
    } else if conditions.restart_pending && snapshot.waits_for_restart().is_none() {
        Some("no restart is pending")
    } else {
        None
    }
}

/// Converts a version such as `15.18` or `9.6.24` to the form of `server_version_num`: 150018 or 90624.
///
/// # Errors
/// If `text` is not a PostgreSQL version.
pub fn parse_version(text: &str) -> Result<u32, String> {
    let numbers: Option<Vec<u32>> =
        text.split('.').map(|part| part.parse().ok().filter(|n| *n < 100)).collect();
    match numbers.as_deref() {
        Some([major, minor]) if *major >= 10 => Ok(major * 10_000 + minor),
        Some([major, middle, minor]) if *major < 10 => Ok(major * 10_000 + middle * 100 + minor),
        _ => Err(format!("expected a PostgreSQL version such as 15.18, found \"{text}\"")),
    }
}

/// Keeps this member's scheduled restart and executes it when it is due.
#[derive(Clone)]
pub struct RestartScheduler {
    /// Describes this member, and carries commands to the node.
    pub status: StatusHandle,
    file: PathBuf,
    scheduled: Arc<Writer<Option<ScheduledRestart>>>,
    /// Held while the schedule changes, so that the file and the topic stay consistent.
    update_lock: Arc<Mutex<()>>,
}

/// The result of [`RestartScheduler::cancel`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cancellation {
    /// The restart had not started and is cancelled.
    Cancelled,
    /// The restart is already running. It will not be retried if it fails.
    AlreadyStarted,
    /// No restart was scheduled.
    NotScheduled,
}

impl RestartScheduler {
    /// Creates the scheduler with the restart that a previous run of the agent saved, if any.
    pub fn load(status: StatusHandle, run_dir: &Path) -> RestartScheduler {
        let file = run_dir.join(FILE);
        let scheduled = Arc::new(status.scheduled_restart.writer());
        scheduled.set(fs::read(&file).ok().and_then(|text| format::decode(&text).ok()));
        RestartScheduler { status, file, scheduled, update_lock: Arc::default() }
    }

    /// Schedules a restart. Returns false if one is already scheduled.
    ///
    /// # Errors
    /// If the file cannot be written. Nothing is scheduled in that case.
    pub async fn schedule(&self, restart: &ScheduledRestart) -> anyhow::Result<bool> {
        let _lock = self.update_lock.lock().await;
        if self.scheduled.get().is_some() {
            return Ok(false);
        }
        files::write(self.file.clone(), format::encode(restart)?).await?;
        self.scheduled.set(Some(restart.clone()));
        Ok(true)
    }

    /// Cancels the scheduled restart.
    ///
    /// # Errors
    /// If the file cannot be removed. The restart stays scheduled in that case.
    pub async fn cancel(&self) -> io::Result<Cancellation> {
        let _lock = self.update_lock.lock().await;
        let had_file = self.remove_file().await?;
        Ok(match *self.scheduled.set(None) {
            Some(_) => Cancellation::Cancelled,
            None if had_file => Cancellation::AlreadyStarted,
            None => Cancellation::NotScheduled,
        })
    }

    /// Removes the file and returns whether it existed.
    async fn remove_file(&self) -> io::Result<bool> {
        let file = self.file.clone();
        Ok(primacy_os::text_files::if_exists(spawn_blocking(move || fs::remove_file(file)).await?)?.is_some())
    }

    /// Executes scheduled restarts until the agent exits.
    pub async fn run(self) {
        let mut last_failure = String::new();
        loop {
            let is_scheduled = self.scheduled.get().is_some();
            tick(if is_scheduled { POLL_INTERVAL } else { IDLE_TICK }).await;
            let Some((restart, cancelled)) = self.take_due(Timestamp::now()).await else { continue };
            let outcome = match cancelled {
                Some(reason) => format!("cancelled: {reason}{last_failure}"),
                None => match execute(&self.status).await {
                    Ok(message) => message,
                    Err(error) => {
                        if self.requeue(restart).await {
                            last_failure = format!(" (last attempt: {})", error.text);
                        }
                        continue;
                    }
                },
            };
            last_failure.clear();
            self.finish().await;
            report(&self.status, &format!("restart scheduled for {}: {outcome}", restart.schedule));
        }
    }

    /// Takes a due restart out of the topic, with the reason to cancel it, if any. Its file stays until it has finished.
    async fn take_due(&self, now: Timestamp) -> Option<(ScheduledRestart, Option<String>)> {
        let _lock = self.update_lock.lock().await;
        let snapshot = self.status.overview();
        let restart = snapshot.scheduled_restart.as_ref()?;
        let cancelled = match decide(restart, &snapshot, now) {
            Decision::Wait => return None,
            Decision::Run => None,
            Decision::Cancel(reason) => {
                let condition = unmet_condition(&restart.conditions, &snapshot);
                let condition = condition.filter(|_| reason == CancelReason::ConditionNotMet);
                Some(condition.map_or_else(|| describe(reason), str::to_owned))
            }
        };
        self.scheduled.set(None);
        Some((restart.clone(), cancelled))
    }

    /// Schedules a failed restart again. Returns false if an operator has cancelled or replaced it in the meantime.
    async fn requeue(&self, restart: ScheduledRestart) -> bool {
        let _lock = self.update_lock.lock().await;
        let file = self.file.clone();
        let has_file = spawn_blocking(move || file.exists()).await.unwrap_or_default();
        let still_wanted = has_file && self.scheduled.get().is_none();
        if still_wanted {
            self.scheduled.set(Some(restart));
        }
        still_wanted
    }

    /// Removes the file of a finished restart, unless an operator has scheduled a new one in the meantime.
    async fn finish(&self) {
        let _lock = self.update_lock.lock().await;
        let is_scheduled = self.scheduled.get().is_some();
        if !is_scheduled {
            // A leftover file cannot cause a second restart: the postmaster start time saved in it is no
            // longer current.
            let _ = self.remove_file().await;
        }
    }
}

fn decide(restart: &ScheduledRestart, snapshot: &Overview, now: Timestamp) -> Decision {
    let started = snapshot.details.postmaster_start_time.as_ref().map(|start| &start.text);
    let pending_known = snapshot.pending_restart().is_some() || !restart.conditions.restart_pending;
    let facts = Restart {
        at: wall_time(restart.schedule),
        state_known: started.is_some() && pending_known,
        already_restarted: started
            .zip(restart.postmaster_start_time.as_ref())
            .is_some_and(|(now, then)| now != then),
        paused: snapshot.is_paused(),
        conditions_met: unmet_condition(&restart.conditions, snapshot).is_none(),
    };
    facts.decide(wall_time(now))
}

/// Restarts PostgreSQL now and returns the message for the operator. Patroni's clients expect the text for success.
///
/// # Errors
/// If the restart was refused or failed, or its outcome is unknown.
pub async fn execute(status: &StatusHandle) -> Result<String, Answer> {
    let error = match status.command(Command::Restart).await {
        Some(Reply::Restarted) => return Ok("restarted successfully".to_owned()),
        Some(Reply::NotStarted(error)) => format!("restart failed: {error}"),
        Some(Reply::NoStore) => {
            format!("{STORE} is unreachable; in maintenance mode, restarting the primary requires {STORE}")
        }
        Some(Reply::Refused(_)) => match status.node().as_deref().and_then(Node::needs_operator) {
            Some(reason) => format!("this member needs an operator: {reason}"),
            None => "this member has diverged from the leader; run primacy resume so that it can rejoin"
                .to_owned(),
        },
        Some(Reply::Busy) => return Err(Answer::unavailable(Outcome::Busy, BUSY)),
        Some(_) => {
            let text = "restart status unknown: another operation interrupted it; check GET /patroni";
            return Err(Answer::unavailable(Outcome::Unknown, text));
        }
        None => "the agent is about to exit".to_owned(),
    };
    Err(Answer::unavailable(Outcome::Failed, error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::SignedDuration;
    use primacy_member::status::Details;
    use primacy_member::status::restart::PendingRestart;
    use serde_json::json;

    fn started_at(text: &str) -> Details {
        let start = primacy_postgres::Timestamp { text: text.to_owned(), microseconds: 0 };
        Details { server_version: Some(150_018), postmaster_start_time: Some(start), ..Details::default() }
    }

    /// A parameter is pending on the server that was started at this time.
    fn pending_on(start: &str) -> Option<PendingRestart> {
        Some(PendingRestart {
            parameters: json!({"x": {}}),
            revision: 0,
            server: started_at(start).postmaster_start_time,
        })
    }

    #[test]
    fn parses_version_numbers() {
        assert_eq!((parse_version("15.18"), parse_version("9.6.24")), (Ok(150_018), Ok(90_624)));
        for invalid in ["", "15", "15.", "15.1.2", "9.6", "15.100", "fifteen.1"] {
            assert!(parse_version(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn unmet_conditions_prevent_a_restart() {
        let snapshot =
            Overview { details: started_at("noon"), pending: pending_on("noon"), ..Overview::default() };
        let unmet = |conditions: &RestartConditions| unmet_condition(conditions, &snapshot).is_some();
        let version = |text: &str| RestartConditions {
            postgres_version: Some(text.into()),
            ..RestartConditions::default()
        };
        assert_eq!(["15.18", "15.19", "16.0"].map(|text| unmet(&version(text))), [true, false, false]);
        let role = |text: &str| RestartConditions { role: Some(text.into()), ..RestartConditions::default() };
        assert_eq!(["primary", "uninitialized"].map(|text| unmet(&role(text))), [true, false]);
        let pending = RestartConditions { restart_pending: true, ..RestartConditions::default() };
        assert!(!unmet(&pending) && unmet_condition(&pending, &Overview::default()).is_some());
        let restarted = Overview { details: started_at("one"), ..snapshot.clone() };
        assert!(unmet_condition(&pending, &restarted).is_some_and(|why| why.contains("not yet reported")));
    }

    #[test]
    fn overdue_or_superseded_restart_is_cancelled() {
        let schedule: Timestamp = "2026-12-21T08:00Z".parse().expect("a time");
        let postmaster_start_time = Some("noon".to_owned());
        let conditions = RestartConditions::default();
        let restart = ScheduledRestart { schedule, postmaster_start_time, conditions };
        let refused = |start: &str, late: i64| {
            let snapshot = Overview { details: started_at(start), ..Overview::default() };
            matches!(
                decide(&restart, &snapshot, schedule + SignedDuration::from_secs(late)),
                Decision::Cancel(_)
            )
        };
        assert_eq!((refused("noon", 30), refused("noon", 31), refused("one", 0)), (false, true, true));
        let unknown = ScheduledRestart { postmaster_start_time: None, ..restart.clone() };
        let snapshot = Overview { details: started_at("noon"), ..Overview::default() };
        assert_eq!(
            decide(&unknown, &snapshot, schedule),
            Decision::Run,
            "PostgreSQL was down at the request"
        );
    }

    #[tokio::test]
    async fn restart_cancelled_while_running_is_not_retried() {
        let dir = std::env::temp_dir().join(format!("primacy-restart-back-{}", std::process::id()));
        fs::create_dir_all(&dir).expect("a directory");
        let (status, _commands) = StatusHandle::new();
        status.details.writer().set(started_at("noon"));
        let restarts = RestartScheduler::load(status, &dir);
        let schedule = Timestamp::now();
        let postmaster_start_time = None;
        let restart =
            ScheduledRestart { schedule, postmaster_start_time, conditions: RestartConditions::default() };
        for cancelled in [false, true] {
            assert!(restarts.schedule(&restart).await.expect("written"));
            assert!(!restarts.schedule(&restart).await.expect("one at a time"));
            assert_eq!(restarts.take_due(Timestamp::now()).await, Some((restart.clone(), None)));
            if cancelled {
                assert_eq!(restarts.cancel().await.expect("removed"), Cancellation::AlreadyStarted);
            }
            assert_eq!(restarts.requeue(restart.clone()).await, !cancelled);
            let left = if cancelled { Cancellation::NotScheduled } else { Cancellation::Cancelled };
            assert_eq!(restarts.cancel().await.expect("removed"), left);
        }
        fs::remove_dir_all(&dir).expect("removed");
    }

    #[tokio::test]
    async fn scheduled_restart_survives_the_agent_and_runs_once() {
        let dir = std::env::temp_dir().join(format!("primacy-restart-{}", std::process::id()));
        fs::create_dir_all(&dir).expect("a directory");
        let conditions = RestartConditions { restart_pending: true, ..RestartConditions::default() };
        let start = Some("noon".to_owned());
        let restart =
            ScheduledRestart { schedule: Timestamp::now(), postmaster_start_time: start, conditions };
        assert!(
            RestartScheduler::load(StatusHandle::new().0, &dir).schedule(&restart).await.expect("written")
        );

        let (status, mut commands) = StatusHandle::new();
        status.details.writer().set(started_at("noon"));
        status.pending.writer().set(pending_on("noon"));
        let next = RestartScheduler::load(status.clone(), &dir);
        assert_eq!(*status.scheduled_restart.get(), Some(restart));
        let running = tokio::spawn(next.clone().run());
        for outcome in [Reply::Busy, Reply::Restarted] {
            let (command, reply, _) = commands.recv().await.expect("a command");
            assert_eq!((command, status.scheduled_restart.get().is_none()), (Command::Restart, true));
            reply.send(outcome).expect("the caller is waiting");
        }
        let lines = status
            .events
            .listen(None, true)
            .expect("a free listener slot")
            .next()
            .await
            .expect("not too slow");
        assert!(lines.is_some_and(|line| line.contains("restarted successfully")));
        running.abort();
        assert_eq!(*RestartScheduler::load(StatusHandle::new().0, &dir).scheduled.get(), None);
        fs::remove_dir_all(&dir).expect("removed");
    }
}
