//! What a standby finds when it comes back: whether the WAL that it needs next is still to be had.

use crate::wal::{TimelineHistory, begin_of, segment_name};
use crate::{DataDirState, Error, Instant, Position, Postgres, Settings, Upstream, files};
use std::fs;
use std::path::Path;

/// What the archive's command is told to be the oldest file that is still needed. PostgreSQL says this, too, where it
/// doesn't know; so nothing is cleared away.
const NO_RESTART_POINT: &str = "000000000000000000000000";

/// A command that ends with more than this couldn't be run, or was ended by a signal; it says nothing about the file.
const CODE_MAX: i32 = 125;

impl Postgres {
    /// Whether the WAL that this standby needs next is gone for good: the source has gone on without it and lists it no
    /// more, nor does the archive have it, as far as it belongs to this history. To be asked when nothing has streamed
    /// for a while; what only isn't there yet isn't gone.
    ///
    /// # Errors
    /// If either of them can't be asked; then nothing is known.
    pub async fn source_lacks_wal(
        &self,
        source: &Upstream,
        history: &TimelineHistory,
        by: Instant,
    ) -> Result<bool, Error> {
        let segment = self.setup().control(by).await?.segment;
        let (system_id, next) = self.next_wal(segment, by).await?;
        let (system, end) = self.setup().identify(source, by).await?;
        if system != system_id {
            return Err(Error::Unfit(format!("{}:{} is of another cluster", source.host, source.port)));
        }
        let opened = Position { timeline: sends_from(history, next, segment), ..next };
        if end.lsn <= next.lsn || self.source_has(source, opened, segment, by).await? {
            return Ok(false);
        }
        let owner = history.iter().rev().find(|(_, fork)| fork.lsn / segment <= next.lsn / segment);
        match (&self.setup().restore_command, owner) {
            (Some(command), Some((timeline, _))) => {
                let name = segment_name(*timeline, next.lsn, segment);
                Ok(!self.setup().is_archived(command, &name, segment, by).await?)
            }
            (_, _) => Ok(true),
        }
    }

    /// Whether the source has the segment with this position. If it refuses SQL, the segment is requested by streaming.
    async fn source_has(
        &self,
        source: &Upstream,
        at: Position,
        segment: u64,
        by: Instant,
    ) -> Result<bool, Error> {
        let name = segment_name(at.timeline, at.lsn, segment);
        let sql = format!("SELECT '{name}' IN (SELECT pg_ls_dir('pg_wal', true, false))");
        if let Ok(answer) = self.setup().query(source, &sql, by).await {
            return Ok(answer == "t");
        }
        let folder = self.setup().run_dir.join("requested.wal");
        let (receive, _) =
            self.setup().receive_wal(source, at, at.lsn / segment * segment, segment, &folder)?;
        let ended = receive.arg("--no-sync").finish(by).await;
        drop(fs::remove_dir_all(folder));
        match ended? {
            // The message may be translated, but only that for a missing segment names it.
            ended
                if ended
                    .err
                    .lines()
                    .any(|line| line.contains("replication stream") && line.contains(&name)) =>
            {
                Ok(false)
            }
            ended => ended.success().map(|()| true),
        }
    }

    /// The cluster, and the place whose WAL is needed next. One that takes no connections yet shows that in the title of
    /// its startup process: after a rewind it may begin long before the place that its files are at.
    async fn next_wal(&self, segment: u64, by: Instant) -> Result<(u64, Position), Error> {
        let starting = match self.probe(by).await {
            Ok(standing) => return Ok((standing.system_id, standing.position)),
            Err(error) if error.is_starting() => error,
            Err(error) => match self.inspect(by).await? {
                DataDirState::Present(present) => return Ok((present.system_id, present.position)),
                DataDirState::Absent | DataDirState::Foreign(_) | DataDirState::Incomplete(_) => {
                    return Err(error);
                }
            },
        };
        let title = self.startup().map(|(_, title)| title).ok_or(starting)?;
        let name = title.split_once("waiting for ").map(|(_, name)| name.trim()).unwrap_or_default();
        let awaited =
            begin_of(name, segment).zip(name.get(..8).and_then(|id| u32::from_str_radix(id, 16).ok()));
        let (lsn, timeline) = awaited.ok_or_else(|| Error::Unfit(format!("{title}: waits for no WAL")))?;
        Ok((self.setup().control(by).await?.system_id, Position { timeline, lsn }))
    }
}

impl Settings {
    /// Whether the user's command fetches this segment. It is thrown away again.
    async fn is_archived(&self, command: &str, name: &str, bytes: u64, by: Instant) -> Result<bool, Error> {
        let path = self.run_dir.join("restored.wal");
        files::remove(&path)?;
        let restored = self.restore_segment(command, name, &path, bytes, by).await;
        files::remove(&path)?;
        restored
    }

    /// Runs `restore_command` for a segment; `path` may be relative to the data directory. Returns whether it was found.
    pub(crate) async fn restore_segment(
        &self,
        command: &str,
        name: &str,
        path: &Path,
        bytes: u64,
        by: Instant,
    ) -> Result<bool, Error> {
        let line = filled(command, name, &path.to_string_lossy());
        let code = self.command("restore_command", &line).code(by).await;
        let found = fs::metadata(self.data_dir.join(path)).map(|file| file.len());
        match (code?, found) {
            (Some(0), Ok(length)) if length == bytes => Ok(true),
            (Some(0), Ok(length)) => Err(Error::Unfit(format!(
                "restore_command fetched {length} bytes of {name} instead of {bytes}"
            ))),
            (Some(code), _) if (0..=CODE_MAX).contains(&code) => Ok(false),
            (code, _) => {
                let words = code.map_or("ended by a signal".to_owned(), |code| format!("exit code {code}"));
                Err(Error::Program { program: "restore_command", words })
            }
        }
    }
}

/// The timeline of the segment that a source of this history opens when it is asked for the WAL from a place on: where the
/// next timeline begins in the same segment, it opens only that one's.
fn sends_from(history: &TimelineHistory, next: Position, segment: u64) -> u32 {
    if !history.contains_key(&next.timeline) {
        return next.timeline;
    }
    let begun = history.iter().rev().find(|(_, fork)| fork.lsn <= next.lsn);
    let on = begun.map_or(next.timeline, |(timeline, _)| *timeline);
    let later =
        history.iter().find(|(_, fork)| fork.timeline == on && fork.lsn / segment == next.lsn / segment);
    later.map_or(on, |(timeline, _)| *timeline)
}

/// The command as PostgreSQL would run it.
pub(crate) fn filled(command: &str, file: &str, path: &str) -> String {
    let mut line = String::new();
    let mut characters = command.chars();
    while let Some(character) = characters.next() {
        let next = if character == '%' { characters.next() } else { None };
        match (character, next) {
            ('%', Some('f')) => line.push_str(file),
            ('%', Some('p')) => line.push_str(path),
            ('%', Some('r')) => line.push_str(NO_RESTART_POINT),
            ('%', Some('%')) => line.push('%'),
            (character, next) => line.extend([character].into_iter().chain(next)),
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::{Position, TimelineHistory, filled, sends_from};

    #[test]
    fn a_source_sends_from_the_next_timeline_where_that_begins_in_the_same_segment() {
        let at = |timeline, lsn| Position { timeline, lsn };
        let history =
            TimelineHistory::from([(1, at(0, 0)), (3, at(1, 250)), (4, at(3, 260)), (5, at(4, 420))]);
        let from = |timeline, lsn| sends_from(&history, at(timeline, lsn), 100);
        assert_eq!([from(1, 120), from(1, 200), from(1, 249)], [1, 3, 3]);
        assert_eq!(
            [from(1, 250), from(3, 259), from(3, 260)],
            [4, 4, 4],
            "where it ends the next one goes on"
        );
        assert_eq!([from(4, 399), from(4, 400), from(5, 500)], [4, 5, 5]);
        assert_eq!(from(2, 300), 2, "a history that doesn't know of it says nothing");
    }

    #[test]
    fn the_placeholders_are_postgresqls() {
        let line = filled("a %f '%p' %r 100%% %x %", "F", "/p");
        assert_eq!(line, "a F '/p' 000000000000000000000000 100% %x %");
    }
}
