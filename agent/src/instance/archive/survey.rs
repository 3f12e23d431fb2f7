//! Compares the local WAL files with the elected history and with the ledgers of all members.

use super::state::Persistent;
use super::status::Status;
use super::{Archiver, TICK, query_deadline};
use crate::host::clock::now;
use crate::instance::below::environment;
use crate::telemetry::rate_limit::LogRateLimiter;
use primacy_core::archive::{History, Ledger};
use primacy_core::store::View;
use primacy_core::{DataDirId, Epoch, Name, Node, Role, lineage};
use primacy_postgres::Instant;
use primacy_postgres::archive::{Archive, Inventory, Kind, Marker, WalFile};
use serde::Deserialize as _;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The configuration is read again at this age, for changes in included files.
const CONFIG_AGE: Duration = Duration::from_secs(60);

/// The segments that a standby retains until a leader reports progress. A leader with an older agent never does.
const UNREPORTED_MAX: u64 = 64;

/// The situation of this member at one moment.
pub(super) struct Survey {
    pub archive: Archive,
    pub view: View,
    pub history: History,
    /// When this history was first seen.
    pub since: Instant,
    pub copy: DataDirId,
    pub leads: bool,
    /// The first segment that is incomplete here, or not part of the elected history.
    pub current: u64,
    pub inventory: Inventory,
    /// The local files of the elected history that are not known to be archived, without history files.
    pub pending: Vec<WalFile>,
    pub others: Vec<(Name, Status)>,
}

impl Survey {
    pub fn describes(&self, node: &Node) -> bool {
        let timeline = self.history.timeline();
        let elected = node.view().rule.as_ref().is_some_and(|rule| rule.epoch == timeline);
        elected
            && is_usable(node)
            && node.persistent_state().copy == self.copy
            && leads(node, timeline) == self.leads
    }

    /// Whether PostgreSQL's archiver is going to archive this file.
    pub fn is_queued(&self, file: &WalFile) -> bool {
        file.marker == Marker::Ready && (self.leads || self.archive.is_always())
    }

    pub fn is_elected(&self, file: &WalFile) -> bool {
        match file.kind {
            Kind::Segment(number) => {
                self.history.owner(number, self.archive.segment_size()).0 == file.timeline
            }
            Kind::History | Kind::Auxiliary => self.history.begin(Epoch(file.timeline)).is_some(),
        }
    }

    pub fn file(&self, name: &str) -> Option<&WalFile> {
        let files = &self.inventory.files;
        files.binary_search_by(|file| file.name.as_str().cmp(name)).ok().map(|index| &files[index])
    }

    /// How many more segments fit into the spool, which never takes more space than it leaves free.
    pub fn spool_room(&self) -> u64 {
        let spooled = self.inventory.files.iter().filter(|file| file.spooled).count() as u64;
        self.inventory.spool_free.saturating_sub(spooled + 4) / 2
    }

    fn is_pending(&self, file: &WalFile, ledger: &Ledger) -> bool {
        let wanted = number(file).map_or(file.kind == Kind::Auxiliary, |number| {
            let recent = ledger.segments.last().is_some() || number + UNREPORTED_MAX >= self.current;
            !ledger.segments.contains(number) && (recent || file.spooled || file.marker == Marker::Ready)
        });
        wanted && file.written.is_some() && self.is_elected(file)
    }

    /// Records the progress of PostgreSQL's archiver on a timeline that this data directory wrote.
    fn record(&self, persistent: &mut Persistent) {
        let Some((timeline, _)) = persistent.led.filter(|(_, copy)| *copy == self.copy) else { return };
        let own =
            self.inventory.files.iter().filter(|file| file.timeline == timeline.0 && self.is_elected(file));
        let (done, skipped): (Vec<_>, Vec<_>) = own.partition(|file| is_done(file));
        if let Some(last) = done.into_iter().filter_map(number).max() {
            let skipped: BTreeSet<_> = skipped.into_iter().filter_map(number).collect();
            persistent.ledger.record(&self.history, self.archive.segment_size(), timeline, last, &skipped);
        }
    }
}

/// The number of a segment.
pub(super) fn number(file: &WalFile) -> Option<u64> {
    if let Kind::Segment(number) = file.kind { Some(number) } else { None }
}

/// The agent also marks a file as done when it moves it from PostgreSQL's queue to the spool.
pub(super) fn is_done(file: &WalFile) -> bool {
    file.marker == Marker::Done && !file.spooled
}

pub(super) fn leads(node: &Node, timeline: Epoch) -> bool {
    matches!(node.role(), Role::Primary(_)) && node.view().epoch() == timeline
}

fn is_usable(node: &Node) -> bool {
    node.instance().data().is_some() && !node.persistent_state().mending && node.needs_operator().is_none()
}

impl Archiver {
    pub(super) async fn survey_files(self) {
        let (mut config, mut stored, complaint) =
            (None, self.state().persistent.clone(), LogRateLimiter::default());
        loop {
            tokio::time::sleep(TICK).await;
            let mut result = self.survey(&mut config).await;
            let persistent = self.state().persistent.clone();
            if persistent != stored {
                result = result.and(persistent.store(&self.postgres).await);
                stored = persistent;
            }
            if let Err(error) = result
                && complaint.is_due(now(), &error.to_string()).is_some()
            {
                tracing::warn!(%error, "could not check for unarchived WAL; retrying");
            }
            self.publish();
        }
    }

    async fn configuration(&self, cached: &mut Option<(Archive, Instant)>) -> anyhow::Result<Archive> {
        if let Some((archive, read)) = cached
            && read.elapsed() < CONFIG_AGE
            && archive.is_current().await
        {
            return Ok(archive.clone());
        }
        let archive = match (self.postgres.archive(environment(), query_deadline()).await, &cached) {
            (Ok(archive), _) => archive,
            // PostgreSQL also keeps its settings while a file has an error, and the slot must go on advancing.
            (Err(_), Some((archive, _))) => archive.clone(),
            (Err(error), None) => return Err(error.into()),
        };
        if cached.replace((archive.clone(), Instant::now())).is_none() {
            archive.remove_stages().await;
        }
        self.state().without_command = !archive.is_enabled() || !archive.has_command();
        Ok(archive)
    }

    async fn survey(&self, config: &mut Option<(Archive, Instant)>) -> anyhow::Result<()> {
        let node = {
            let seen = self.board.lock();
            seen.node.clone().filter(|node| seen.activity.is_none() && is_usable(node))
        };
        let Some((history, node)) = node.and_then(|node| Some((History::elected(node.view())?, node))) else {
            return Ok(());
        };
        let archive = self.configuration(config).await?;
        if !archive.is_enabled() {
            self.state().survey = None;
            return if node.instance().is_running() {
                Ok(archive.release(query_deadline()).await?)
            } else {
                Ok(())
            };
        }
        // Recovery before a rewind appends records that no leader wrote.
        if !node.instance().is_running() && self.postgres.end_before_recovery()?.is_some() {
            return Ok(());
        }
        let (view, size, timeline) = (node.view().clone(), archive.segment_size(), history.timeline());
        let end = node
            .instance()
            .data()
            .and_then(|data| lineage::divergence_point(&view, timeline, node.persistent_state(), data));
        let Some(current) = end.map(|end| end.lsn.0 / size) else { return Ok(()) };
        // WAL that recovery before a rewind has appended is not part of the history.
        let current = self.postgres.end_before_recovery()?.map_or(current, |end| current.min(end.lsn / size));
        let others = self.others();
        let archived = {
            let ledger = &mut self.state().persistent.ledger;
            let all = others.iter().map(|(_, status)| &status.ledger).chain([&*ledger]);
            *ledger = Ledger::merged(&view, &history, size, all);
            ledger.segments.clone()
        };
        let inventory =
            archive.inventory(move |number| number < current && !archived.contains(number)).await?;
        let (copy, leads, since) = (node.persistent_state().copy, leads(&node, timeline), Instant::now());
        let survey = Survey {
            archive,
            view,
            history,
            since,
            copy,
            leads,
            current,
            inventory,
            pending: Vec::new(),
            others,
        };
        // A rewind that began meanwhile may have brought the status files of another server.
        let unchanged = {
            let seen = self.board.lock();
            seen.activity.is_none() && seen.node.as_ref().is_some_and(|node| survey.describes(node))
        };
        if unchanged {
            self.conclude(survey);
        }
        Ok(())
    }

    /// Updates the ledger from the status files, and makes the survey the current one.
    fn conclude(&self, mut survey: Survey) {
        let (state, timeline) = (&mut *self.state(), survey.history.timeline());
        survey.record(&mut state.persistent);
        let won = survey.view.epochs.get(&timeline).is_some_and(|record| record.holder == self.me);
        if won && survey.view.rule.as_ref().is_some_and(|rule| rule.leader_copy == survey.copy) {
            state.persistent.led = Some((timeline, survey.copy));
            survey.record(&mut state.persistent);
        }
        let ledger = &mut state.persistent.ledger;
        if let Some(previous) = state.survey.as_ref().filter(|previous| previous.copy == survey.copy) {
            if previous.history == survey.history {
                survey.since = previous.since;
            }
            // A leader's archiver also works off the files that were queued before the promotion.
            let queued = previous.pending.iter().filter(|file| survey.leads && file.marker == Marker::Ready);
            let done =
                queued.filter(|file| survey.is_elected(file) && survey.file(&file.name).is_some_and(is_done));
            done.filter_map(number).for_each(|number| ledger.segments.insert(number..number + 1));
        }
        survey.pending =
            survey.inventory.files.iter().filter(|file| survey.is_pending(file, ledger)).cloned().collect();
        let histories = survey.leads && ledger.histories < timeline;
        state.failures.retain(|name, _| match name.ends_with(".history") {
            true => histories,
            false => survey.file(name).is_some_and(|file| survey.is_pending(file, ledger)),
        });
        state.survey = Some(Arc::new(survey));
    }

    /// The status of the other members. Of a member that has left, only the ledger counts.
    fn others(&self) -> Vec<(Name, Status)> {
        let contents = self.directory.lock();
        let others = contents.last_seen.iter().filter(|(name, _)| *name != self.me.as_str());
        let statuses = others.filter_map(|(name, member)| {
            let status = Status::deserialize(member.more.get("archive")?).ok()?;
            let present = contents.members.contains_key(name);
            Some((
                name.as_str().into(),
                if present { status } else { Status { ledger: status.ledger, ..Status::default() } },
            ))
        });
        statuses.collect()
    }
}
