//! Finds the end of the WAL by reading its files, for a stopped server or a standby that cannot report it.
//!
//! The result is the end of the last *complete* record. A lower value could lose commits in an election.

use crate::datadir::control::ControlData;
use crate::error::Error;
use crate::lsn::{Position, format_lsn, parse_lsn, segment_name, segment_suffix};
use crate::settings::Settings;
use crate::util::child_process::Program;
use crate::util::files;
use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::FileExt as _;
use tokio::time::Instant;

const PAGE: u64 = 8192;
/// The size of the header of a segment's first page, in bytes. Other pages have a short header.
const LONG_HEADER: u64 = 40;
const SHORT_HEADER: u64 = 24;

/// The end of the WAL that precedes the record at `lsn`. `pg_waldump` fails if its range ends with a page header.
pub(crate) fn end_before(lsn: u64, segment: u64) -> u64 {
    let begins_page = lsn % segment == LONG_HEADER || lsn % PAGE == SHORT_HEADER;
    if begins_page { lsn - lsn % PAGE } else { lsn }
}

/// The position of the record that follows WAL which ends at `end`.
pub(crate) fn record_start(end: u64, segment: u64) -> u64 {
    if end.is_multiple_of(segment) {
        end + LONG_HEADER
    } else if end.is_multiple_of(PAGE) {
        end + SHORT_HEADER
    } else {
        end
    }
}

impl Settings {
    /// The end of the last complete record, following timeline switches.
    pub(crate) async fn wal_end(&self, control: &ControlData, deadline: Instant) -> Result<Position, Error> {
        let start = if control.clean { control.checkpoint } else { control.redo };
        let end = match self.end_after_shutdown(control, deadline).await? {
            Some(end) => self.follow_timelines(end, control.segment, deadline).await?,
            None => self.wal_end_from(start, control.segment, deadline).await?,
        };
        Ok(end.max(control.recovery_end))
    }

    /// A shortcut for a switchover: a primary writes nothing after its shutdown checkpoint, so `pg_waldump` prints little and
    /// runs only once. `None` if the shortcut does not apply.
    async fn end_after_shutdown(
        &self,
        control: &ControlData,
        deadline: Instant,
    ) -> Result<Option<Position>, Error> {
        let start = control.checkpoint;
        let segment = control.segment;
        let end = (start.lsn / segment + 1) * segment;
        if !control.clean_primary || self.segments_end(start, segment)? != end {
            return Ok(None);
        }
        Ok(self.last_printed(start, end, segment, deadline).await?.map(|lsn| Position { lsn, ..start }))
    }

    /// Like [`Settings::wal_end`], scanning from `start`.
    pub(crate) async fn wal_end_from(
        &self,
        start: Position,
        segment: u64,
        deadline: Instant,
    ) -> Result<Position, Error> {
        self.follow_timelines(self.scan(start, segment, deadline).await?, segment, deadline).await
    }

    /// The end of the WAL, given the `end` of one of its timelines.
    async fn follow_timelines(
        &self,
        mut end: Position,
        segment: u64,
        deadline: Instant,
    ) -> Result<Position, Error> {
        while let Some((next, fork)) = self.next_timeline(end, segment)? {
            end = self.scan(Position { timeline: next, lsn: fork }, segment, deadline).await?;
        }
        Ok(end)
    }

    /// The end of the last complete record on the timeline of `start`, scanning from there.
    ///
    /// Normally only the last segment is read, because its existence implies that the earlier ones are
    /// complete. If no record starts in it, because one record spans whole segments, earlier segments are
    /// read too.
    pub(crate) async fn scan(
        &self,
        start: Position,
        segment: u64,
        deadline: Instant,
    ) -> Result<Position, Error> {
        let end = self.segments_end(start, segment)?;
        let mut from = end;
        let mut segments = 1;
        while from > start.lsn {
            from = end.saturating_sub(segments * segment).max(start.lsn);
            if let Some(lsn) =
                self.last_record(Position { lsn: from, ..start }, end, segment, deadline).await?
            {
                return Ok(Position { lsn, ..start });
            }
            segments *= 2;
        }
        Ok(start)
    }

    /// The end of the last complete record that starts at or after `from`; `None` if there is none.
    async fn last_record(
        &self,
        from: Position,
        end: u64,
        segment: u64,
        deadline: Instant,
    ) -> Result<Option<u64>, Error> {
        // Use `--quiet`, because printing the records takes twenty times as long as reading them.
        let read = self.dump(from, end, segment).arg("--quiet").finish(deadline).await?;
        if let Some(last) = last_read(&read.err) {
            return self.last_printed(Position { lsn: last, ..from }, end, segment, deadline).await;
        }
        if !read.succeeded {
            let none = read.err.contains("could not find a valid record") || self.is_zeroed(from, segment)?;
            return if none { Ok(None) } else { Err(read.into_error()) };
        }
        // No error means that complete records fill the segment to its end.
        let mut at = end;
        let mut pages = 1;
        while at > from.lsn {
            at = end.saturating_sub(pages * PAGE).max(from.lsn);
            if let Some(last) =
                self.last_printed(Position { lsn: at, ..from }, end, segment, deadline).await?
            {
                return Ok(Some(last));
            }
            pages *= 2;
        }
        Ok(None)
    }

    /// Whether the segment at `at` was preallocated and never written. The message of `pg_waldump` for such a file
    /// depends on the version.
    fn is_zeroed(&self, at: Position, segment: u64) -> Result<bool, Error> {
        let path = self.wal_dir().join(segment_name(at.timeline, at.lsn, segment));
        let mut header = [0; LONG_HEADER as usize];
        let read = File::open(&path).and_then(|mut file| file.read_exact(&mut header));
        read.map_err(Error::io(format!("read {}", path.display())))?;
        Ok(header.iter().all(|byte| *byte == 0))
    }

    /// Like [`Settings::last_record`], but parses the line that `pg_waldump` prints for each record.
    async fn last_printed(
        &self,
        from: Position,
        end: u64,
        segment: u64,
        deadline: Instant,
    ) -> Result<Option<u64>, Error> {
        // The exit status is ignored: `pg_waldump` fails when the WAL ends within a segment.
        let printed = self.dump(from, end, segment).finish(deadline).await?;
        Ok(printed.out.lines().rev().find_map(|line| record(line, segment)))
    }

    /// Prepares `pg_waldump` for a range. Without an end position it would wait five seconds for a missing
    /// segment. The segments are named because it would otherwise read the segment size from an arbitrary
    /// file, which may be preallocated and all zeros.
    pub(crate) fn dump(&self, from: Position, end: u64, segment: u64) -> Program {
        let dump = self.program("pg_waldump").arg("-p").arg(self.wal_dir());
        dump.args(["-t", &from.timeline.to_string(), "-s", &format_lsn(from.lsn), "-e", &format_lsn(end)])
            .arg(segment_name(from.timeline, from.lsn, segment))
            .arg(segment_name(from.timeline, end.saturating_sub(1), segment))
    }

    /// The end of the last segment of this timeline that contains WAL, searching from the segment of `start`.
    ///
    /// Future segments are preallocated with zeros or recycled. Both a primary and a WAL receiver sync a
    /// segment before they write the next one, so the segments with WAL are contiguous, and a binary search
    /// finds the last.
    ///
    /// On a disk that ignores syncs, valid WAL may follow a gap, so the result may exceed what recovery would
    /// reach. At worst the data directory is then considered diverged and is quarantined; the result is never
    /// too low. After a clean shutdown it is exact, because `start` is the shutdown checkpoint in the last
    /// segment.
    fn segments_end(&self, start: Position, segment: u64) -> Result<u64, Error> {
        let names = self.wal_names()?;
        let exists = |number: u64| names.contains(&segment_name(start.timeline, number * segment, segment));
        let mut written = start.lsn / segment;
        if !exists(written) {
            return Ok(written * segment);
        }
        let mut beyond = written + 1;
        while exists(beyond) {
            beyond += 1;
        }
        while written + 1 < beyond {
            let middle = written.midpoint(beyond);
            if self.has_wal(start.timeline, middle * segment, segment)? {
                written = middle;
            } else {
                beyond = middle;
            }
        }
        Ok(beyond * segment)
    }

    /// Whether the header of the segment's first page matches this timeline and address. A recycled segment
    /// has an old address, and the first segment of a timeline may start with a page of its parent.
    fn has_wal(&self, timeline: u32, lsn: u64, segment: u64) -> Result<bool, Error> {
        let path = self.wal_dir().join(segment_name(timeline, lsn, segment));
        let mut magic_and_flags = [0; 4];
        let mut owner = [0; 4];
        let mut address = [0; 8];
        let read = File::open(&path).and_then(|mut file| {
            file.read_exact(&mut magic_and_flags)?;
            file.read_exact(&mut owner)?;
            file.read_exact(&mut address)
        });
        read.map_err(Error::io(format!("read {}", path.display())))?;
        Ok(u32::from_ne_bytes(owner) == timeline && u64::from_ne_bytes(address) == lsn)
    }

    /// The highest timeline that branched off at or before `end` and has a local segment, with its switch
    /// LSN.
    fn next_timeline(&self, end: Position, segment: u64) -> Result<Option<(u32, u64)>, Error> {
        for child in self.histories()?.into_iter().rev().filter(|timeline| *timeline > end.timeline) {
            let fork = self.timeline_history(child)?.get(&child).copied();
            if let Some(fork) = fork.filter(|fork| fork.timeline == end.timeline && fork.lsn <= end.lsn)
                && self.has_segment(child, fork.lsn, segment)?
            {
                return Ok(Some((child, fork.lsn)));
            }
        }
        Ok(None)
    }

    /// The timeline of the byte before `lsn`: the highest one that has a segment there and began before
    /// `lsn`.
    pub(crate) fn timeline_at(&self, lsn: u64, segment: u64) -> Result<u32, Error> {
        let wanted = segment_suffix(lsn.saturating_sub(1), segment);
        for name in self.wal_names()?.iter().rev() {
            let Some((timeline, _)) = name.split_at_checked(8).filter(|(_, rest)| *rest == wanted) else {
                continue;
            };
            let Ok(timeline) = u32::from_str_radix(timeline, 16) else { continue };
            if self.timeline_history(timeline)?.get(&timeline).is_none_or(|fork| fork.lsn < lsn) {
                return Ok(timeline);
            }
        }
        Err(Error::Unfit(format!("pg_wal has no segment with the WAL before {}", format_lsn(lsn))))
    }

    pub(crate) fn has_segment(&self, timeline: u32, lsn: u64, segment: u64) -> Result<bool, Error> {
        files::exists(&self.wal_dir().join(segment_name(timeline, lsn, segment)))
    }

    /// Removes the first segment of a timeline if it has less WAL than the same segment of the parent
    /// timeline. A standby that is killed while it receives that segment has a partial file on the new
    /// timeline and a complete one on the old. Recovery reads the new file, and could end before commits that
    /// were acknowledged.
    ///
    /// Unless the server `is_running`, a power failure may have left gaps in the segment, so all of it is read.
    pub(crate) async fn remove_partial_segments(
        &self,
        is_running: bool,
        deadline: Instant,
    ) -> Result<(), Error> {
        let control = self.control(deadline).await?;
        let segment = control.segment;
        for child in self.histories()? {
            let Some(fork) = self.timeline_history(child)?.get(&child).copied() else { continue };
            let begin = fork.lsn / segment * segment;
            let is_duplicated = fork.lsn > begin
                && fork.lsn >= control.redo.lsn
                && self.has_segment(child, begin, segment)?
                && self.has_segment(fork.timeline, begin, segment)?;
            if !is_duplicated || is_running && self.has_reached_fork(child, fork, segment) {
                continue;
            }
            let ends = async |timeline| {
                self.last_record(Position { timeline, lsn: begin }, begin + segment, segment, deadline).await
            };
            let new = ends(child).await?;
            let old = ends(fork.timeline).await?;
            if new < Some(fork.lsn) && new < old {
                tracing::warn!(
                    timeline = child,
                    "removing a partial WAL segment; the previous timeline has the complete one"
                );
                files::remove(&self.wal_dir().join(segment_name(child, begin, segment)))?;
            }
        }
        Ok(())
    }

    /// Whether the first segment of `child` has the same WAL just before the switch point as its parent's. A segment is written in
    /// order, so it is then complete. This takes microseconds, whereas scanning both segments would delay an election.
    fn has_reached_fork(&self, child: u32, fork: Position, segment: u64) -> bool {
        let end = fork.lsn % segment;
        let tail = |timeline| {
            let mut bytes = vec![0; end.min(PAGE) as usize];
            let file = File::open(self.wal_dir().join(segment_name(timeline, fork.lsn, segment))).ok()?;
            file.read_exact_at(&mut bytes, end - end.min(PAGE)).ok().map(|()| bytes)
        };
        tail(child).is_some_and(|own| own.iter().any(|byte| *byte != 0) && tail(fork.timeline) == Some(own))
    }
}

/// The start of the last record that `pg_waldump` could read, taken from its error message.
fn last_read(message: &str) -> Option<u64> {
    let (_, last) = message.split_once("error in WAL record at ")?;
    parse_lsn(last.split(':').next()?)
}

/// The end of the record on a line of `pg_waldump`. A segment switch record extends to the end of its
/// segment.
pub(crate) fn record(line: &str, segment: u64) -> Option<u64> {
    let (_, lengths) = line.split_once("len (rec/tot):")?;
    let (_, total) = lengths.split_once(',')?.0.split_once('/')?;
    let (_, at) = line.split_once("lsn: ")?;
    // A WAL record stores its length in 32 bits, so a larger value is invalid.
    let length = total.trim().parse::<u32>().ok()?;
    let end = record_end(parse_lsn(at.split(',').next()?.trim())?, length.into(), segment)?;
    if line.contains("desc: SWITCH") { end.checked_next_multiple_of(segment) } else { Some(end) }
}

/// The end of a record, including the page headers that it crosses; `None` if that overflows the address
/// space.
fn record_end(start: u64, length: u64, segment: u64) -> Option<u64> {
    let mut at = start;
    let mut left = length;
    loop {
        let room = PAGE - at % PAGE;
        if left <= room {
            return at.checked_add(left)?.checked_next_multiple_of(8);
        }
        left -= room;
        at = at.checked_add(room)?;
        at = at.checked_add(if at.is_multiple_of(segment) { LONG_HEADER } else { SHORT_HEADER })?;
    }
}

#[cfg(test)]
mod tests {
    use super::{record, record_end};
    use crate::datadir::timelines::history;
    use crate::lsn::{Position, format_lsn, segment_start_lsn, segment_suffix};

    #[test]
    fn history_maps_each_timeline_to_its_switch_point() {
        let forks = history(5, "1\t0/3000000\tno recovery target specified\n\n2\t0/5000060\treason\n");
        let at = |timeline, lsn| Position { timeline, lsn };
        let expected = [(1, at(0, 0)), (2, at(1, 0x300_0000)), (5, at(2, 0x500_0060))];
        assert_eq!(forks.into_iter().collect::<Vec<_>>(), expected);
        assert_eq!(history(1, "").len(), 1);
        assert_eq!(history(4, "").into_iter().collect::<Vec<_>>(), [(4, at(0, 0))]);
    }

    #[test]
    fn record_end_includes_crossed_page_headers() {
        assert_eq!(record_end(0x300_0028, 114, 1 << 24), Some(0x300_00a0));
        assert_eq!(record_end(8_100, 92, 1 << 24), Some(8_192));
        assert_eq!(record_end(8_100, 100, 1 << 24), Some(8_192 + 24 + 8));
        assert_eq!(record_end((1 << 24) - 8, 16, 1 << 24), Some((1 << 24) + 40 + 8));
        assert_eq!(record_end(u64::MAX - 8, 16, 1 << 24), None);
    }

    #[test]
    fn parses_pg_waldump_lines_and_segment_names() {
        let line = "rmgr: XLOG        len (rec/tot):    114/   114, tx:          0, lsn: 0/03000028, prev 0/02000100, desc: x";
        assert_eq!(record(line, 1 << 24), Some(0x300_00a0));
        assert_eq!(record("pg_waldump: error: x", 1 << 24), None);
        let switch = "rmgr: XLOG        len (rec/tot):     24/    24, tx:          0, lsn: 0/03000110, prev 0/030000D8, desc: SWITCH ";
        assert_eq!(record(switch, 1 << 24), Some(0x400_0000));
        assert_eq!(format_lsn(0x1_0300_0028), "1/3000028");
        assert_eq!(segment_suffix(0x1_0300_0028, 1 << 24), "0000000100000003");
        assert_eq!(segment_start_lsn("000000020000000100000003", 1 << 24), Some(0x1_0300_0000));
        assert!(
            ["00000002.history", "waiting", ""].iter().all(|name| segment_start_lsn(name, 1 << 24).is_none())
        );
    }
}
