//! The agent's thread for backups. A repository that hangs blocks only this thread.
//!
//! One loop owns the [`State`]. Whenever the settings, the store, the node or the state have changed, and
//! once a second for the schedules, it cancels the jobs that no longer apply, starts those that are due, and
//! publishes the report. A job gets copies of what it needs, and sends its results back as [`Event`]s.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `thread` | pgBackRest's configuration, and the start of the thread |
//! | `state` | what the loop knows, and the events that change it |
//! | `context` | what all jobs share: reading the repository, and storing a result |
//! | `primary` | the primary's job: the stanza and the backups |
//! | `checks` | the jobs that show whether the cluster can be recovered |

mod checks;
mod context;
mod primary;
mod state;
mod thread;

pub use thread::Backups;

use super::schedule;
use crate::backup::jobs::Queue;
use crate::backup::report::{OwnReport, Report, Results};
use crate::handles::Handles;
use checks::{Check, Listed};
use context::Context;
use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use primacy_core::Role;
use primacy_member::host::clock::{now, tick};
use primacy_member::settings::Settings;
use primacy_member::status::Writer;
use primacy_postgres::Postgres;
use state::{Event, State};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

/// How often the schedules are looked at if nothing changes.
const SCHEDULE_INTERVAL: Duration = Duration::from_secs(1);
/// How often a member reads a working repository.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
/// The pause after a failed attempt to read or to prepare the repository, or to start the thread.
const RETRY_DELAY: Duration = Duration::from_secs(15);
/// The pause after any other job, which may have found that it cannot begin yet.
const JOB_PAUSE: Duration = Duration::from_millis(750);

/// The present time, in seconds since 1970.
fn seconds() -> i64 {
    jiff::Timestamp::now().as_second()
}

/// One kind of job, of which one runs at a time. The job returns the pause that is to follow it.
#[derive(Default)]
struct Slot {
    job: Option<LocalBoxFuture<'static, Duration>>,
    paused_until: Option<Instant>,
}

impl Slot {
    fn is_free(&self) -> bool {
        self.job.is_none() && self.paused_until.is_none()
    }

    fn start(&mut self, job: impl Future<Output = Duration> + 'static) {
        self.job = Some(job.boxed_local());
    }

    /// Runs the job or waits for the end of the pause, and returns when that has ended. It can be interrupted
    /// and called again.
    async fn advance(&mut self) {
        if let Some(job) = &mut self.job {
            let pause = job.await;
            self.job = None;
            self.paused_until = Some(Instant::now() + pause);
        } else if let Some(end) = self.paused_until {
            sleep_until(end).await;
            self.paused_until = None;
        } else {
            std::future::pending().await
        }
    }
}

/// The changes after which the repository is read again at once.
#[derive(PartialEq)]
struct ReadFor {
    backup_ended: i64,
    request_answered: u64,
    /// The number of changes of the settings.
    settings: u64,
}

/// The work for one stanza. Dropping it cancels its jobs.
struct Worker {
    context: Context,
    events: mpsc::UnboundedReceiver<Event>,
    state: State,
    settings_changes: u64,
    read: Slot,
    read_for: Option<ReadFor>,
    lead: Slot,
    /// The epoch in which the job in `lead` was started.
    lead_epoch: Option<u32>,
    listing: Slot,
    listed: Option<Listed>,
    verification: Slot,
    checksums: Slot,
}

/// Runs until the agent exits. `configured` has the settings for which pgBackRest's configuration has been
/// written, and `sessions` is the runtime to which the agent's SQL sessions belong.
async fn run(
    agent: Handles,
    postgres: Postgres,
    sessions: Handle,
    mut configured: watch::Receiver<Arc<Settings>>,
    report: OwnReport,
) {
    let topic = report.writer();
    let mut store = agent.directory.subscribe();
    let mut node = agent.status.node_changed.subscribe();
    let mut worker: Option<Worker> = None;
    loop {
        let settings = configured.borrow_and_update().clone();
        worker = Worker::for_settings(worker, &agent, &postgres, &sessions, settings);
        match &mut worker {
            Some(worker) => worker.step(&topic),
            None => {
                topic.set(None);
            }
        }
        let is_set_up = worker.is_some();
        tokio::select! {
            changed = configured.changed() => {
                if changed.is_err() {
                    return;
                }
            }
            () = async { worker.as_mut().expect("backups are set up").advance().await }, if is_set_up => {}
            Ok(()) = store.changed(), if is_set_up => {}
            Ok(()) = node.changed(), if is_set_up => {}
            () = tick(SCHEDULE_INTERVAL), if is_set_up => {}
        }
    }
}

impl Worker {
    /// Keeps the worker `before` unless the `settings` name another stanza or repository, or none.
    fn for_settings(
        before: Option<Worker>,
        agent: &Handles,
        postgres: &Postgres,
        sessions: &Handle,
        settings: Arc<Settings>,
    ) -> Option<Worker> {
        if before.as_ref().is_some_and(|worker| Arc::ptr_eq(&worker.context.settings, &settings)) {
            return before;
        }
        let backup = settings.backup.clone()?;
        if let Some(mut worker) =
            before.filter(|worker| worker.context.backup.location() == backup.location())
        {
            worker.context.settings = settings;
            worker.context.backup = backup;
            worker.settings_changes += 1;
            return Some(worker);
        }
        let (sender, events) = mpsc::unbounded_channel();
        let context = Context {
            agent: agent.clone(),
            postgres: postgres.clone(),
            sessions: sessions.clone(),
            settings,
            backup,
            events: sender,
        };
        Some(Worker {
            context,
            events,
            state: State::default(),
            settings_changes: 0,
            read: Slot::default(),
            read_for: None,
            lead: Slot::default(),
            lead_epoch: None,
            listing: Slot::default(),
            listed: None,
            verification: Slot::default(),
            checksums: Slot::default(),
        })
    }

    /// Runs the jobs until one of them sends an event or ends, or a pause ends.
    async fn advance(&mut self) {
        tokio::select! {
            Some(event) = self.events.recv() => self.state.apply(event),
            () = self.read.advance() => {}
            () = self.lead.advance() => {}
            () = self.listing.advance() => {}
            () = self.verification.advance() => {}
            () = self.checksums.advance() => {}
        }
    }

    fn step(&mut self, topic: &Writer<Option<Report>>) {
        // Jobs run only in `advance`, so no event of a job that is cancelled below arrives later.
        while let Ok(event) = self.events.try_recv() {
            self.state.apply(event);
        }
        let epoch = self.epoch();
        self.schedule_read();
        self.schedule_lead(epoch);
        self.schedule_listing(epoch);
        self.schedule_checks();
        topic.set(Some(self.report()));
    }

    /// The epoch in which this member leads. `is_primary` would not do, because it lapses briefly when the
    /// load of a backup delays a heartbeat.
    fn epoch(&self) -> Option<u32> {
        let node = self.context.agent.status.node()?;
        matches!(node.role(), Role::Primary(_)).then(|| node.view().epoch().0)
    }

    /// Reads the repository at intervals, after each backup and after each change of the settings.
    fn schedule_read(&mut self) {
        let record = self.context.record(Queue::Backups);
        let wanted = ReadFor {
            backup_ended: record.ended,
            request_answered: record.answered,
            settings: self.settings_changes,
        };
        if self.read_for.as_ref() != Some(&wanted) {
            self.read.paused_until = None;
        }
        if self.read.is_free() {
            self.read_for = Some(wanted);
            let context = self.context.clone();
            self.read.start(async move {
                if context.read_repository().await.is_ok() { REFRESH_INTERVAL } else { RETRY_DELAY }
            });
        }
    }

    /// On the primary, maintains the stanza and takes the backups.
    fn schedule_lead(&mut self, epoch: Option<u32>) {
        if epoch != self.lead_epoch {
            self.lead_epoch = epoch;
            self.lead = Slot::default();
            self.state.report.waits = None;
            if self.state.report.progress.take().is_some() {
                tracing::info!(
                    "cancelled the backup, because this server has stopped being the primary; the next \
                     primary repeats it"
                );
            }
        }
        let Some(epoch) = epoch else { return };
        if !self.lead.is_free() || !self.is_ready() {
            return;
        }
        primary::end_bootstrap(&self.context);
        if let Some(work) = primary::Work::due(&self.context, &self.state, epoch) {
            self.lead.start(async move {
                work.run().await;
                JOB_PAUSE
            });
        }
    }

    /// Whether a backup can begin: this server is the primary, with the stored settings, and the repository
    /// has been read.
    fn is_ready(&self) -> bool {
        let Handles { status, directory, settings, .. } = &self.context.agent;
        let applied = *status.config_revision.borrow();
        let is_applied = directory.get().dynamic.as_ref().is_some_and(|stored| stored.revision <= applied);
        let is_configured = Arc::ptr_eq(&settings.get(), &self.context.settings);
        let is_primary = status.node_is(|node| node.is_primary(now()) && !node.is_stopping_postgres());
        is_primary && is_applied && is_configured && self.state.report.is_checked
    }

    /// On the primary, compares the repository with the archived WAL: at intervals, after each backup and
    /// after a promotion.
    fn schedule_listing(&mut self, epoch: Option<u32>) {
        let newest = self.state.taken.last();
        let wanted =
            epoch.zip(newest).map(|(timeline, newest)| Listed { timeline, label: newest.label.clone() });
        if wanted != self.listed {
            self.listed = wanted;
            self.listing = Slot::default();
        }
        let Some(Listed { timeline, .. }) = self.listed else { return self.state.forget_coverage() };
        if self.listing.is_free()
            && let Some(expected) = checks::expected(&self.context, timeline)
        {
            self.listing.start(checks::list(self.context.clone(), expected, self.state.readable.clone()));
        }
    }

    /// Runs the scheduled verifications, and the scheduled checks of the checksums.
    fn schedule_checks(&mut self) {
        for (check, slot) in
            [(Check::Restore, &mut self.verification), (Check::Checksums, &mut self.checksums)]
        {
            if slot.is_free() && check.is_due(&self.context, &self.state.taken) {
                let job = check.run(self.context.clone(), self.state.taken.clone());
                slot.start(async move {
                    job.await;
                    JOB_PAUSE
                });
            }
        }
    }

    fn report(&self) -> Report {
        let taken = &self.state.taken;
        let mut report = self.state.report.clone();
        report.backups = self.results(Queue::Backups);
        report.verifications = self.results(Queue::Verifications);
        report.checks = self.results(Queue::Checks);
        report.damage_found = self.context.damage_found();
        if let Some(found) = report.damage_found {
            report.is_damage_bypassed =
                taken.iter().any(|backup| backup.kind == "full" && backup.began > found);
        }
        report.newest = taken.last().map(|backup| backup.ended);
        report.has_page_errors = taken.last().is_some_and(|backup| backup.has_page_errors);
        // A standby cluster takes no backups.
        let is_expected = self.context.settings.standby_cluster.is_none();
        let is_known = report.newest.is_some() || report.repository_error.is_none();
        report.is_overdue =
            is_expected && is_known && schedule::is_overdue(&self.context.backup, taken, seconds());
        report
    }

    fn results(&self, queue: Queue) -> Results {
        let record = self.context.record(queue);
        let contents = self.context.agent.directory.get();
        Results {
            running_on: record
                .claim
                .map(|claim| claim.member)
                .filter(|name| contents.members.contains_key(name)),
            succeeded: record.succeeded,
            failures: record.failures,
            error: (record.failures > 0).then_some(record.message),
        }
    }
}
