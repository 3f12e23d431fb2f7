//! Computes and publishes the archive status of this member, for operators and for the other members.

use super::archiver::Archiver;
use super::foreign_use::Foreign;
use super::state::State;
use super::survey::{Survey, is_done, number};
use crate::convert::wal_position;
use primacy_core::Epoch;
use primacy_core::archive::Segments;
use primacy_member::status::archive::ArchiveStatus;
use primacy_member::status::elections;
use std::time::{SystemTime, UNIX_EPOCH};

/// A gap in the archive is reported while its age in seconds is in this range. A younger gap may still be
/// filled by a member that is restarting.
const GAP_REPORTED: std::ops::Range<u64> = 15..24 * 3600;

/// Report archiving as stalled once a file has been pending for this many seconds. A hanging
/// `archive_command` produces no error that could be reported instead.
const STALLED: u64 = 120;

const REFUSED_AFTER_UPGRADE: &str = "the archive has accepted no WAL since the major upgrade. If archive_command runs your own \
                                     pgBackRest, run `pgbackrest stanza-upgrade` and take a full backup; otherwise see postgres.log";

fn seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

impl Archiver {
    /// Publishes the archive status, and logs a change of its error.
    pub(super) fn publish(&self) {
        let current = self.current().is_some();
        let survey = self.state().survey.clone();
        // A suspended primary may have a successor, whose restores need the files that it would advise
        // moving away.
        let is_suspended = self.status.node_is(primacy_core::Node::is_suspended);
        let mut status = survey.as_ref().map(|survey| {
            let leads = survey.leads && self.leads(survey.history.timeline()) && !is_suspended;
            let upgrade = elections::last_upgrade(&self.directory.get().notes);
            status(survey, &mut self.state(), current, leads, upgrade)
        });
        if let Some((survey, status)) = survey.zip(status.as_ref())
            && current
            && survey.leads
            && !is_suspended
        {
            self.note_refusal(&survey, &status.ledger, status.error.is_some());
        }
        if let Some((status, site)) = status.as_mut().zip(*self.promoted_site.get()) {
            let found = Foreign::Site(site.timeline, wal_position(site.fork));
            status.error = Some(format!("this site was down, and stays read-only: {found}"));
        }
        let error = status.as_ref().and_then(|status| status.error.clone());
        let is_unreadable = |status: &Option<ArchiveStatus>| status.as_ref().is_some_and(|it| it.unreadable);
        if is_unreadable(&status) && !is_unreadable(&self.published.get()) {
            tracing::warn!(
                "the agent cannot read the WAL archive, and so cannot avoid the timeline number of a restore drill; set \
                 postgresql.recovery_conf.restore_command"
            );
        }
        let before = Option::as_ref(&self.published.set(status)).and_then(|status| status.error.clone());
        match error {
            _ if error == before => {}
            Some(error) => tracing::warn!("WAL archiving needs attention: {error}"),
            None => tracing::info!("WAL archiving reports no more errors on this member"),
        }
    }
}

/// The survey may be from before this member has ceased to lead. `upgrade` is the timeline that the last major upgrade has begun.
fn status(
    survey: &Survey,
    state: &mut State,
    current: bool,
    leads: bool,
    upgrade: Option<Epoch>,
) -> ArchiveStatus {
    let ledger = state.persistent.ledger.clone();
    let histories = if leads { ledger.timeline.0.saturating_sub(ledger.histories.0) } else { 0 };
    let segments = survey.pending.iter().filter_map(number);
    let mut status = ArchiveStatus {
        pending_files: survey.pending.len() as u64 + u64::from(histories),
        pending_bytes: segments.clone().count() as u64 * survey.archive.segment_size(),
        pending_since: survey.pending.iter().filter_map(|file| file.written).min().map(seconds),
        failures: state.failure_count + state.stats.as_ref().map_or(0, |stats| stats.failed),
        error: failure(survey, state),
        ledger,
        held: segments.collect(),
        uploads: false,
        archived: archived(survey, state),
        unreadable: !survey.archive.is_readable(),
    };
    status.uploads = current && status.error.is_none() && state.can_upload(survey);
    if leads {
        let timeline = survey.history.timeline();
        let above = state.foreign.filter(|(own, _)| *own == timeline).map(|(_, foreign)| foreign);
        // The placeholders of a promoted site are also the cause of any conflict.
        let site = above.filter(|foreign| matches!(foreign, Foreign::Site(..)));
        let foreign = site.or(state.conflict_of(timeline)).or(above);
        let is_refused = matches!(foreign, Some(Foreign::Refused(_)))
            || foreign.is_none() && status.error.is_some() && state.can_upload(survey);
        let is_first =
            upgrade.is_some_and(|upgrade| upgrade <= timeline && !status.ledger.is_accepted(upgrade));
        let foreign = match foreign {
            _ if is_refused && is_first => Some(REFUSED_AFTER_UPGRADE.to_owned()),
            foreign => foreign.map(|foreign| foreign.to_string()),
        };
        let stalled = (status.lag_seconds() >= STALLED)
            .then(|| format!("WAL has been pending for over {STALLED} s; check whether archive_command hangs or is too slow"));
        status.error = foreign.or(status.error).or(gap(survey, state, &status.held)).or(stalled);
    }
    status
}

/// The segments that this member's archiver has passed with `archive_mode = always`. It works in order.
fn archived(survey: &Survey, state: &State) -> Segments {
    let mut archived = Segments::default();
    if let Some((first, _)) = state.observed_from.filter(|_| survey.archive.is_always()) {
        let files = survey.inventory.files.iter().filter(|file| survey.is_elected(file));
        let waiting =
            files.filter(|file| !is_done(file)).filter_map(number).filter(|number| *number >= first);
        archived.insert(first..waiting.fold(survey.current, u64::min));
    }
    archived
}

fn failure(survey: &Survey, state: &State) -> Option<String> {
    // The statistics of a new leader may be from before its last restart.
    if survey.leads && !state.can_upload(survey) && (state.hold.is_none() || !survey.archive.has_command()) {
        return Some(
            "nothing is archived: archive_command is empty on the leader, or archive_mode awaits a restart"
                .to_owned(),
        );
    }
    let failing = state.stats.as_ref().and_then(|stats| survey.file(stats.failing.as_ref()?));
    match failing.filter(|file| survey.is_queued(file)) {
        Some(file) if state.may_be_foreign(survey, &file.name) => {
            Some(Foreign::Refused(survey.history.timeline()).to_string())
        }
        Some(file)
            if survey.archive.is_always() && survey.is_archived_elsewhere(file, &state.persistent.ledger) =>
        {
            Some(format!(
                "PostgreSQL could not archive {}, which another member has archived; see its log. With archive_mode = always \
                 and one archive, archive_command should accept an identical duplicate",
                file.name
            ))
        }
        Some(file) => Some(format!("PostgreSQL could not archive {}; see its log", file.name)),
        None => state.failures.values().next().map(|failure| failure.message.clone()),
    }
}

fn gap(survey: &Survey, state: &mut State, held: &Segments) -> Option<String> {
    let mut held = held.clone();
    let now = seconds(SystemTime::now());
    survey.others.iter().flat_map(|(_, status)| status.held.ranges()).for_each(|range| held.insert(range));
    let persistent = &mut state.persistent;
    let last = persistent.ledger.gaps(&held).last();
    persistent.gap =
        last.map(|last| persistent.gap.filter(|(known, _)| *known == last).unwrap_or((last, now)));
    let (last, _) = persistent.gap.filter(|(_, found)| GAP_REPORTED.contains(&now.saturating_sub(*found)))?;
    let name = survey.archive.segment_name(survey.history.owner(last, survey.archive.segment_size()).0, last);
    Some(format!(
        "{name} is not known to be archived, and no running member has it; start the former primary, or take a new base backup"
    ))
}
