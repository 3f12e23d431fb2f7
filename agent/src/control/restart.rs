//! A restart of PostgreSQL that a person wants: now or at a time to come, and only under some conditions.
//!
//! One for later is kept beside the data, as another agent may have begun by then. It is tried until it is late, and dropped if
//! PostgreSQL was started anew meanwhile.

use crate::host::clock::now;
use crate::patroni;
use crate::status::{StatusHandle, StatusSnapshot};
use jiff::{SignedDuration, Timestamp};
use primacy_core::effect::Reply;
use primacy_core::{Command, Node, Role};
use primacy_postgres::{files, format};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// The file in the run directory that holds a scheduled restart.
pub const FILE: &str = "restart.json";

/// Between two looks at the calendar.
const LOOK: Duration = Duration::from_millis(500);

/// Nobody counts on one any more that is later than this.
const LATE: SignedDuration = SignedDuration::from_secs(30);

/// What has to be so; else nothing is restarted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conditions {
    /// `primary` or `replica`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// PostgreSQL runs by an older version than this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub postgres_version: Option<String>,
    /// Some setting waits for it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restart_pending: bool,
}

/// One at a time to come, as Patroni's tools expect it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scheduled {
    /// When.
    pub schedule: Timestamp,
    /// Since when PostgreSQL ran when it was asked for.
    pub postmaster_start_time: Option<String>,
    /// See [`Conditions`].
    #[serde(flatten)]
    pub conditions: Conditions,
}

impl Conditions {
    /// What isn't as it has to be, if anything.
    pub fn unmet(&self, seen: &StatusSnapshot) -> Option<&'static str> {
        // Also of one that is down.
        let leads = seen.node.as_ref().is_some_and(|node| matches!(node.role(), Role::Primary(_)));
        let role = if leads { "primary" } else { patroni::role(seen, now()) };
        let older = |wanted: &String| seen.details.server_version < version(wanted).ok();
        if self.role.as_ref().is_some_and(|wanted| wanted != role) {
            Some("it has another role")
        } else if !self.postgres_version.as_ref().is_none_or(older) {
            Some("it doesn't run by an older version")
        } else if self.restart_pending && seen.pending_restart.is_none() {
            Some("nobody knows yet whether a setting waits for it")
        } else if self.restart_pending && seen.waits_for_restart().is_none() {
            Some("no setting waits for it")
        } else {
            None
        }
    }
}

/// PostgreSQL's number of a version such as `15.18` or `9.6.24`: 150018 or 90624.
///
/// # Errors
/// If it is none.
pub fn version(text: &str) -> Result<u32, String> {
    let numbers: Option<Vec<u32>> =
        text.split('.').map(|part| part.parse().ok().filter(|n| *n < 100)).collect();
    match numbers.as_deref() {
        Some([major, minor]) if *major >= 10 => Ok(major * 10_000 + minor),
        Some([major, middle, minor]) if *major < 10 => Ok(major * 10_000 + middle * 100 + minor),
        _ => Err(format!("{text:?} is no version of PostgreSQL, such as 15.18")),
    }
}

/// What is to be restarted, and when.
#[derive(Clone)]
pub struct Restarts {
    /// See [`StatusHandle`].
    pub board: StatusHandle,
    file: PathBuf,
    /// Held while one is planned or forgotten: the file and the board say the same then.
    alone: Arc<Mutex<()>>,
}

/// What there was to forget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Forgotten {
    /// One at a time to come.
    Planned,
    /// One whose time has come just now. It isn't tried again.
    Begun,
    /// None.
    Nothing,
}

impl Restarts {
    /// Goes on with what an earlier agent was asked for.
    pub fn begin(board: StatusHandle, run_dir: &Path) -> Restarts {
        let file = run_dir.join(FILE);
        let kept = fs::read(&file).ok().and_then(|text| format::decode(&text).ok());
        board.lock().scheduled_restart = kept;
        Restarts { board, file, alone: Arc::default() }
    }

    /// Plans one, and says whether there was none yet.
    ///
    /// # Errors
    /// It can't be written, and all is as it was.
    pub async fn plan(&self, one: &Scheduled) -> anyhow::Result<bool> {
        let _alone = self.alone.lock().await;
        if self.board.lock().scheduled_restart.is_some() {
            return Ok(false);
        }
        files::write(self.file.clone(), format::encode(one)?).await?;
        self.board.lock().scheduled_restart = Some(one.clone());
        Ok(true)
    }

    /// Takes it away, and says what it was.
    ///
    /// # Errors
    /// Another agent might still find it.
    pub async fn forget(&self) -> io::Result<Forgotten> {
        let _alone = self.alone.lock().await;
        let kept = self.remove().await?;
        let planned = self.board.lock().scheduled_restart.take();
        Ok(match planned {
            Some(_) => Forgotten::Planned,
            None if kept => Forgotten::Begun,
            None => Forgotten::Nothing,
        })
    }

    /// Removes its file, and says whether there was one.
    async fn remove(&self) -> io::Result<bool> {
        let file = self.file.clone();
        match spawn_blocking(move || fs::remove_file(file)).await? {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            removed => removed.map(|()| true),
        }
    }

    /// Begins each one in time, for as long as the agent lives.
    pub async fn run(self) {
        let mut before = String::new();
        loop {
            sleep(LOOK).await;
            let Some((one, refusal)) = self.take_due(Timestamp::now()) else { continue };
            let outcome = match refusal {
                Some(why) => format!("{before}not begun: {why}"),
                None => match begin(&self.board).await {
                    Ok(done) => done,
                    Err(why) => {
                        if self.put_back(one).await {
                            before = format!("{why}; ");
                        }
                        continue;
                    }
                },
            };
            before.clear();
            self.clean_up().await;
            let sentence = format!("the restart planned for {}: {outcome}", one.schedule);
            tracing::info!("{sentence}");
            self.board.events.emit("planned", &sentence, &json!({}));
        }
    }

    /// The one whose time has come, and why it can't be begun, if so. Its file stays until it is done.
    fn take_due(&self, now: Timestamp) -> Option<(Scheduled, Option<&'static str>)> {
        let mut seen = self.board.lock();
        // An agent that has just begun, or a PostgreSQL that hasn't answered, will say since when it runs, and what waits.
        let starts = seen.details.postmaster_start_time.is_some();
        let waits = seen.pending_restart.is_some();
        let is_known = |one: &Scheduled| starts && (waits || !one.conditions.restart_pending);
        let due = |one: &mut Scheduled| one.schedule <= now && (is_known(one) || one.is_late(now));
        let one = seen.scheduled_restart.take_if(due)?;
        let refusal = one.refusal(&seen, now);
        Some((one, refusal))
    }

    /// It is tried once more, unless somebody has taken it back meanwhile, or planned another one.
    async fn put_back(&self, one: Scheduled) -> bool {
        let _alone = self.alone.lock().await;
        let file = self.file.clone();
        let kept = spawn_blocking(move || file.exists()).await.unwrap_or_default();
        let mut seen = self.board.lock();
        let wanted = kept && seen.scheduled_restart.is_none();
        if wanted {
            seen.scheduled_restart = Some(one);
        }
        wanted
    }

    /// Nothing is planned any more, unless somebody has planned another one meanwhile.
    async fn clean_up(&self) {
        let _alone = self.alone.lock().await;
        let planned = self.board.lock().scheduled_restart.is_some();
        if !planned {
            // Another agent that finds it sees that PostgreSQL was started anew.
            let _ = self.remove().await;
        }
    }
}

/// Has PostgreSQL restarted, and says what came of it, in Patroni's words as far as it has some.
///
/// # Errors
/// It wasn't, or nobody knows.
pub async fn begin(board: &StatusHandle) -> Result<String, String> {
    let why = match board.command(Command::Restart).await {
        Some(Reply::Restarted) => {
            board.lock().pending_restart = Some(Value::Null);
            return Ok("restarted successfully".to_owned());
        }
        Some(Reply::NotStarted(why)) => format!("restart failed: {why}"),
        Some(Reply::NoStore) => {
            "etcd doesn't answer: in a pause a primary can be restarted only while it does".to_owned()
        }
        Some(Reply::Refused(_)) => match board.lock().node.as_ref().and_then(Node::needs_operator) {
            Some(why) => format!("this member needs an operator: {why}"),
            None => {
                "its copy has left the cluster's history: end the pause, and it is brought back".to_owned()
            }
        },
        Some(Reply::Busy) => "something else is under way here: see /patroni, and ask again".to_owned(),
        Some(_) => "restart status unknown: something else came in between, see /patroni".to_owned(),
        None => "the agent is about to exit".to_owned(),
    };
    Err(why)
}

impl Scheduled {
    fn is_late(&self, now: Timestamp) -> bool {
        now.duration_since(self.schedule) > LATE
    }

    /// Why it is dropped, if so.
    fn refusal(&self, seen: &StatusSnapshot, now: Timestamp) -> Option<&'static str> {
        let start = seen.details.postmaster_start_time.as_ref().map(|start| &start.text);
        if self.is_late(now) {
            Some("nobody could begin it then")
        } else if start.zip(self.postmaster_start_time.as_ref()).is_some_and(|(now, then)| now != then) {
            Some("PostgreSQL was stopped or started since")
        } else if seen.node.as_ref().is_some_and(Node::is_paused) {
            Some("there is a pause")
        } else {
            self.conditions.unmet(seen)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::Details;
    use primacy_postgres::Moment;

    fn since(text: &str) -> Details {
        let start = Moment { text: text.to_owned(), microseconds: 0 };
        Details { server_version: Some(150_018), postmaster_start_time: Some(start), ..Details::default() }
    }

    #[test]
    fn versions_are_numbers_as_postgresql_has_them() {
        assert_eq!((version("15.18"), version("9.6.24")), (Ok(150_018), Ok(90_624)));
        for wrong in ["", "15", "15.", "15.1.2", "9.6", "15.100", "fifteen.1"] {
            assert!(version(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn nothing_is_restarted_that_is_not_as_was_said() {
        let seen = StatusSnapshot {
            details: since("noon"),
            pending_restart: Some(json!({"x": {}})),
            ..StatusSnapshot::default()
        };
        let unmet = |conditions: &Conditions| conditions.unmet(&seen).is_some();
        let version =
            |text: &str| Conditions { postgres_version: Some(text.into()), ..Conditions::default() };
        assert_eq!(["15.18", "15.19", "16.0"].map(|text| unmet(&version(text))), [true, false, false]);
        let role = |text: &str| Conditions { role: Some(text.into()), ..Conditions::default() };
        assert_eq!(["primary", "uninitialized"].map(|text| unmet(&role(text))), [true, false]);
        let pending = Conditions { restart_pending: true, ..Conditions::default() };
        assert!(!unmet(&pending) && pending.unmet(&StatusSnapshot::default()).is_some());
    }

    #[test]
    fn one_that_is_late_or_was_overtaken_is_dropped() {
        let schedule: Timestamp = "2026-12-21T08:00Z".parse().expect("a time");
        let (postmaster_start_time, conditions) = (Some("noon".to_owned()), Conditions::default());
        let one = Scheduled { schedule, postmaster_start_time, conditions };
        let refused = |start: &str, late: i64| {
            let seen = StatusSnapshot { details: since(start), ..StatusSnapshot::default() };
            one.refusal(&seen, schedule + SignedDuration::from_secs(late)).is_some()
        };
        assert_eq!((refused("noon", 30), refused("noon", 31), refused("one", 0)), (false, true, true));
        let unknown = Scheduled { postmaster_start_time: None, ..one.clone() };
        let seen = StatusSnapshot { details: since("noon"), ..StatusSnapshot::default() };
        assert_eq!(unknown.refusal(&seen, schedule), None, "it was down when that was asked for");
    }

    #[tokio::test]
    async fn one_that_is_taken_back_while_it_is_begun_does_not_come_back() {
        let dir = std::env::temp_dir().join(format!("primacy-restart-back-{}", std::process::id()));
        fs::create_dir_all(&dir).expect("a folder");
        let (board, _commands) = StatusHandle::new();
        board.lock().details = since("noon");
        let restarts = Restarts::begin(board, &dir);
        let (schedule, postmaster_start_time) = (Timestamp::now(), None);
        let one = Scheduled { schedule, postmaster_start_time, conditions: Conditions::default() };
        for taken_back in [false, true] {
            assert!(restarts.plan(&one).await.expect("written"));
            assert!(!restarts.plan(&one).await.expect("one at a time"));
            assert_eq!(restarts.take_due(Timestamp::now()), Some((one.clone(), None)));
            if taken_back {
                assert_eq!(restarts.forget().await.expect("removed"), Forgotten::Begun);
            }
            assert_eq!(restarts.put_back(one.clone()).await, !taken_back);
            let left = if taken_back { Forgotten::Nothing } else { Forgotten::Planned };
            assert_eq!(restarts.forget().await.expect("removed"), left);
        }
        fs::remove_dir_all(&dir).expect("removed");
    }

    #[tokio::test]
    async fn one_for_later_outlives_the_agent_and_is_begun_once() {
        let dir = std::env::temp_dir().join(format!("primacy-restart-{}", std::process::id()));
        fs::create_dir_all(&dir).expect("a folder");
        let conditions = Conditions { restart_pending: true, ..Conditions::default() };
        let start = Some("noon".to_owned());
        let one = Scheduled { schedule: Timestamp::now(), postmaster_start_time: start, conditions };
        assert!(Restarts::begin(StatusHandle::new().0, &dir).plan(&one).await.expect("written"));

        let (board, mut commands) = StatusHandle::new();
        *board.lock() = StatusSnapshot {
            details: since("noon"),
            pending_restart: Some(json!({"x": {}})),
            ..StatusSnapshot::default()
        };
        let next = Restarts::begin(board.clone(), &dir);
        assert_eq!(board.lock().scheduled_restart, Some(one));
        let running = tokio::spawn(next.clone().run());
        for outcome in [Reply::Busy, Reply::Restarted] {
            let (command, reply) = commands.recv().await.expect("a command");
            assert_eq!((command, board.lock().scheduled_restart.is_none()), (Command::Restart, true));
            reply.send(outcome).expect("somebody waits");
        }
        let told = board.events.listen(None, true).expect("room").next().await.expect("not too slow");
        assert!(told.is_some_and(|line| line.contains("restarted successfully")));
        running.abort();
        assert_eq!(Restarts::begin(StatusHandle::new().0, &dir).board.lock().scheduled_restart, None);
        fs::remove_dir_all(&dir).expect("removed");
    }
}
