//! Keeps the WAL archive complete across role changes, in background tasks that no role change waits for.
//!
//! PostgreSQL archives the leader's current timeline. These tasks archive everything else that a restore needs,
//! following the decisions of [`primacy_core::archive`].

mod histories;
mod retention;
mod state;
mod status;
mod survey;
mod unblock;
mod upload;

pub use histories::highest_used;
pub use state::record_adoption;
pub use status::Status;

use crate::status::StatusHandle;
use crate::store::directory::Directory;
use primacy_core::{Epoch, Name};
use primacy_postgres::{Error, Instant, Postgres};
use state::State;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use survey::Survey;

/// The interval at which each task looks for work.
const TICK: Duration = Duration::from_millis(500);

/// The deadline for a query, or for reading the configuration.
fn query_deadline() -> Instant {
    Instant::now() + Duration::from_secs(5)
}

/// The deadline for fetching one file from the archive.
fn lookup_deadline() -> Instant {
    Instant::now() + Duration::from_secs(30)
}

/// A handle on the tasks.
#[derive(Clone)]
pub struct Archiver {
    me: Name,
    postgres: Postgres,
    board: StatusHandle,
    directory: Directory,
    state: Arc<Mutex<State>>,
}

impl Archiver {
    /// Starts the tasks. They end with the runtime.
    pub fn start(postgres: Postgres, board: StatusHandle, directory: Directory) -> Archiver {
        let me = postgres.settings().name.as_str().into();
        let state = Arc::new(Mutex::new(State::load(&postgres)));
        let archiver = Archiver { me, postgres, board, directory, state };
        tokio::spawn(archiver.clone().survey_files());
        tokio::spawn(archiver.clone().retain_wal());
        tokio::spawn(archiver.clone().upload_files());
        tokio::spawn(archiver.clone().upload_histories());
        tokio::spawn(archiver.clone().end_holds());
        tokio::spawn(archiver.clone().watch_timelines());
        tokio::spawn(archiver.clone().watch_archiver());
        archiver
    }

    /// Lets PostgreSQL archive the timeline of this activated leader: now, or once `latest` resolves to it.
    pub async fn open(&self, by: Instant) -> Result<(), Error> {
        let timeline = self.board.lock().node.as_ref().map(|node| node.view().epoch()).unwrap_or_default();
        let may_open = self.state().may_open(timeline);
        self.state().hold = (!may_open).then(|| (timeline, Instant::now()));
        if may_open { self.postgres.open_archive(by).await } else { Ok(()) }
    }

    /// Never held across an await, or together with the board.
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The latest survey, unless the data directory or the role has changed since.
    fn current(&self) -> Option<Arc<Survey>> {
        let survey = self.state().survey.clone()?;
        let seen = self.board.lock();
        let node = seen.node.as_ref().filter(|_| seen.activity.is_none())?;
        survey.describes(node).then_some(survey)
    }

    /// Waits one tick, and then until there is a current survey.
    async fn next_survey(&self) -> Arc<Survey> {
        loop {
            tokio::time::sleep(TICK).await;
            if let Some(survey) = self.current() {
                return survey;
            }
        }
    }

    /// Whether this member is the activated leader of `timeline`.
    fn leads(&self, timeline: Epoch) -> bool {
        self.board.lock().node.as_ref().is_some_and(|node| survey::leads(node, timeline))
    }
}
