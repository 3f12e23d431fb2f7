//! Finds the timelines that other servers have archived, such as restored backups and other sites. Elections skip their numbers,
//! and a cluster that has used one anyway archives nothing.

use super::archiver::{Archiver, lookup_deadline, query_deadline};
use super::foreign_use::Foreign;
use super::survey::Survey;
use crate::fencing::environment;
use primacy_core::archive::{Found, History, RESERVATION, RESERVED_MAX, reservation, reserved};
use primacy_core::policy::standby_cluster::is_standby_cluster;
use primacy_core::{Epoch, Node, rebuild};
use primacy_member::host::clock::now;
use primacy_postgres::archive::{Archive, ArchivedHistory, Marker, history_name};
use primacy_postgres::{Instant, Postgres};
use primacy_store::records::directory::Directory;
use serde_json::json;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The interval at which the archive is searched for the next timeline number.
const SEARCH: Duration = Duration::from_secs(10);

/// How long a start or a switchover waits for a search.
const BEFORE_ELECTION: Duration = Duration::from_secs(2);

/// How long the result of a search may take to reach the node and the store.
const PUBLICATION: Duration = Duration::from_secs(4);

/// The interval at which a search checks whether the node knows its result.
const POLL: Duration = Duration::from_millis(10);

/// The timelines of `history` that a leader has found to be archived by another server.
pub fn shared_timelines(directory: &Directory, history: impl FnOnce() -> Option<History>) -> Vec<Epoch> {
    noted_timelines(directory, "foreign", history)
}

/// The timelines of `history` whose notes have this `flag`.
pub(super) fn noted_timelines(
    directory: &Directory,
    flag: &str,
    history: impl FnOnce() -> Option<History>,
) -> Vec<Epoch> {
    let mut timelines: Vec<_> = {
        let contents = directory.get();
        let keys = contents.notes.iter().filter(|(_, note)| note[flag] == true).map(|(key, _)| key);
        keys.filter_map(|key| key.strip_prefix("elections/")?.strip_suffix("/archive")?.parse().ok())
            .map(Epoch)
            .collect()
    };
    let history = if timelines.is_empty() { None } else { history() };
    timelines.retain(|timeline| history.as_ref().is_some_and(|it| it.has_since_promotion(*timeline)));
    timelines
}

impl Archiver {
    /// Tells the other members and later leaders whether another server has archived `timeline` too.
    pub(super) fn note_foreign(&self, timeline: Epoch, is_foreign: bool) {
        self.status.note(format!("elections/{timeline}/archive"), json!({ "foreign": is_foreign }));
    }

    /// Whether the leader may archive the history file of its timeline now. Call it before each attempt, because an archive that
    /// cannot be read shows no conflict.
    pub(super) async fn check_own_timeline(&self, survey: &Survey) -> bool {
        let timeline = survey.history.timeline();
        let reported = self.state().conflict_of(timeline);
        if self.state().cleared == Some(timeline) {
            return true;
        }
        let is_queued = survey.file(&history_name(timeline.0)).is_some_and(|own| own.marker == Marker::Ready);
        let conflict = self.find_conflict(&survey.archive, &survey.history, is_queued).await;
        if let Some(Foreign::Same(number)) = conflict.or(reported) {
            self.note_foreign(number, conflict.is_some());
        }
        let state = &mut *self.state();
        state.conflict = conflict.map(|conflict| (timeline, conflict));
        // Only PostgreSQL can call a library. A command has to succeed first, which shows that the archive is reachable.
        if conflict.is_none() && (!is_queued || survey.archive.uses_library()) {
            state.cleared = Some(timeline);
        }
        conflict.is_none()
    }

    /// Looks for another server's history file under the newest number of `history`. That file is this cluster's
    /// unless the local one `is_queued` for the archive.
    pub(super) async fn find_conflict(
        &self,
        archive: &Archive,
        history: &History,
        is_queued: bool,
    ) -> Option<Foreign> {
        let timeline = Some(history.timeline()).filter(|_| is_queued)?;
        let rebuilt = self.status.node().map(|node| rebuild::last_epoch(node.view()));
        let archived = self.state().persistent.ledger.histories;
        if let Some((parent, _)) =
            history.step_over(rebuilt.unwrap_or_default()).filter(|(_, it)| archived < *it)
            && let (_, Some(site @ Foreign::Site(promoted, _))) = newest(archive, parent).await
            && history.begin(promoted).is_none()
        {
            return Some(site);
        }
        match archive.history(timeline.0, lookup_deadline()).await {
            // Two promotions at the same position write the same text, so only this cluster's own upload explains an equal file.
            Ok(Some(file)) => {
                let is_uploaded = self.state().persistent.uploading == Some(timeline) || archive.is_always();
                let is_own = is_uploaded && file.matches_local;
                Foreign::site(&file).or((!is_own).then_some(Foreign::Same(timeline)))
            }
            Ok(None) => {
                self.state().persistent.uploading = Some(timeline);
                // After a restart, the agent would otherwise take its own upload for another server's.
                let persistent = self.state().persistent.clone();
                if let Err(error) = persistent.store(&self.postgres).await {
                    tracing::warn!(%error, "could not save the state of the archive");
                }
                None
            }
            Err(_) => self.state().conflict_of(timeline),
        }
    }

    /// Searches the archive periodically on the leader, and on a standby when an election may be near.
    pub(super) async fn watch_timelines(self) {
        let mut checked = None;
        loop {
            let survey = self.next_survey().await;
            let timeline = Some(survey.history.timeline());
            if survey.leads && checked != timeline && self.check_inherited_wal(&survey).await {
                checked = timeline;
            }
            if survey.leads || !self.node_has(|node| node.is_leader_current(now())) {
                self.search(&survey.archive, survey.history.timeline()).await;
                self.check_own_segments(&survey).await;
                self.check_gap(&survey).await;
                sleep(SEARCH).await;
            }
        }
    }

    /// On the leader: looks for a copy of the primary that writes the same timeline, because it was started without recovery. The
    /// standbys would replay its segments in place of the cluster's.
    async fn check_own_segments(&self, survey: &Survey) {
        let timeline = survey.history.timeline();
        let is_open = self.state().persistent.ledger.histories >= timeline;
        if !survey.leads || !is_open || is_standby_cluster(&survey.view) {
            return;
        }
        let found = self.compare_segments(survey, timeline).await;
        let is_noted = shared_timelines(&self.directory, || Some(survey.history.clone())).contains(&timeline);
        if found.0 != Found::Unknown && self.leads(timeline) {
            let is_foreign = found.0 == Found::Different;
            self.state().conflict = is_foreign.then_some((timeline, Foreign::Segment(timeline, found.1)));
            if is_foreign != is_noted {
                self.note_foreign(timeline, is_foreign);
            }
        }
    }

    /// Prepares the start of a standby. A cluster that was down has not searched the archive, and may elect this member at once.
    pub(crate) async fn before_standby_start(&self) {
        self.finish_timeline().await;
        let is_first = !std::mem::replace(&mut self.state().has_started, true);
        if is_first && !self.node_has(|node| is_standby_cluster(node.view())) {
            self.reserve_timelines().await;
        }
    }

    /// Searches the archive while a primary prepares to stop, because an election usually follows.
    pub(crate) async fn before_handover(&self) {
        if self.state().without_lookups {
            self.await_acceptance().await;
        } else {
            self.reserve_timelines().await;
        }
    }

    /// Makes the next election skip the numbers that other servers have archived by now.
    async fn reserve_timelines(&self) {
        let Some(own) = self.own_timeline() else { return };
        let search = async {
            let archive = self.postgres.archive(environment(), query_deadline()).await;
            self.search(&archive.ok().filter(Archive::is_enabled)?, own).await
        };
        if let Ok(Some(used)) = timeout(BEFORE_ELECTION, search).await
            && self.node_has(|node| node.view().epoch() < used)
        {
            let is_leader = self.leads(own);
            self.wait_for_node(|node| {
                node.archived_timeline() >= used && (!is_leader || reserved(node.view()) >= used)
            })
            .await;
        }
    }

    /// Makes the promotion of this standby cluster begin above all timelines in its own archive and in that of the upstream, which
    /// `restore_command` reads. The promotion proceeds without them after `limit`.
    pub(crate) async fn reserve_for_promotion(&self, restore_command: Option<String>, limit: Duration) {
        let Some(own) = self.own_timeline() else { return };
        let search = async {
            let Ok(archive) = self.postgres.archive(environment(), query_deadline()).await else { return };
            if let Some(command) = restore_command {
                self.note_archived(newest(&archive.clone().read_with(&command), own).await.0);
            }
            self.note_archived(newest(&archive, own).await.0);
        };
        if timeout(limit, search).await.is_err() {
            tracing::warn!(
                "the archive is too slow to be searched for the timelines in use; promoting anyway"
            );
        }
        let used = *self.archived_timeline.get();
        self.wait_for_node(|node| used <= own || node.archived_timeline() >= used).await;
    }

    fn own_timeline(&self) -> Option<Epoch> {
        Some(self.status.node()?.instance().data()?.position.epoch)
    }

    /// Looks for timelines above `timeline`. Returns the one that the next election must exceed, if any.
    async fn search(&self, archive: &Archive, timeline: Epoch) -> Option<Epoch> {
        let (used, site) = newest(archive, timeline).await;
        self.on_search(site);
        let leads = self.leads(timeline);
        let above = (used > timeline).then_some(Foreign::Above(used));
        self.state().foreign = site.or(above).filter(|_| leads).map(|foreign| (timeline, foreign));
        // An election above a promoted site would make a default restore follow the site that was given up.
        above.filter(|_| site.is_none())?;
        self.note_archived(used);
        if leads && !self.node_has(|node| reserved(node.view()) >= used) {
            self.status.note(format!("pledge/{RESERVATION}"), json!(reservation(used)));
        }
        Some(used)
    }

    fn note_archived(&self, used: Epoch) {
        if used > *self.archived_timeline.get() {
            self.archived_timeline.set(used);
            self.status.tell(primacy_core::Input::Found(primacy_core::Finding::ArchivedTimeline(used)));
        }
    }

    fn node_has(&self, condition: impl Fn(&Node) -> bool) -> bool {
        self.status.node_is(condition)
    }

    async fn wait_for_node(&self, condition: impl Fn(&Node) -> bool) {
        let end = Instant::now() + PUBLICATION;
        while !self.node_has(&condition) && Instant::now() < end {
            sleep(POLL).await;
        }
    }
}

/// The timeline to which `latest` resolves from `timeline`, as far as the archive can be read, and the last promotion of a
/// standby cluster on the way.
pub(super) async fn newest(archive: &Archive, timeline: Epoch) -> (Epoch, Option<Foreign>) {
    let mut newest = timeline.0;
    let mut site = None;
    let limit = timeline.0.saturating_add(RESERVED_MAX);
    while newest < limit
        && let Ok(Some(file)) = archive.history(newest + 1, lookup_deadline()).await
    {
        newest = file.promoted.unwrap_or(0).clamp(newest + 1, limit);
        site = Foreign::site(&file).or(site);
    }
    (Epoch(newest), site)
}

/// The history file of the timeline that recovery would follow from `timeline`, with that timeline; `None` if there is none.
pub async fn latest_history(
    archive: &Archive,
    timeline: Epoch,
    by: Instant,
) -> Option<(Epoch, ArchivedHistory)> {
    let latest = Some(newest(archive, timeline).await.0).filter(|latest| *latest > Epoch(1))?;
    Some((latest, archive.history(latest.0, by).await.ok()??))
}

/// The highest timeline number that is in use in the archive of a stopped instance, counting up from `timeline`.
pub async fn highest_used(postgres: &Postgres, timeline: Epoch) -> Epoch {
    match postgres.archive(environment(), query_deadline()).await {
        Ok(archive) if archive.is_enabled() => newest(&archive, timeline).await.0,
        Ok(_) | Err(_) => timeline,
    }
}
