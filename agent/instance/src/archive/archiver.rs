//! The handle that all archive tasks share.

use super::state::State;
use super::survey::{self, Survey};
use crate::context::Context;
use primacy_core::{Epoch, Finding, Input, Name};
use primacy_member::host::clock::tick;
use primacy_member::status::archive::{ArchiveStatus, PromotedSite};
use primacy_member::status::{StatusHandle, Writer};
use primacy_postgres::{Error, Instant, Postgres};
use primacy_store::records::directory::Directory;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;

/// The interval at which each task checks for work.
pub(super) const TICK: Duration = Duration::from_millis(500);

/// The deadline for a query, or for reading the configuration.
pub(super) fn query_deadline() -> Instant {
    Instant::now() + Duration::from_secs(5)
}

/// The deadline for fetching one file from the archive.
pub(super) fn lookup_deadline() -> Instant {
    Instant::now() + Duration::from_secs(30)
}

/// A handle on the archive tasks and their shared state.
#[derive(Clone)]
pub(crate) struct Archiver {
    pub(super) me: Name,
    pub(super) postgres: Postgres,
    pub(super) status: StatusHandle,
    pub(super) directory: Directory,
    pub(super) published: Arc<Writer<Option<ArchiveStatus>>>,
    pub(super) archived_timeline: Arc<Writer<Epoch>>,
    /// The last timeline for which PostgreSQL's archiver was enabled.
    opened: Arc<Writer<Epoch>>,
    pub(super) promoted_site: Arc<Writer<Option<PromotedSite>>>,
    state: Arc<Mutex<State>>,
    /// Notified after each survey. There are none while archiving is off.
    pub(super) surveyed: Arc<Notify>,
    /// Notified when PostgreSQL's archiver is held back.
    pub(super) held: Arc<Notify>,
}

impl Archiver {
    /// Loads the state from the run directory.
    pub(super) fn new(ctx: &Context) -> Archiver {
        let postgres = ctx.postgres.clone();
        let status = ctx.status.clone();
        let directory = ctx.directory.clone();
        let mut state = State::load(&postgres);
        let site = state.persistent.promoted_site.take();
        let state = Arc::new(Mutex::new(state));
        let archiver = Archiver {
            me: ctx.settings().name.clone(),
            published: Arc::new(status.archive.writer()),
            archived_timeline: Arc::new(status.archived_timeline.writer()),
            opened: Arc::new(status.archiver_opened.writer()),
            promoted_site: Arc::new(status.promoted_site.writer()),
            postgres,
            status,
            directory,
            state,
            surveyed: Arc::default(),
            held: Arc::default(),
        };
        archiver.set_promoted_site(site);
        archiver
    }

    /// Publishes the promotion of another site, and tells the node.
    pub(super) fn set_promoted_site(&self, site: Option<PromotedSite>) {
        if self.promoted_site.set(site).is_some() != site.is_some() {
            self.status.tell(Input::Found(Finding::OtherSitePromoted(site.is_some())));
        }
    }

    /// Enables PostgreSQL's archiver on a new leader. It is held back until the timeline's number is known to
    /// be unused in the archive, and `recovery_target_timeline = latest` finds the timeline there.
    pub(crate) async fn open(&self, by: Instant) -> Result<(), Error> {
        let timeline = self.status.node().map(|node| node.view().epoch()).unwrap_or_default();
        let may_open = self.state().may_open(timeline);
        self.state().hold = (!may_open).then(|| (timeline, Instant::now()));
        self.held.notify_one();
        if may_open { self.enable(timeline, by).await } else { Ok(()) }
    }

    pub(super) async fn enable(&self, timeline: Epoch, by: Instant) -> Result<(), Error> {
        self.postgres.enable_archiving(by).await?;
        self.opened.set(timeline);
        Ok(())
    }

    /// Locks the shared state. Never hold the lock across an await.
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The latest survey of the local WAL files, unless the data directory or the role has changed since.
    pub(super) fn current(&self) -> Option<Arc<Survey>> {
        let survey = self.state().survey.clone()?;
        survey.describes(&*self.status.idle_node()?).then_some(survey)
    }

    /// Waits one tick, and then until there is a current survey.
    pub(super) async fn next_survey(&self) -> Arc<Survey> {
        loop {
            if self.state().survey.is_none() {
                self.surveyed.notified().await;
            } else {
                tick(TICK).await;
            }
            if let Some(survey) = self.current() {
                return survey;
            }
        }
    }

    /// Whether this member is the activated leader of `timeline`.
    pub(super) fn leads(&self, timeline: Epoch) -> bool {
        self.status.node_is(|node| survey::leads(node, timeline))
    }
}
