//! Checks whether the WAL that a standby needs next is still available, on its upstream server or in the
//! archive.

use crate::datadir::inspect::DataDirState;
use crate::datadir::timelines::TimelineHistory;
use crate::error::Error;
use crate::handle::Postgres;
use crate::lsn::{Position, format_lsn, segment_name, segment_start_lsn};
use crate::names::{REQUESTED_WAL, RESTORED_WAL};
use crate::settings::{Settings, Upstream};
use std::fs;
use tokio::time::Instant;

impl Postgres {
    /// Whether the WAL that this standby needs next is permanently unavailable: the source has written past
    /// it and has removed the segment, and the archive has no such segment in `history`. WAL that has not
    /// been written yet does not count as missing. Call it after streaming has stalled.
    ///
    /// # Errors
    /// If the source or the archive cannot be queried. The answer is unknown then.
    pub async fn source_lacks_wal(
        &self,
        source: &Upstream,
        history: &TimelineHistory,
        deadline: Instant,
    ) -> Result<bool, Error> {
        let segment = self.setup().control(deadline).await?.segment;
        let (system_id, next) = self.next_wal(segment, deadline).await?;
        let (system, end) = self.setup().identify(source, deadline).await?;
        if system != system_id {
            return Err(Error::Unfit(format!(
                "the source {}:{} belongs to another cluster (its system identifier differs)",
                source.host, source.port
            )));
        }
        let opened = Position { timeline: timeline_sent(history, next, segment), ..next };
        let _lock = self.lock_fetched_wal(deadline).await?;
        if end.lsn <= next.lsn || source_has(&self.setup(), source, opened, segment, deadline).await? {
            return Ok(false);
        }
        let owner = history.iter().rev().find(|(_, fork)| fork.lsn / segment <= next.lsn / segment);
        match (&self.setup().restore_command, owner) {
            (Some(command), Some((timeline, _))) => {
                let name = segment_name(*timeline, next.lsn, segment);
                Ok(!self.setup().is_archived(command, &name, segment, deadline).await?)
            }
            (_, _) => Ok(true),
        }
    }

    /// Why this standby cannot replay the WAL of the primary `source`, if that has other WAL at the same positions.
    ///
    /// # Errors
    /// If either server cannot be queried.
    pub async fn replay_obstacle(
        &self,
        source: &Upstream,
        deadline: Instant,
    ) -> Result<Option<String>, Error> {
        // Recovery ends the WAL receiver at an invalid record, and waits before it reads the record again.
        const REJECTS_WAL: &str = "SELECT count(*) > 0 FROM pg_stat_activity WHERE backend_type = 'startup' \
            AND wait_event = 'RecoveryRetrieveRetryInterval' AND pg_last_wal_receive_lsn() > pg_last_wal_replay_lsn()";
        let own = self.probe(deadline).await?;
        let (system, end) = self.setup().identify(source, deadline).await?;
        let replayed = format_lsn(own.replayed);
        if system != own.system_id {
            return Ok(None);
        }
        if end.timeline == own.position.timeline && end.lsn < own.replayed {
            let end = format_lsn(end.lsn);
            return Ok(Some(format!(
                "that WAL ends at {end}, but the standby has replayed its timeline up to {replayed}"
            )));
        }
        let rejects = self.sql.value("read the state of recovery", REJECTS_WAL, deadline).await? == "t";
        Ok(rejects.then(|| format!("the WAL that it has received has no valid record at {replayed}")))
    }

    /// Returns the system identifier and the position of the next WAL that this standby needs. If the server
    /// accepts no connections yet, the position is read from the title of its startup process: after a
    /// rewind, recovery may start long before the end of the local WAL.
    async fn next_wal(&self, segment: u64, deadline: Instant) -> Result<(u64, Position), Error> {
        let starting = match self.probe(deadline).await {
            Ok(status) => return Ok((status.system_id, status.position)),
            Err(error) if error.is_starting() => error,
            Err(error) => match self.inspect(deadline).await? {
                DataDirState::Present(info) => return Ok((info.system_id, info.position)),
                DataDirState::Absent | DataDirState::Foreign(_) | DataDirState::Incomplete(_) => {
                    return Err(error);
                }
            },
        };
        let title = self.postmaster.startup().map(|(_, title)| title).ok_or(starting)?;
        let name = title.split_once("waiting for ").map(|(_, name)| name.trim()).unwrap_or_default();
        let awaited = segment_start_lsn(name, segment)
            .zip(name.get(..8).and_then(|id| u32::from_str_radix(id, 16).ok()));
        let (lsn, timeline) = awaited
            .ok_or_else(|| Error::Unfit(format!("the startup process is not waiting for WAL: {title}")))?;
        Ok((self.setup().control(deadline).await?.system_id, Position { timeline, lsn }))
    }
}

/// Whether the source has the segment with this position. If it refuses SQL, the segment is requested by streaming.
async fn source_has(
    settings: &Settings,
    source: &Upstream,
    at: Position,
    segment: u64,
    deadline: Instant,
) -> Result<bool, Error> {
    let name = segment_name(at.timeline, at.lsn, segment);
    let sql = format!("SELECT '{name}' IN (SELECT pg_ls_dir('pg_wal', true, false))");
    if let Ok(answer) = settings.query(source, &sql, deadline).await {
        return Ok(answer == "t");
    }
    let directory = settings.run_dir.join(REQUESTED_WAL);
    let (receive, _) = settings.receive_wal(source, at, at.lsn / segment * segment, segment, &directory)?;
    let ended = receive.arg("--no-sync").finish(deadline).await;
    drop(fs::remove_dir_all(directory));
    match ended? {
        // The server's message may be translated, so look for the segment name, which only the error for
        // a missing segment contains.
        ended
            if ended.err.lines().any(|line| line.contains("replication stream") && line.contains(&name)) =>
        {
            Ok(false)
        }
        ended => ended.success().map(|()| true),
    }
}

impl Settings {
    /// Whether `restore_command` finds this segment. The fetched file is deleted again.
    async fn is_archived(
        &self,
        command: &str,
        name: &str,
        bytes: u64,
        deadline: Instant,
    ) -> Result<bool, Error> {
        // Some tools create further files beside the target.
        let directory = self.run_dir.join(RESTORED_WAL);
        drop(fs::remove_dir_all(&directory).or_else(|_| fs::remove_file(&directory)));
        fs::create_dir(&directory).map_err(Error::io(format!("create {}", directory.display())))?;
        let restored = self.restore_segment(command, name, &directory.join(name), bytes, deadline).await;
        drop(fs::remove_dir_all(&directory));
        restored
    }
}

/// The timeline of the segment file that a source with this history opens when it is asked for WAL from
/// `next` on. If the next timeline begins in the same segment, the source opens only the file of that
/// timeline.
fn timeline_sent(history: &TimelineHistory, next: Position, segment: u64) -> u32 {
    if !history.contains_key(&next.timeline) {
        return next.timeline;
    }
    let begun = history.iter().rev().find(|(_, fork)| fork.lsn <= next.lsn);
    let on = begun.map_or(next.timeline, |(timeline, _)| *timeline);
    let later =
        history.iter().find(|(_, fork)| fork.timeline == on && fork.lsn / segment == next.lsn / segment);
    later.map_or(on, |(timeline, _)| *timeline)
}

#[cfg(test)]
mod tests {
    use super::{Position, TimelineHistory, timeline_sent};

    #[test]
    fn source_opens_the_next_timeline_if_it_begins_in_the_same_segment() {
        let at = |timeline, lsn| Position { timeline, lsn };
        let history =
            TimelineHistory::from([(1, at(0, 0)), (3, at(1, 250)), (4, at(3, 260)), (5, at(4, 420))]);
        let from = |timeline, lsn| timeline_sent(&history, at(timeline, lsn), 100);
        assert_eq!([from(1, 120), from(1, 200), from(1, 249)], [1, 3, 3]);
        assert_eq!(
            [from(1, 250), from(3, 259), from(3, 260)],
            [4, 4, 4],
            "at the switch point the next timeline applies"
        );
        assert_eq!([from(4, 399), from(4, 400), from(5, 500)], [4, 5, 5]);
        assert_eq!(from(2, 300), 2, "a timeline outside the history is kept");
    }
}
