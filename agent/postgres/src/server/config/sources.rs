//! Writes the configuration file that controls where WAL comes from and whether it is archived. A change
//! needs only a reload.
//!
//! An archive can contain WAL that is not part of the cluster's history, from an interrupted promotion or
//! from another cluster. Only files on the cluster's timelines are therefore restored, and a timeline is
//! archived only after it has been recorded as part of the history.

use crate::datadir::timelines::TimelineHistory;
use crate::error::Error;
use crate::lsn::segment_name;
use crate::names::SOURCES_CONF;
use crate::process::restore_command::{below_limit, interruptible, keeping_local_wal};
use crate::settings::{Settings, Upstream};
use crate::util::files;
use crate::util::quoting::quoted;
use crate::version::Feature;
use std::fmt::Write as _;
use std::path::Path;
use tokio::time::Instant;

/// The number of most recent timelines that the `restore_command` filter lists. A longer command could exceed
/// the size limit for arguments, and would not run at all.
const TIMELINES_MAX: usize = 500;

/// The last line of the file while a standby could not replace its WAL receiver. The value is PostgreSQL's default.
pub(crate) const LONG_TIMEOUT: &str = "wal_receiver_timeout = '60s'\n";

/// The states that the file can describe.
pub(crate) enum Sources<'a> {
    /// No streaming, no archive restore and no archiving.
    Closed,
    /// No streaming and no archive restore. The user's archiving settings apply.
    Archiving,
    /// Streaming, archive restore or both. The user's archiving settings apply, which matters with `archive_mode =
    /// always`.
    Open {
        /// The server to stream from, if any.
        source: Option<&'a Upstream>,
        /// The slot to stream through; empty if there is none.
        slot: String,
        /// The `restore_command`; empty if there is none.
        restore: String,
        /// The end of `primary_conninfo`, with parameters for this member's WAL sender.
        walsender_options: String,
        /// Whether `wal_init_zero` is turned off.
        sparse_segments: bool,
        /// The `wal_receiver_status_interval`, if the upstream depends on it.
        reply_interval: Option<&'static str>,
    },
}

impl Settings {
    /// Writes the file. It takes effect at the next reload.
    pub(crate) async fn write_sources(&self, sources: &Sources<'_>) -> Result<(), Error> {
        if matches!(sources, Sources::Open { .. }) && self.keeps_unlogged()? {
            self.discard_unlogged().await?;
        }
        if self.has_sources(sources)? {
            return Ok(());
        }
        let mut text = self.text(sources);
        if matches!(sources, Sources::Open { .. }) && self.has_long_timeout()? {
            text += LONG_TIMEOUT;
        }
        files::write(self.data_dir.join(SOURCES_CONF), text.into_bytes()).await
    }

    pub(crate) fn has_long_timeout(&self) -> Result<bool, Error> {
        Ok(files::read(&self.data_dir.join(SOURCES_CONF))?.is_some_and(|text| text.ends_with(LONG_TIMEOUT)))
    }

    /// Whether the file already describes this state.
    pub(crate) fn has_sources(&self, sources: &Sources<'_>) -> Result<bool, Error> {
        Ok(files::read(&self.data_dir.join(SOURCES_CONF))? == Some(self.text(sources)))
    }

    /// Whether the file already has the connection and the slot of this state, so that a WAL receiver keeps running.
    pub(crate) fn has_connection(&self, sources: &Sources<'_>) -> Result<bool, Error> {
        let current = files::read(&self.data_dir.join(SOURCES_CONF))?.unwrap_or_default();
        let is_connection = |line: &&str| line.starts_with("primary_");
        Ok(current.lines().filter(is_connection).eq(self.text(sources).lines().filter(is_connection)))
    }

    fn text(&self, sources: &Sources<'_>) -> String {
        let (conninfo, slot, restore) = match sources {
            Sources::Closed | Sources::Archiving => (String::new(), "", ""),
            Sources::Open { source, slot, restore, walsender_options, .. } => {
                let conninfo = source.map(|source| self.conninfo(source) + walsender_options);
                (conninfo.unwrap_or_default(), slot.as_str(), restore.as_str())
            }
        };
        let mut text = String::new();
        let settings = [
            ("primary_conninfo", conninfo.as_str()),
            ("primary_slot_name", slot),
            ("restore_command", restore),
        ];
        let suspended = ["archive_command", "archive_library"].map(|name| (name, ""));
        let suspended = suspended.into_iter().filter(|(name, _)| self.is_suspended(name, sources));
        let sparse = matches!(sources, Sources::Open { sparse_segments: true, .. })
            .then_some(("wal_init_zero", "off"));
        for (name, value) in settings.into_iter().chain(suspended).chain(sparse) {
            writeln!(text, "{name} = {}", quoted(value)).expect("writing to a string");
        }
        if let Sources::Open { reply_interval: Some(interval), .. } = sources {
            writeln!(text, "wal_receiver_status_interval = '{interval}'").expect("writing to a string");
        }
        text
    }

    /// Whether this parameter is set to an empty value to suspend archiving. The archiver then just waits,
    /// whereas a failing command would make it retry, log errors and sleep for a minute.
    fn is_suspended(&self, name: &str, sources: &Sources<'_>) -> bool {
        // PostgreSQL 14 has no `archive_library`.
        let known = name == "archive_command" || self.has(Feature::ArchiveLibrary);
        known && matches!(sources, Sources::Closed)
    }

    /// The user's `restore_command`, wrapped in a filter for the files of `history` and for the `limit` in that file. Its placeholders
    /// and exit status are preserved.
    pub(crate) async fn restore(
        &self,
        history: &TimelineHistory,
        limit: Option<&Path>,
        deadline: Instant,
    ) -> Result<String, Error> {
        let Some(command) = &self.restore_command else { return Ok(String::new()) };
        let segment = self.control(deadline).await?.segment;
        let mut command = keeping_local_wal(command);
        if let Some(limit) = limit {
            command = below_limit(&command, limit, segment);
        }
        Ok(with_history_filter(&interruptible(&command), history, segment))
    }
}

/// Wraps a `restore_command` so that it fetches only files of these timelines: all files of the newest, and
/// of each older one the segments before the first one in which a later timeline begins. Later segments contain
/// diverged WAL, which PostgreSQL would replay if the archive lacked the right file. After a point-in-time
/// recovery, the lowest switch point need not be that of the next timeline.
fn with_history_filter(command: &str, history: &TimelineHistory, segment: u64) -> String {
    let mut cases = String::new();
    let mut next: Option<u64> = None;
    for (timeline, fork) in history.iter().rev().take(TIMELINES_MAX) {
        let case = match next {
            None => format!("{timeline:08X}*) ;; "),
            Some(lsn) => {
                let end = segment_name(*timeline, lsn, segment);
                format!("{timeline:08X}.history) ;; {timeline:08X}*) [ %f \\< {end} ] || exit 1 ;; ")
            }
        };
        cases.push_str(&case);
        next = Some(next.map_or(fork.lsn, |later| later.min(fork.lsn)));
    }
    format!("case %f in {cases}*) exit 1 ;; esac; {command}")
}

/// PostgreSQL's maximum length of a name, in bytes.
const NAME_MAX: usize = 63;

/// The name of a member's slot. Members whose names differ only in case, or in `-`, `.` and `_`, share one, and then
/// only one of them streams.
pub fn slot_name(member: &str) -> String {
    let mut name = String::new();
    for character in member.chars().flat_map(char::to_lowercase) {
        match character {
            'a'..='z' | '0'..='9' | '_' => name.push(character),
            '-' | '.' => name.push('_'),
            other => name.push_str(&format!("u{:04}", u32::from(other))),
        }
    }
    name.truncate(NAME_MAX);
    name
}

#[cfg(test)]
mod tests {
    use super::with_history_filter;
    use crate::Position;
    use crate::TimelineHistory;
    use std::process::Command;

    /// The exit code of the wrapped command for this file.
    fn exit_code(command: &str, history: &TimelineHistory, file: &str) -> Option<i32> {
        let line = with_history_filter(command, history, 1 << 24).replace("%f", file);
        Command::new("sh").args(["-c", &line]).status().unwrap().code()
    }

    #[test]
    fn restores_only_files_of_the_history() {
        let at = |timeline, lsn| Position { timeline, lsn };
        let history =
            TimelineHistory::from([(1, at(0, 0)), (3, at(1, 0x0a12_3456)), (0x1f, at(3, 0x1_0b00_0000))]);
        let wanted = [
            "00000001.history",
            "00000003.history",
            "0000001F.history",
            "000000010000000000000009",
            "00000003000000000000000A",
            "00000003000000010000000A",
            "0000001F000000010000000B",
            "0000001F0000000500000000",
        ];
        let refused = [
            "00000002.history",
            "00000020.history",
            "000000020000000000000009",
            "00000001000000000000000A",
            "000000010000000100000000",
            "00000003000000010000000B",
            "000000200000000500000000",
        ];
        for (files, code) in [(wanted.as_slice(), 7), (&refused, 1)] {
            for file in files {
                assert_eq!(exit_code("true && exit 7", &history, file), Some(code), "{file}");
            }
        }
        assert_eq!(exit_code("true", &TimelineHistory::new(), "00000001.history"), Some(1));
    }

    #[test]
    fn refuses_wal_that_a_point_in_time_recovery_has_abandoned() {
        let at = |timeline, lsn| Position { timeline, lsn };
        let history = TimelineHistory::from([(1, at(0, 0)), (2, at(1, 0x700_00a0)), (3, at(2, 0x500_2138))]);
        for (timeline, segment, code) in [(1, 4, 0), (1, 5, 1), (1, 6, 1), (2, 7, 1), (3, 5, 0)] {
            let file = format!("{timeline:08X}{segment:016X}");
            assert_eq!(exit_code("true", &history, &file), Some(code), "{file}");
        }
    }

    #[test]
    fn a_long_history_is_short_enough_for_the_shell() {
        let history: TimelineHistory =
            (1..5_000).map(|n| (n, Position { timeline: n - 1, lsn: u64::from(n) << 24 })).collect();
        assert_eq!(exit_code("true", &history, "00001387.history"), Some(0));
        assert_eq!(exit_code("true", &history, "00001388.history"), Some(1));
        assert!(with_history_filter("", &history, 1 << 24).len() < 60_000);
    }
}
