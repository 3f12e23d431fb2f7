//! Reports the transactions that a diverged data directory would lose, by reading its WAL before a rewind or
//! quarantine.

use crate::datadir::control::ControlData;
use crate::datadir::wal_end::record;
use crate::error::Error;
use crate::handle::Postgres;
use crate::lsn::{Position, lsn_as_text, parse_lsn};
use crate::settings::Settings;
use crate::util::bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use tokio::time::Instant;

/// The maximum number of transactions that a report lists. All of them are counted.
const LISTED_MAX: usize = 1_000;

/// Changes per relation are counted only up to this many bytes of WAL, because every record must be printed
/// and parsed.
const RELATIONS_WAL_MAX: u64 = 16 << 20;

/// The first object ID of user relations (`FirstNormalObjectId`).
const FIRST_USER_OID: u32 = 16_384;

/// The WAL of a data directory that is not part of the cluster's history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// The divergence point: the last position shared with the cluster's history.
    pub fork: Position,
    /// The end of the directory's last complete WAL record.
    pub end: Position,
    /// The bytes of WAL between `fork` and `end`.
    pub bytes: u64,
    /// The number of transactions committed in that WAL. In synchronous mode, a commit record does not imply
    /// that the client received an acknowledgement.
    pub transactions: u64,
    /// The first 1,000 of these transactions, in commit order.
    pub listed: Vec<Commit>,
    /// The commit times of the first and the last transaction.
    pub between: Option<(String, String)>,
    /// The number of transactions that were prepared in that WAL and neither committed nor rolled back.
    pub prepared: u64,
    /// The number of heap records per table, by `tablespace/database/filenode`; `None` if there was too much
    /// WAL to count them.
    pub relations: Option<BTreeMap<String, u64>>,
    /// The WAL ranges that could not be examined because their segments are gone.
    pub missing: Vec<Gap>,
}

/// A committed transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit {
    /// The transaction ID.
    pub xid: u32,
    /// The commit time, in UTC.
    pub at: String,
    /// The LSN of the commit record.
    #[serde(with = "lsn_as_text")]
    pub lsn: u64,
}

/// A range of WAL whose segments no longer exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// The start of the range.
    pub from: Position,
    /// The end of the range, on the same timeline.
    #[serde(with = "lsn_as_text")]
    pub to: u64,
}

impl Loss {
    /// Whether the WAL has a committed or prepared transaction, or a part of it could not be examined.
    pub fn may_have_commits(&self) -> bool {
        self.transactions + self.prepared > 0 || !self.missing.is_empty()
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let noun = if self.transactions == 1 { "transaction" } else { "transactions" };
        write!(f, "{} {noun} in {} of WAL", self.transactions, Bytes(self.bytes))?;
        write!(f, " {}", range(self.fork, self.end))?;
        match &self.between {
            Some((first, last)) if first == last => write!(f, ", committed at {first}")?,
            Some((first, last)) => write!(f, ", committed between {first} and {last}")?,
            None => {}
        }
        if self.prepared > 0 {
            write!(f, "; {} more were prepared and not finished", self.prepared)?;
        }
        for gap in &self.missing {
            let to = Position { lsn: gap.to, ..gap.from };
            write!(f, "; the WAL {} is missing and may contain more", range(gap.from, to))?;
        }
        Ok(())
    }
}

/// Describes the WAL between two positions, naming a shared timeline once.
fn range(from: Position, to: Position) -> String {
    if from.timeline == to.timeline {
        format!("from {} to {to}", crate::lsn::format_lsn(from.lsn))
    } else {
        format!("from {from} to {to}")
    }
}

/// A range of WAL on one timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WalRange {
    pub from: Position,
    pub to: u64,
}

impl Postgres {
    /// Examines the WAL from the divergence point `fork` to `end`, the [end of the local
    /// WAL](crate::DataDirInfo). PostgreSQL must not be running. Missing segments are listed in the result.
    ///
    /// # Errors
    /// If `fork` is not in the history of `end`, or existing WAL cannot be read.
    pub async fn measure_loss(
        &self,
        fork: Position,
        end: Position,
        deadline: Instant,
    ) -> Result<Loss, Error> {
        let control = self.setup().control(deadline).await?;
        let wal_ranges = self.setup().wal_ranges(fork, end)?;
        let bytes = wal_ranges.iter().map(|range| range.to - range.from.lsn).sum();
        let mut totals = Totals::default();
        for range in wal_ranges {
            self.setup()
                .read_range(range, bytes <= RELATIONS_WAL_MAX, &control, &mut totals, deadline)
                .await?;
        }
        let Totals { loss, relations, prepared } = totals;
        let relations = (bytes <= RELATIONS_WAL_MAX).then_some(relations);
        let prepared = u64::try_from(prepared.len()).unwrap_or(u64::MAX);
        Ok(Loss { fork, end, bytes, prepared, relations, ..loss })
    }

    /// The end of the last record between `from` and `end` that commits a transaction, prepares one, ends a prepared one or
    /// is a non-transactional logical message; `from` if there is none. `from` must be the end of a record on the timeline of `end`.
    ///
    /// # Errors
    /// If any of that WAL cannot be read.
    pub async fn commits_end(&self, from: u64, end: Position, deadline: Instant) -> Result<u64, Error> {
        if from >= end.lsn {
            return Ok(from);
        }
        let segment = self.setup().control(deadline).await?.segment;
        let mut last = from;
        // PostgreSQL 14 accepts only one --rmgr.
        for manager in ["--rmgr=Transaction", "--rmgr=LogicalMessage"] {
            let dump = self.setup().dump(Position { lsn: from, ..end }, end.lsn, segment).arg(manager);
            let add = |line: &str| {
                if Line::parse(line).is_some() || line.contains("desc: MESSAGE non-transactional") {
                    last = last.max(record(line, segment).unwrap_or(end.lsn));
                }
            };
            let printed = dump.stream_lines(deadline, add).await?;
            if !printed.succeeded {
                return Err(printed.into_error());
            }
        }
        Ok(last)
    }
}

impl Settings {
    /// The WAL between two positions, split by timeline, oldest first.
    pub(super) fn wal_ranges(&self, fork: Position, end: Position) -> Result<Vec<WalRange>, Error> {
        let forks = self.timeline_history(end.timeline)?;
        let foreign = || {
            Error::Unfit(format!("{fork} is not in the history of the data directory, which ends at {end}"))
        };
        let mut wal_ranges = Vec::new();
        let mut at = end;
        while at.timeline != fork.timeline {
            let begins = forks.get(&at.timeline).copied().filter(|begins| begins.timeline > 0);
            let begins = begins.ok_or_else(foreign)?;
            wal_ranges.push(WalRange { from: Position { lsn: begins.lsn, ..at }, to: at.lsn });
            at = begins;
        }
        if at.lsn < fork.lsn {
            return Err(foreign());
        }
        wal_ranges.push(WalRange { from: fork, to: at.lsn });
        wal_ranges.retain(|range| range.from.lsn < range.to);
        wal_ranges.reverse();
        Ok(wal_ranges)
    }

    /// Reads the existing segments of a range, and records the missing ones as gaps.
    async fn read_range(
        &self,
        range: WalRange,
        with_relations: bool,
        control: &ControlData,
        totals: &mut Totals,
        deadline: Instant,
    ) -> Result<(), Error> {
        let timeline = range.from.timeline;
        let segment = control.segment;
        let mut from = range.from;
        while from.lsn < range.to {
            let exists = self.has_segment(timeline, from.lsn, segment)?;
            let mut to = from.lsn;
            while to < range.to && self.has_segment(timeline, to, segment)? == exists {
                to = (to / segment + 1) * segment;
            }
            let to = to.min(range.to);
            if exists {
                self.read_part(from, to, segment, with_relations, totals, deadline).await?;
            } else {
                totals.loss.missing.push(Gap { from, to });
            }
            from.lsn = to;
        }
        Ok(())
    }

    async fn read_part(
        &self,
        from: Position,
        to: u64,
        segment: u64,
        with_relations: bool,
        totals: &mut Totals,
        deadline: Instant,
    ) -> Result<(), Error> {
        // PostgreSQL 14 accepts only one --rmgr, so the records of several are filtered here.
        let dump = self.dump(from, to, segment).args((!with_relations).then_some("--rmgr=Transaction"));
        // The output can be gigabytes if the server accepted writes for days, so it is streamed.
        let printed = dump.stream_lines(deadline, |line| totals.add(line)).await?;
        // `pg_waldump` also fails at an incomplete record, and for a range in which no record starts.
        let end_of_wal = ["error in WAL record at", "could not find a valid record"];
        if !printed.succeeded && !end_of_wal.iter().any(|words| printed.err.contains(words)) {
            return Err(printed.into_error());
        }
        Ok(())
    }
}

/// The totals of the WAL records read so far.
#[derive(Default)]
struct Totals {
    loss: Loss,
    /// The number of heap records per table.
    relations: BTreeMap<String, u64>,
    /// The IDs of prepared transactions that are not finished yet.
    prepared: BTreeSet<u32>,
}

impl Totals {
    /// Adds one output line of `pg_waldump`.
    fn add(&mut self, line: &str) {
        let Some(line) = Line::parse(line) else { return };
        match line {
            Line::Commit(commit) => {
                self.prepared.remove(&commit.xid);
                let first = self.loss.between.take().map_or_else(|| commit.at.clone(), |(first, _)| first);
                self.loss.between = Some((first, commit.at.clone()));
                self.loss.transactions += 1;
                if self.loss.listed.len() < LISTED_MAX {
                    self.loss.listed.push(commit);
                }
            }
            Line::Prepare(xid) => drop(self.prepared.insert(xid)),
            Line::Abort(xid) => drop(self.prepared.remove(&xid)),
            Line::Heap(relation) => {
                *self.relations.entry(relation.to_owned()).or_default() += 1;
            }
        }
    }
}

/// The kinds of `pg_waldump` lines that the report uses.
#[derive(Debug, PartialEq, Eq)]
enum Line<'a> {
    Commit(Commit),
    Prepare(u32),
    Abort(u32),
    Heap(&'a str),
}

impl Line<'_> {
    fn parse(line: &str) -> Option<Line<'_>> {
        let manager = line.strip_prefix("rmgr: ")?.split_whitespace().next()?;
        let (_, words) = line.split_once("desc: ")?;
        let own_xid = || line.split_once("tx:")?.1.split(',').next()?.trim().parse().ok();
        // The description of a `COMMIT PREPARED` or `ROLLBACK PREPARED` record starts with the ID of the
        // prepared transaction, which is not the record's own transaction ID.
        let (kind, rest) = words.split_once(' ')?;
        let finished = || rest.split(':').next()?.trim().parse().ok();
        match (manager, kind) {
            ("Transaction", "COMMIT") => commit(line, own_xid()?, rest),
            ("Transaction", "COMMIT_PREPARED") => commit(line, finished()?, rest.split_once(": ")?.1),
            ("Transaction", "PREPARE") => own_xid().map(Line::Prepare),
            ("Transaction", "ABORT_PREPARED") => finished().map(Line::Abort),
            ("Heap" | "Heap2", _) => {
                let relation = line.split_once("blkref #0: rel ")?.1.split_whitespace().next()?;
                let number: u32 = relation.rsplit('/').next()?.parse().ok()?;
                (number >= FIRST_USER_OID).then_some(Line::Heap(relation))
            }
            (_, _) => None,
        }
    }
}

/// Parses a commit record. `rest` has the form `2026-11-25 04:00:00.123456 UTC; inval msgs: …`.
fn commit<'a>(line: &str, xid: u32, rest: &str) -> Option<Line<'a>> {
    let (_, lsn) = line.split_once("lsn: ")?;
    let time = rest.split(" UTC").next()?;
    let at = format!("{}Z", time.replace(' ', "T"));
    Some(Line::Commit(Commit { xid, at, lsn: parse_lsn(lsn.split(',').next()?.trim())? }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(manager: &str, xid: u32, words: &str) -> String {
        format!(
            "rmgr: {manager:<11} len (rec/tot):     34/    34, tx: {xid:>10}, lsn: 0/0150A2F8, prev 0/0150A2B8, \
             desc: {words}"
        )
    }

    const TIME: &str = "2026-11-25 04:00:00.123456 UTC";

    #[test]
    fn counts_only_committed_transactions() {
        let mut totals = Totals::default();
        let transaction = |xid, words: String| line("Transaction", xid, &words);
        let lines = [
            transaction(7, format!("COMMIT {TIME}; inval msgs: catcache 51")),
            transaction(8, format!("ABORT {TIME}")),
            transaction(9, format!("PREPARE gid a: {TIME}")),
            transaction(10, format!("PREPARE gid b: {TIME}")),
            transaction(11, format!("PREPARE gid c: {TIME}")),
            transaction(0, format!("COMMIT_PREPARED 9: {TIME}")),
            transaction(0, format!("ABORT_PREPARED 10: {TIME}")),
            transaction(12, "ASSIGNMENT xtop 7: subxacts: 12".to_owned()),
            line("Heap", 7, "INSERT off 3 flags 0x00, blkref #0: rel 1663/5/16384 blk 0"),
            line("Heap", 7, "INSERT off 3 flags 0x00, blkref #0: rel 1663/5/1259 blk 0"),
            "pg_waldump: error: error in WAL record at 0/1".to_owned(),
        ];
        lines.iter().for_each(|line| totals.add(line));
        let at = "2026-11-25T04:00:00.123456Z".to_owned();
        let commit = |xid| Commit { xid, at: at.clone(), lsn: 0x150_a2f8 };
        assert_eq!(totals.loss.listed, [commit(7), commit(9)]);
        assert_eq!(totals.loss.transactions, 2);
        assert_eq!(totals.prepared, BTreeSet::from([11]));
        assert_eq!(totals.relations, BTreeMap::from([("1663/5/16384".to_owned(), 1)]));
        assert_eq!(totals.loss.between, Some((at.clone(), at)));
    }

    #[test]
    fn loss_is_displayed_and_round_trips_as_json() {
        let location = |lsn| Position { timeline: 3, lsn };
        let loss = Loss {
            fork: location(0x500_0060),
            end: location(0x500_8a10),
            bytes: 35_248,
            transactions: 12,
            between: Some(("a".to_owned(), "b".to_owned())),
            ..Loss::default()
        };
        let sentence = "12 transactions in 34 kB of WAL from 0/5000060 to 0/5008A10 on timeline 3, committed between a and b";
        assert_eq!(loss.to_string(), sentence);
        let gap = Gap { from: location(0x500_0060), to: 0x600_0000 };
        let loss = Loss { missing: vec![gap], prepared: 1, ..loss };
        let more = "; 1 more were prepared and not finished; the WAL from 0/5000060 to 0/6000000 on timeline 3 is missing and \
                    may contain more";
        assert_eq!(loss.to_string(), format!("{sentence}{more}"));
        let text = serde_json::to_string(&loss).unwrap();
        assert!(text.contains(r#""fork":{"timeline":3,"lsn":"0/5000060"}"#), "{text}");
        assert_eq!(serde_json::from_str::<Loss>(&text).unwrap(), loss);
    }
}
