//! The agent's persistent sessions. They keep working when a lock, a limit or `NOLOGIN` prevents new ones.
//!
//! Statements and connection attempts run in their own tasks, so a caller that gives up loses no session. An attempt is never
//! abandoned, and there is at most one per database: a backend that waits for a lock does not notice that its client has left.

use crate::error::Error;
use crate::sql::row::Row;
use crate::sql::session::{Libraries, Repeat, Session, SessionConfig, SqlError};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// The default template of `CREATE DATABASE`.
pub(crate) const TEMPLATE: &str = "template1";

/// The number of sessions kept open, so that probes continue while one session runs `CHECKPOINT`.
const KEPT: usize = 2;
/// The limit on sessions and pending connection attempts together.
const OPEN_MAX: usize = 4;
/// How long SQL is waited for where there is an alternative, such as files, signals or another database.
const BRIEF: Duration = Duration::from_millis(800);
/// The longest wait for a session.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a busy session is waited for before another one is opened.
const QUEUE_TIME: Duration = Duration::from_millis(50);
/// A session that has not answered this long after the deadline is closed.
const ANSWER_GRACE: Duration = Duration::from_secs(30);
/// The pause after a failed attempt to open a session that no statement needs yet.
const REFILL_PAUSE: Duration = Duration::from_secs(60);
/// How long a session on the template database is kept. It blocks `CREATE DATABASE`.
const TEMPLATE_TIME: Duration = Duration::from_millis(300);

/// The server that a [`Pool`] connects to.
pub(crate) trait Target {
    /// The preferred database.
    fn configured_database(&self) -> String;
    /// The databases to try, in order.
    fn databases(&self) -> Vec<String>;
    /// The parameters of a connection to `database`.
    fn session_config(&self, database: &str, libraries: Libraries) -> SessionConfig;
}

#[derive(Debug, Default)]
pub(crate) struct Pool {
    state: Mutex<State>,
    changed: Notify,
    /// Held while `CHECKPOINT` runs, so that abandoned requests do not occupy every session.
    pub(crate) checkpoint: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug, Default)]
struct State {
    /// The idle sessions. They are used in rotation, so that each keeps its catalog caches filled.
    idle: VecDeque<Pooled>,
    busy: usize,
    /// When each pending attempt began, by database.
    connecting: BTreeMap<String, Instant>,
    /// When and why the last attempt failed, by database.
    failed: BTreeMap<String, (Instant, SqlError)>,
    /// Sessions opened before this time are not kept.
    cleared: Option<Instant>,
}

#[derive(Debug)]
struct Pooled {
    session: Session,
    database: String,
    /// The database is not the configured one.
    fallback: bool,
    opened: Instant,
}

impl State {
    fn sessions(&self) -> usize {
        self.idle.len() + self.busy
    }

    fn prune(&mut self) {
        self.idle.retain(|pooled| {
            let expired = pooled.database == TEMPLATE && pooled.opened.elapsed() >= TEMPLATE_TIME;
            !expired && !pooled.session.is_closed() && Some(pooled.opened) > self.cleared
        });
        if self.idle.iter().any(|pooled| !pooled.fallback) {
            self.idle.retain(|pooled| !pooled.fallback);
        }
        self.idle.truncate(KEPT);
    }

    /// The database to connect to for a caller that has waited `since`; `None` if the caller should keep waiting.
    fn choose(&self, databases: Vec<String>, since: Instant) -> Result<Option<String>, SqlError> {
        let mut first_error = None;
        for database in databases {
            match (self.connecting.get(&database), self.failed.get(&database)) {
                (_, Some((at, error))) if *at >= since => {
                    first_error.get_or_insert(error);
                    if !error.depends_on_database() {
                        break;
                    }
                }
                (Some(began), _) if began.elapsed() < BRIEF => return Ok(None),
                (Some(_), _) => {}
                (None, _) => return Ok(Some(database)),
            }
        }
        first_error.filter(|_| self.busy == 0).map_or(Ok(None), |error| Err(error.clone()))
    }
}

impl Pool {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state();
        change(&mut state);
        state.prune();
        self.changed.notify_waiters();
    }

    /// Closes the idle sessions now, and the others when their statements end.
    pub(crate) fn clear(&self) {
        self.update(|state| state.cleared = Some(Instant::now()));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.state().sessions() == 0
    }

    /// Shortens `deadline` to [`BRIEF`], or to the present if connection attempts are known to be blocked.
    pub(crate) fn brief_deadline(&self, deadline: Instant) -> Instant {
        let state = self.state();
        let blocked = state.connecting.values().filter(|began| began.elapsed() >= BRIEF).count();
        let wait = if state.sessions() == 0 && blocked > 1 { Duration::ZERO } else { BRIEF };
        deadline.min(Instant::now() + wait)
    }

    /// Runs a script in one of the sessions. The server cancels it shortly after the deadline.
    pub(crate) async fn run(
        self: &Arc<Self>,
        target: &impl Target,
        what: &'static str,
        (script, repeat): (&str, Repeat),
        deadline: Instant,
    ) -> Result<Option<Row>, Error> {
        let acquire_deadline = deadline.min(Instant::now() + ACQUIRE_TIMEOUT);
        while Instant::now() < acquire_deadline {
            let Ok(acquired) = timeout_at(acquire_deadline, self.acquire(target)).await else { break };
            let pooled = acquired.map_err(|error| error.during(what))?;
            let pool = Arc::clone(self);
            let script = script.to_owned();
            let statement = tokio::spawn(async move {
                let answer =
                    timeout_at(deadline + ANSWER_GRACE, pooled.session.run(&script, repeat, deadline)).await;
                let answer = answer.ok().flatten();
                pool.update(|state| {
                    state.busy -= 1;
                    state.idle.extend(answer.is_some().then_some(pooled));
                });
                answer
            });
            if let Ok(Ok(Some(answer))) = timeout_at(deadline, statement).await {
                return answer.map_err(|error| error.during(what));
            }
        }
        Err(Error::TimedOut(what))
    }

    async fn acquire(self: &Arc<Self>, target: &impl Target) -> Result<Pooled, SqlError> {
        let since = Instant::now();
        loop {
            let changed = self.changed.notified();
            if let Some(pooled) = self.try_acquire(target, since)? {
                return Ok(pooled);
            }
            timeout(QUEUE_TIME, changed).await.unwrap_or_default();
        }
    }

    fn try_acquire(
        self: &Arc<Self>,
        target: &impl Target,
        since: Instant,
    ) -> Result<Option<Pooled>, SqlError> {
        let mut state = self.state();
        state.prune();
        if let Some(pooled) = state.idle.pop_front() {
            state.busy += 1;
            let second = (state.sessions() < KEPT).then(|| pooled.database.clone());
            for database in second.into_iter().chain(pooled.fallback.then(|| target.configured_database())) {
                let due = state.failed.get(&database).is_none_or(|(at, _)| at.elapsed() >= REFILL_PAUSE);
                if due && database != TEMPLATE {
                    self.connect(target, &mut state, database);
                }
            }
            return Ok(Some(pooled));
        }
        if (state.busy < KEPT || since.elapsed() >= QUEUE_TIME)
            && let Some(database) = state.choose(target.databases(), since)?
        {
            self.connect(target, &mut state, database);
        }
        Ok(None)
    }

    fn connect(self: &Arc<Self>, target: &impl Target, state: &mut State, database: String) {
        if state.connecting.contains_key(&database) || state.sessions() + state.connecting.len() >= OPEN_MAX {
            return;
        }
        state.connecting.insert(database.clone(), Instant::now());
        let pool = Arc::clone(self);
        let config = target.session_config(&database, Libraries::Skip);
        let fallback = database != target.configured_database();
        tokio::spawn(async move {
            let connected = Session::connect(&config).await;
            pool.update(|state| {
                state.connecting.remove(&database);
                state.failed.remove(&database);
                let now = Instant::now();
                match connected {
                    Ok(session) => state.idle.push_back(Pooled { session, database, fallback, opened: now }),
                    Err(error) => drop(state.failed.insert(database, (now, error))),
                }
            });
            sleep(TEMPLATE_TIME).await;
            pool.state().prune();
        });
    }
}
