//! The archive status of a member, for operators and for the other members.

use super::survey::{Survey, number};
use super::{Archiver, State};
use primacy_core::archive::{Ledger, Segments};
use serde::{Deserialize, Serialize};
use std::time::{SystemTime, UNIX_EPOCH};

/// The ages in seconds at which a gap is reported. A member that is restarting may still close a younger one.
const GAP_REPORTED: std::ops::Range<u64> = 15..24 * 3600;

/// A backlog of this age in seconds is reported, because a hanging command causes no failure.
const STALLED: u64 = 120;

/// The field `archive` of the member key.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// Local files that are not known to be archived.
    pub pending_files: u64,
    /// Their size.
    pub pending_bytes: u64,
    /// When the oldest of them was written, in seconds since 1970.
    pub pending_since: Option<u64>,
    /// Failed attempts of PostgreSQL and of this agent.
    pub failures: u64,
    /// The current problem and its remedy.
    pub error: Option<String>,
    /// See [`Ledger`].
    pub ledger: Ledger,
    /// The pending segments.
    pub held: Segments,
    /// Other members can leave these segments to this one.
    pub uploads: bool,
}

impl Status {
    /// The part for operators.
    pub fn summary(&self) -> serde_json::Value {
        serde_json::json!({
            "pending_files": self.pending_files,
            "pending_bytes": self.pending_bytes,
            "lag_seconds": self.lag_seconds(),
            "failures": self.failures,
            "error": self.error,
        })
    }

    /// The age of the oldest pending file.
    pub fn lag_seconds(&self) -> u64 {
        self.pending_since.map_or(0, |since| seconds(SystemTime::now()).saturating_sub(since))
    }
}

fn seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

impl Archiver {
    /// Updates the status on the board, and logs a change of the error.
    pub(super) fn publish(&self) {
        let current = self.current().is_some();
        let survey = self.state().survey.clone();
        let status = survey.map(|survey| status(&survey, &mut self.state(), current));
        let error = status.as_ref().and_then(|status| status.error.clone());
        let before =
            std::mem::replace(&mut self.board.lock().archive, status).and_then(|status| status.error);
        match error {
            _ if error == before => {}
            Some(error) => tracing::warn!("WAL archiving needs attention: {error}"),
            None => tracing::info!("WAL archiving reports no more errors on this member"),
        }
    }
}

fn status(survey: &Survey, state: &mut State, current: bool) -> Status {
    let ledger = state.persistent.ledger.clone();
    let histories = if survey.leads { ledger.timeline.0.saturating_sub(ledger.histories.0) } else { 0 };
    let segments = survey.pending.iter().filter_map(number);
    let mut status = Status {
        pending_files: survey.pending.len() as u64 + u64::from(histories),
        pending_bytes: segments.clone().count() as u64 * survey.archive.segment_size(),
        pending_since: survey.pending.iter().filter_map(|file| file.written).min().map(seconds),
        failures: state.failure_count + state.stats.as_ref().map_or(0, |stats| stats.failed),
        error: failure(survey, state),
        ledger,
        held: segments.collect(),
        uploads: false,
    };
    status.uploads = current && status.error.is_none() && survey.can_upload(state);
    if survey.leads {
        let foreign = state.foreign.filter(|used| *used > survey.history.timeline()).map(|used| {
            format!(
                "another server has archived timeline {used}, which a default restore would follow; disable archiving on \
                 that server, then switch over to move this cluster to a higher timeline"
            )
        });
        let stalled = (status.lag_seconds() >= STALLED)
            .then(|| format!("WAL has been pending for over {STALLED} s; check whether archive_command hangs or is too slow"));
        status.error = foreign.or(status.error).or(gap(survey, state, &status.held)).or(stalled);
    }
    status
}

fn failure(survey: &Survey, state: &State) -> Option<String> {
    if survey.leads && !survey.can_upload(state) {
        return Some(
            "nothing is archived: archive_command is empty on the leader, or archive_mode awaits a restart"
                .to_owned(),
        );
    }
    let failing = state.stats.as_ref().and_then(|stats| survey.file(stats.failing.as_ref()?));
    match failing.filter(|file| survey.is_queued(file)) {
        Some(file) => Some(format!("PostgreSQL could not archive {}; see its log", file.name)),
        None => state.failures.values().next().map(|failure| failure.message.clone()),
    }
}

fn gap(survey: &Survey, state: &mut State, held: &Segments) -> Option<String> {
    let (mut held, now) = (held.clone(), seconds(SystemTime::now()));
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
