//! Reports diverged WAL: transactions in this member's data directory that the new leader does not have.
//!
//! The WAL is read before a rewind or re-clone discards it. The report goes to the log, to a file beside the
//! data directory and to etcd, from where `primacy history` shows it. A rewind destroys that WAL, so it is saved
//! first. If its commits may have been acknowledged, a copy of the data directory is quarantined too.

use super::state_file;
use crate::context::Context;
use crate::convert::wal_position;
use primacy_core::event::Eligibility;
use primacy_core::instance::Instance;
use primacy_core::{Position, Span};
use primacy_member::host::clock::{calendar_now, deadline};
use primacy_member::status::{Notes, elections};
use primacy_os::{files, format};
use primacy_postgres::{Instant, Loss, QuarantineInfo, SavedWal, layout, names};
use serde::{Deserialize, Serialize};
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::{fmt, io};

/// How many of the newest reports are published again when the agent starts.
const PUBLISHED_MAX: usize = 100;

/// The longest time for which the copy of the data directory delays a rewind. Commits may be waiting for this member.
const COPY_TIMEOUT: Span = Span::secs(600);

/// What is about to happen to a data directory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disposal {
    /// It is quarantined with its WAL.
    Quarantine,
    /// Its diverged WAL and pages are overwritten.
    Rewind,
}

/// The diverged WAL of one member. Its `Display` text is the wording for both the log and `primacy history`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LossReport {
    /// The member whose data directory contained the WAL.
    pub member: String,
    /// When the divergence was found, in UTC.
    pub at: String,
    /// Synchronous mode was enabled when the divergence was found. Reports of older versions lack this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub synchronous: bool,
    /// The server was promoted manually, so its last timeline may be shared with the leader and the range may be too large.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub upper_bound: bool,
    /// Where a rewind has saved the WAL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub saved_wal: Option<SavedWal>,
    /// The quarantined copy of the data directory from before a rewind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quarantined_copy: Option<PathBuf>,
    /// The WAL range and the transactions in it.
    #[serde(flatten)]
    pub loss: Loss,
}

/// In synchronous mode, an automatic failover preserves every commit that was acknowledged after waiting for a standby.
/// While no synchronous standby exists, only a forced failover is possible. The WAL does not show which commits waited,
/// so the text lists the exceptions.
impl fmt::Display for LossReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let consequence = if !self.loss.may_have_commits() {
            "No committed transaction is affected"
        } else if self.upper_bound {
            "This server was promoted manually, so some of these transactions may also exist on the primary; check \
             each with txid_status() there before repeating it"
        } else if self.synchronous {
            "In synchronous mode, these commits were never acknowledged to a client, unless a session used \
             synchronous_commit below on or had its wait cancelled, an operator forced the failover or recovered the \
             cluster from another member, or the mode was enabled later"
        } else {
            "These transactions are lost, and clients may have received an acknowledgement for them"
        };
        write!(f, "{}. {consequence}", self.loss)?;
        if let Some(wal) = &self.saved_wal {
            write!(f, ". The WAL was saved in {}", wal.path.display())?;
            if wal.omitted_segments > 0 {
                write!(f, ", except for its last {} segments, which did not fit", wal.omitted_segments)?;
            }
        }
        if let Some(copy) = &self.quarantined_copy {
            write!(f, ". The data directory was copied to {}", copy.display())?;
        }
        Ok(())
    }
}

impl LossReport {
    /// The report's key in etcd, below `primacy/`.
    fn key(&self) -> String {
        format!("losses/{}-{}-{:X}", self.loss.end.timeline, self.member, self.loss.end.lsn)
    }

    /// The report without its lists of transactions and relations, which stay in the file.
    fn summary(&self) -> LossReport {
        let loss = Loss { listed: Vec::new(), relations: None, ..self.loss.clone() };
        LossReport { loss, ..self.clone() }
    }

    /// Publishes the summary only, because every read of the cluster's keys includes it.
    fn publish(&self, notes: &mut Notes) {
        notes
            .insert(self.key(), serde_json::to_value(format::versioned(&self.summary())).unwrap_or_default());
    }
}

/// Describes the data directory before it is set aside or rewound, and reports its WAL after `diverged_at`.
/// PostgreSQL must be stopped. If the WAL cannot be read by the deadline, the description has no loss report; that must
/// not keep the member from rejoining.
pub(crate) async fn describe(
    ctx: &Context,
    instance: &Instance,
    disposal: Disposal,
    reason: &str,
    diverged_at: Option<Position>,
    by: Instant,
) -> QuarantineInfo {
    let state = state_file::load(&ctx.data_dir, &ctx.run_dir).unwrap_or_default();
    let mut aside = QuarantineInfo {
        why: reason.to_owned(),
        at: calendar_now(),
        partial: *instance == Instance::Incomplete,
        member: ctx.settings().name.to_string(),
        system_id: instance.data().map(|data| data.system.to_string()),
        lineage: state
            .lineage
            .iter()
            .map(|(epoch, nonce)| format!("timeline {epoch}, mark {nonce}"))
            .collect(),
        left_at: diverged_at.map(wal_position),
        end: instance.data().map(|data| wal_position(data.position)),
        loss: None,
    };
    if let (Some(fork), Some(end), Instance::Stopped { .. }) = (aside.left_at, aside.end, instance) {
        match ctx.postgres.measure_loss(fork, end, by).await {
            Ok(loss) if loss.bytes == 0 => {}
            Ok(loss) => {
                // A restore discards commits in every mode.
                let synchronous =
                    ctx.settings().core.acks > 0 && !ctx.status.node().is_some_and(|node| node.is_replaced());
                let member = aside.member.clone();
                let at = aside.at.clone();
                // Nonce 0 marks the timeline of a manual promotion.
                let upper_bound = state.lineage.iter().any(|(_, nonce)| nonce.0 == 0);
                aside.loss = Some(loss.clone());
                let mut report =
                    LossReport { member, at, synchronous, upper_bound, loss, ..LossReport::default() };
                if disposal == Disposal::Rewind && report.loss.may_have_commits() {
                    save_commits(ctx, &mut report, &aside, by).await;
                }
                emit(ctx, &report);
            }
            Err(error) => {
                tracing::warn!(
                    %error, from = %fork, to = %end,
                    "could not read the diverged WAL; discarding it without a report of its transactions"
                );
                if disposal == Disposal::Rewind
                    && let Some(wal) = save_wal(ctx, fork, end, by).await
                {
                    tracing::warn!(path = %wal.path.display(), "saved the diverged WAL");
                }
            }
        }
    }
    aside
}

/// Saves what a rewind would destroy, and adds the places to `report`. A failure does not prevent the rewind.
async fn save_commits(ctx: &Context, report: &mut LossReport, aside: &QuarantineInfo, by: Instant) {
    let reports = read_newest(&directory(&ctx.data_dir)).unwrap_or_default();
    // The crash recovery of an earlier attempt has extended the WAL, and may have recycled a part of it.
    for earlier in reports.into_iter().filter(|earlier| has_all_commits(&earlier.loss, &report.loss)) {
        if let Some(wal) = earlier.saved_wal.filter(|wal| wal.path.exists() && wal.omitted_segments == 0) {
            report.saved_wal = Some(wal);
        }
        if let Some(copy) = earlier.quarantined_copy.filter(|copy| copy.exists()) {
            report.quarantined_copy = Some(copy);
        }
    }
    if report.saved_wal.is_none() {
        report.saved_wal = save_wal(ctx, report.loss.fork, report.loss.end, by).await;
    }
    if report.quarantined_copy.is_none() && may_be_acknowledged(ctx, report) {
        tracing::info!(
            "copying the data directory before the rewind, because it may have acknowledged commits"
        );
        match ctx.postgres.quarantine_copy(aside, by.min(deadline(COPY_TIMEOUT))).await {
            Ok(path) => report.quarantined_copy = Some(path),
            Err(error) => tracing::warn!(%error, "rewinding without a copy of the data directory"),
        }
    }
}

async fn save_wal(
    ctx: &Context,
    fork: primacy_postgres::Position,
    end: primacy_postgres::Position,
    by: Instant,
) -> Option<SavedWal> {
    let saved = ctx.postgres.save_diverged_wal(fork, end, by).await;
    saved
        .inspect_err(
            |error| tracing::error!(%error, "could not save the diverged WAL; the rewind destroys it"),
        )
        .ok()
}

/// Whether `later` is the same divergence as `earlier`, without a further commit.
fn has_all_commits(earlier: &Loss, later: &Loss) -> bool {
    let last_commit = |loss: &Loss| loss.between.clone().map(|(_, last)| last);
    earlier.fork == later.fork
        && earlier.end.timeline == later.end.timeline
        && last_commit(earlier) >= last_commit(later)
        && earlier.prepared >= later.prepared
}

/// In synchronous mode, commits may have been acknowledged only if the successor was not elected as a synchronous standby.
fn may_be_acknowledged(ctx: &Context, report: &LossReport) -> bool {
    if !report.synchronous || report.upper_bound {
        return true;
    }
    let view = ctx.status.view();
    let directory = ctx.directory.get();
    let successors =
        view.epochs.values().filter(|record| record.fork.map(wal_position) == Some(report.loss.fork));
    successors
        .filter_map(|record| elections::find(&directory.notes, record.epoch)?.grounds)
        .any(|grounds| !matches!(grounds, Eligibility::Sealed | Eligibility::Complete))
}

fn emit(ctx: &Context, report: &LossReport) {
    let message = format!("discarding diverged WAL: {report}");
    match write(&directory(&ctx.data_dir), report) {
        Ok(path) => tracing::warn!(report = %path.display(), "{message}"),
        Err(error) => tracing::warn!(%error, "{message}. The report file could not be written"),
    }
    ctx.status.events.emit("lost", &message, &report.summary());
    ctx.status.notes.update(|notes| report.publish(notes));
}

/// Publishes the reports on disk again, because a previous agent may have exited before it wrote them to etcd.
pub(crate) fn publish_existing(ctx: &Context) {
    match read_newest(&directory(&ctx.data_dir)) {
        Ok(reports) => {
            reports.iter().for_each(|report| ctx.status.notes.update(|notes| report.publish(notes)))
        }
        Err(error) => {
            tracing::warn!(%error, "could not read earlier loss reports; `primacy history` may lack them")
        }
    }
}

fn directory(data_dir: &Path) -> PathBuf {
    layout::side_path(data_dir, names::LOSSES_SUFFIX)
}

/// Writes a report durably. An existing report of the same WAL, written before an interruption, is kept unless more was saved since.
fn write(dir: &Path, report: &LossReport) -> io::Result<PathBuf> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let path = dir.join(format!("{}-{:016X}.json", report.loss.end.timeline, report.loss.end.lsn));
    if let Ok(text) = fs::read(&path)
        && let Ok(existing) = format::decode::<LossReport>(&text)
    {
        let has_wal = report.saved_wal.is_none() || existing.saved_wal == report.saved_wal;
        let has_copy =
            report.quarantined_copy.is_none() || existing.quarantined_copy == report.quarantined_copy;
        if has_wal && has_copy {
            return Ok(path);
        }
    }
    files::replace(&path, &serde_json::to_vec_pretty(&format::versioned(report))?)
        .map_err(io::Error::other)?;
    Ok(path)
}

/// Reads the newest reports, skipping files that cannot be parsed.
fn read_newest(dir: &Path) -> io::Result<Vec<LossReport>> {
    let paths = primacy_os::text_files::list(dir)?;
    let files = paths.iter().filter(|path| path.extension().is_some_and(|extension| extension == "json"));
    let read = files.filter_map(|path| {
        let report = fs::read(path).and_then(|text| format::decode(&text).map_err(io::Error::other));
        let warn =
            |error| tracing::warn!(path = %path.display(), %error, "ignoring an unreadable loss report");
        report.map_err(warn).ok()
    });
    let mut reports: Vec<LossReport> = read.collect();
    reports.sort_by(|a, b| b.at.cmp(&a.at));
    reports.truncate(PUBLISHED_MAX);
    Ok(reports)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_is_written_once_and_published_without_its_lists() {
        let dir = std::env::temp_dir().join(format!("primacy-losses-{}", std::process::id()));
        let reports = directory(&dir.join("data"));
        assert_eq!(read_newest(&reports).expect("nothing yet"), []);
        let end = primacy_postgres::Position { timeline: 3, lsn: 0x500_8a10 };
        let commit = primacy_postgres::Commit { xid: 7, at: "now".into(), lsn: 1 };
        let loss = Loss { end, transactions: 1, listed: vec![commit], ..Loss::default() };
        let report = LossReport { member: "a".into(), at: "2026".into(), loss, ..LossReport::default() };
        let path = write(&reports, &report).expect("written");
        assert_eq!(path, dir.join("data.losses/3-0000000005008A10.json"));
        write(&reports, &LossReport { at: "2027".into(), ..report.clone() }).expect("there already");
        fs::write(reports.join("garbage.json"), "{").expect("garbage");
        assert_eq!(read_newest(&reports).expect("all of them"), std::slice::from_ref(&report));

        let mut notes = Notes::new();
        report.publish(&mut notes);
        let (key, value) = notes.pop_first().expect("a note");
        assert_eq!(key, "losses/3-a-5008A10");
        assert_eq!((&value["transactions"], &value["listed"]), (&1.into(), &serde_json::json!([])));
        fs::remove_dir_all(dir).expect("the scratch folder");
    }

    #[test]
    fn wording_says_whether_commits_were_acknowledged() {
        let text = |synchronous, transactions| {
            let loss = Loss { transactions, ..Loss::default() };
            let report = LossReport {
                member: "a".into(),
                at: "2026".into(),
                synchronous,
                loss,
                ..LossReport::default()
            };
            let stored = serde_json::to_value(&report).expect("JSON");
            assert_eq!(stored.get("synchronous").is_some(), synchronous);
            serde_json::from_value::<LossReport>(stored).expect("a report").to_string()
        };
        let synchronous = text(true, 2);
        assert!(synchronous.contains("never acknowledged") && !synchronous.contains("lost"), "{synchronous}");
        assert!(text(false, 2).contains("are lost, and clients may have received an acknowledgement"));
        assert!(text(false, 0).ends_with("No committed transaction is affected"));
    }

    #[test]
    fn report_after_a_manual_promotion_is_an_upper_bound() {
        let loss = Loss { transactions: 2, ..Loss::default() };
        let report = LossReport { synchronous: true, upper_bound: true, loss, ..LossReport::default() };
        let text = report.to_string();
        assert!(
            text.contains("may also exist on the primary") && !text.contains("never acknowledged"),
            "{text}"
        );
    }
}
