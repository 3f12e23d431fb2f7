//! Reads the times of commits from WAL files.

use crate::lsn::{Position, format_lsn, segment_name};
use crate::settings::Settings;
use crate::util::child_process::Program;
use jiff::Timestamp;
use std::path::Path;

impl Settings {
    /// Like [`Settings::dump`], for the transaction records in the segments of `dir`.
    pub(crate) fn dump_transactions(&self, dir: &Path, from: Position, end: u64, segment: u64) -> Program {
        let dump = self.program("pg_waldump").args(["-r", "Transaction", "-p"]).arg(dir);
        dump.args(["-t", &from.timeline.to_string(), "-s", &format_lsn(from.lsn), "-e", &format_lsn(end)])
            .args([from.lsn, end.saturating_sub(1)].map(|lsn| segment_name(from.timeline, lsn, segment)))
    }
}

/// The time in a line of `pg_waldump`, if that describes a commit.
pub(crate) fn commit_time(line: &str) -> Option<Timestamp> {
    let rest = match line.split_once("desc: ")?.1.split_once(' ')? {
        ("COMMIT", rest) => rest,
        ("COMMIT_PREPARED", rest) => rest.split_once(": ")?.1,
        _ => return None,
    };
    format!("{}Z", rest.split_once(" UTC")?.0).parse().ok()
}

#[cfg(test)]
mod tests {
    use super::commit_time;

    #[test]
    fn only_commits_have_a_time() {
        let time = |kind| commit_time(&format!("desc: {kind} 1970-01-01 00:00:01.000002 UTC; inval msgs: 5"));
        let found = ["COMMIT", "COMMIT_PREPARED 9:", "ABORT"].map(|it| Some(time(it)?.as_microsecond()));
        assert_eq!(found, [Some(1_000_002), Some(1_000_002), None]);
    }
}
