//! The state that the archive tasks share, and the part of it that survives a restart.

use super::foreign_use::Foreign;
use super::survey::{Survey, is_done, number};
use primacy_core::archive::Ledger;
use primacy_core::instance::{Data, PersistentState};
use primacy_core::policy::standby_cluster::{Startup, is_standby_cluster};
use primacy_core::{DataDirId, Epoch, Position};
use primacy_member::status::archive::PromotedSite;
use primacy_os::{files, format};
use primacy_postgres::archive::{ArchiverStats, Lookup, history_name};
use primacy_postgres::{Error, Instant, Postgres};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The name of the state file in the run directory.
const FILE: &str = "archive.json";

/// The first timeout of `archive_command`. It doubles with each timeout, so that a slow command finishes.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The contents of [`FILE`]. If it is lost, some files are archived twice.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Persistent {
    pub ledger: Ledger,
    /// The last timeline that this member wrote as leader, and the data directory that wrote it. Only the
    /// `.done` files of that timeline prove that a segment was archived.
    pub led: Option<(Epoch, DataDirId)>,
    /// The last segment of the newest gap in the archive, and when the gap was found, in seconds since 1970.
    pub gap: Option<(u64, u64)>,
    /// The end of the WAL at the cluster's last demotion, once this member has archived all of it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub finished: Option<Position>,
    /// The last timeline whose history file this member has found missing in the archive, and so may have uploaded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uploading: Option<Epoch>,
    /// The promoted site because of which the agent has exited. The next agent might otherwise be elected before it finds that again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub promoted_site: Option<PromotedSite>,
}

impl Persistent {
    pub(super) async fn store(&self, postgres: &Postgres) -> anyhow::Result<()> {
        // The lock is fair, so the newest state is written last.
        static WRITING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
        let _writing = WRITING.lock().await;
        let path = postgres.current_settings().run_dir.join(FILE);
        let text = format::encode(self)?;
        Ok(primacy_os::spawn_blocking(move || files::replace(&path, &text)).await??)
    }

    /// Records the progress of PostgreSQL's archiver on a timeline that the surveyed data directory wrote.
    pub(super) fn record(&mut self, survey: &Survey) {
        let Some((timeline, _)) = self.led.filter(|(_, id)| *id == survey.data_dir_id) else { return };
        let files = survey.inventory.files.iter();
        let own = files.filter(|file| file.timeline == timeline.0 && survey.is_elected(file));
        let (done, skipped): (Vec<_>, Vec<_>) = own.partition(|file| is_done(file));
        if let Some(last) = done.into_iter().filter_map(number).max() {
            let skipped: BTreeSet<_> = skipped.into_iter().filter_map(number).collect();
            self.ledger.record(&survey.history, survey.archive.segment_size(), timeline, last, &skipped);
        }
    }
}

/// The failed attempts for one file.
pub(super) struct Failure {
    pub attempts: u32,
    pub retry_at: Instant,
    pub lookup: Lookup,
    pub message: String,
}

#[derive(Default)]
pub(super) struct State {
    pub persistent: Persistent,
    pub survey: Option<Arc<Survey>>,
    /// The configuration was read, and has no `archive_command` in effect.
    pub without_command: bool,
    /// The timeline whose archiving waits for history files, and the time of the last progress.
    pub hold: Option<(Epoch, Instant)>,
    /// The first segment that the slot retains, and in which data directory.
    pub retained: Option<(u64, DataDirId)>,
    pub stats: Option<ArchiverStats>,
    /// The segment from which this data directory's status files show the work of its own archiver, and not of a clone.
    pub observed_from: Option<(u64, DataDirId)>,
    /// The files whose last upload failed, by name.
    pub failures: BTreeMap<String, Failure>,
    pub failure_count: u64,
    /// When PostgreSQL or the agent last archived a file.
    pub succeeded_at: Option<Instant>,
    /// What another server has archived above this leader's timeline, with that timeline.
    pub foreign: Option<(Epoch, Foreign)>,
    /// Why nothing of this leader's timeline may be archived, with that timeline.
    pub conflict: Option<(Epoch, Foreign)>,
    /// The leader's timeline, once no other server is known to have archived its number.
    pub cleared: Option<Epoch>,
    /// The configuration was read, and either archives nothing or gives no way to read the archive.
    pub without_lookups: bool,
    pub startup: Startup,
    /// This agent has started a standby before.
    pub has_started: bool,
    timeouts: u32,
}

impl State {
    pub(super) fn load(postgres: &Postgres) -> State {
        let text = std::fs::read(postgres.current_settings().run_dir.join(FILE)).unwrap_or_default();
        State { persistent: format::decode(&text).unwrap_or_default(), ..State::default() }
    }

    pub(super) fn may_open(&self, timeline: Epoch) -> bool {
        let ledger = &self.persistent.ledger;
        let history = self.survey.as_ref().map(|survey| &survey.history);
        let is_early = history.is_some_and(|it| it.timeline() == timeline && ledger.may_open_early(it));
        self.is_cleared(timeline) && (self.without_command || ledger.may_open(timeline) || is_early)
    }

    /// Whether the leader of `timeline` need not check any more that its number is unused in the archive.
    pub(crate) fn is_cleared(&self, timeline: Epoch) -> bool {
        let ledger = &self.persistent.ledger;
        let is_archived = timeline == Epoch(1) || (ledger.timeline, ledger.histories) == (timeline, timeline);
        self.without_lookups || self.cleared == Some(timeline) || is_archived
    }

    /// Whether `name` is the history file of the current timeline, and no member is known to have archived it. A file of that
    /// name in the archive is then another server's.
    pub(crate) fn may_be_foreign(&self, survey: &Survey, name: &str) -> bool {
        let timeline = survey.history.timeline();
        let is_archived = self.cleared == Some(timeline) || self.persistent.ledger.is_accepted(timeline);
        name == history_name(timeline.0) && !is_archived && !is_standby_cluster(&survey.view)
    }

    pub(crate) fn conflict_of(&self, timeline: Epoch) -> Option<Foreign> {
        self.conflict.filter(|(own, _)| *own == timeline).map(|(_, conflict)| conflict)
    }

    /// Whether this member has a working way to archive files.
    pub(crate) fn can_upload(&self, survey: &Survey) -> bool {
        let enabled = self.stats.as_ref().is_none_or(|stats| stats.enabled);
        enabled && (survey.archive.has_command() || survey.leads && survey.archive.uses_library())
    }

    pub(crate) fn push_deadline(&self) -> Instant {
        Instant::now() + TIMEOUT * (1 << self.timeouts.min(6))
    }

    pub(super) fn is_due(&self, name: &str) -> bool {
        self.failures.get(name).is_none_or(|failure| failure.retry_at <= Instant::now())
    }

    /// Records and logs a failed attempt, and schedules the next one.
    pub(super) fn fail(&mut self, name: &str, error: &Error, lookup: Lookup) {
        let attempts = self.failures.get(name).map_or(1, |failure| failure.attempts + 1);
        let remedy = match lookup {
            Lookup::Different => "the archive has a different or incomplete file of that name; move it away",
            Lookup::Unknown => {
                "see postgres.log; if the file is a duplicate, set restore_command so that it can be compared"
            }
            Lookup::Identical | Lookup::Absent => "see postgres.log",
        };
        let message = format!("could not archive {name}: {error}; {remedy}");
        if attempts.is_power_of_two() {
            tracing::warn!(attempts, "{message}");
        }
        let pause = Duration::from_secs(if attempts < 60 { attempts.min(5).into() } else { 60 });
        self.failures
            .insert(name.to_owned(), Failure { attempts, retry_at: Instant::now() + pause, lookup, message });
        self.failure_count += 1;
        self.timeouts += u32::from(matches!(error, Error::TimedOut(_)));
    }
}

/// Takes over the archive status of an adopted primary, so that its files are not archived a second time.
///
/// # Errors
/// If the state cannot be written.
pub async fn record_adoption(
    postgres: &Postgres,
    data: &Data,
    saved: &PersistentState,
) -> anyhow::Result<()> {
    let Some(&(timeline, nonce)) = saved.lineage.last() else { return Ok(()) };
    let consecutive = (1..).map(Epoch).take_while(|number| data.forks.contains_key(number));
    let ledger =
        Ledger { timeline, nonce, histories: consecutive.last().unwrap_or_default(), ..Ledger::default() };
    Persistent { ledger, led: Some((timeline, saved.copy)), ..Persistent::default() }.store(postgres).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_member::fixtures::{init_fixture, round_trip};

    #[test]
    fn reads_the_released_file() {
        round_trip::<Persistent>(&init_fixture(&format!("data.run/{FILE}")));
    }
}
