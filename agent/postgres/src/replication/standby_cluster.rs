//! The upstream of a standby cluster: a server or an archive whose timelines this cluster has no record of.

use crate::datadir::timelines::{SKIPPED_MAX, TimelineHistory};
use crate::error::Error;
use crate::handle::Postgres;
use crate::lsn::Position;
use crate::process::postmaster::wait;
use crate::settings::Upstream;
use crate::util::files;
use primacy_os::proc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a promotion waits for more WAL while none arrives. An unreachable server takes 5 s to time out.
const IDLE_MAX: Duration = Duration::from_secs(8);

/// Replaces [`IDLE_MAX`] while `restore_command` is running.
const RESTORE_MAX: Duration = Duration::from_secs(60);

/// Recovery has tried the archive again this long after a reload has woken it.
const RETRY_TIME: Duration = Duration::from_millis(300);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

const SOURCES_QUERY: &str = "SELECT pg_last_wal_replay_lsn() || ' ' || coalesce(pg_last_wal_receive_lsn(), '0/0'), \
    EXISTS (SELECT FROM pg_stat_get_activity(NULL) WHERE wait_event = 'RecoveryRetrieveRetryInterval'), \
    (SELECT latest_end_lsn - flushed_lsn FROM pg_stat_get_wal_receiver() WHERE status = 'streaming'), \
    current_setting('restore_command') <> ''";

/// The WAL of another server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceHistory {
    /// The system identifier.
    pub system_id: u64,
    /// The end of the WAL.
    pub end: Position,
    /// The history of that position's timeline.
    pub forks: TimelineHistory,
}

impl Postgres {
    /// Reads the timeline history of `source` over a replication connection.
    ///
    /// # Errors
    /// If the source is unreachable or refuses the replication role.
    pub async fn source_history(&self, source: &Upstream, deadline: Instant) -> Result<SourceHistory, Error> {
        let settings = self.setup();
        settings.write_passfile()?;
        let (system_id, end) = settings.identify(source, deadline).await?;
        let forks = settings.history_of(source, end.timeline, deadline).await?;
        Ok(SourceHistory { system_id, end, forks })
    }

    /// Whether `source` is a primary.
    ///
    /// # Errors
    /// As [`Postgres::source_history`].
    pub async fn is_source_primary(&self, source: &Upstream, deadline: Instant) -> Result<bool, Error> {
        self.setup().write_passfile()?;
        Ok(self.setup().replication_command(source, "SHOW in_hot_standby", deadline).await? == "off")
    }

    /// Waits until this standby has the WAL that its upstream server and its archive offer now. Returns false if they stopped
    /// delivering before that was certain.
    ///
    /// # Errors
    /// If the server does not answer.
    pub async fn drain_wal_sources(&self, deadline: Instant) -> Result<bool, Error> {
        let began = Instant::now();
        let mut position = None;
        let mut advanced = began;
        let mut restores: Vec<(u32, String)> = Vec::new();
        let running = self.running_restore();
        self.postmaster.reload()?;
        while Instant::now() < deadline {
            let row =
                self.sql.row("check for more WAL", SOURCES_QUERY, self.sql.brief_deadline(deadline)).await?;
            let column = |at: usize| row.get(at).map(str::to_owned);
            if std::mem::replace(&mut position, column(0)) != column(0) {
                advanced = Instant::now();
                restores.clear();
            }
            // Recovery does not pause between attempts if restore_command is slow, so also look for a repeated request.
            let restore =
                self.running_restore().filter(|pid| Some(*pid) != running).and_then(segment_request);
            let repeats = restore.as_ref().is_some_and(|(pid, command)| {
                restores.iter().any(|(earlier, same)| earlier != pid && same == command)
            });
            if restore.is_some() && restore.as_ref() != restores.last() {
                restores.extend(restore);
            }
            // An upstream that is still written to never stays idle.
            let settled = advanced.elapsed() >= RETRY_TIME || began.elapsed() >= IDLE_MAX;
            let drained = match column(2).and_then(|bytes| bytes.parse::<i64>().ok()) {
                Some(missing) => missing <= 0,
                None => repeats || column(1).as_deref() == Some("t") || column(3).as_deref() == Some("f"),
            };
            if drained && settled {
                return Ok(true);
            }
            if advanced.elapsed() >= if self.running_restore().is_some() { RESTORE_MAX } else { IDLE_MAX } {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(false)
    }

    /// Lets a standby that reads only the archive find the newest timeline of `elected` beyond skipped numbers, whose files its
    /// `restore_command` refuses.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub async fn bridge_skipped_timelines(&self, elected: &TimelineHistory) -> Result<(), Error> {
        let (dir, Some((&newest, _))) = (self.setup().wal_dir(), elected.last_key_value()) else {
            return Ok(());
        };
        let known = self.setup().histories()?;
        let lowest = newest.saturating_sub(SKIPPED_MAX).max(2);
        let missing: Vec<_> = (lowest..newest).rev().filter(|timeline| !known.contains(timeline)).collect();
        if missing.iter().all(|timeline| elected.contains_key(timeline)) {
            return Ok(());
        }
        // Recovery counts upwards, so it must reach no placeholder before the files above it exist.
        for timeline in elected.keys().skip(1).rev().filter(|timeline| !known.contains(timeline)) {
            let lines: Vec<_> = elected
                .range(..=timeline)
                .skip(1)
                .map(|(_, fork)| self.setup().history_line(*fork))
                .collect();
            files::write(dir.join(format!("{timeline:08X}.history")), lines.join("\n").into_bytes()).await?;
        }
        files::create_empty(dir, missing.iter().map(|timeline| format!("{timeline:08X}.history")).collect())
            .await
    }

    /// Removes the history files of timelines that this standby has not reached. If there were any, it shuts the server down and
    /// returns true: recovery keeps such a timeline as its target, and a promotion would name it as the parent.
    ///
    /// # Errors
    /// If the server does not answer or does not exit, or a file cannot be removed.
    pub async fn abandon_later_timelines(&self, deadline: Instant) -> Result<bool, Error> {
        let own = self.observe(deadline).await?.position.timeline;
        let later: Vec<_> =
            self.setup().histories()?.into_iter().filter(|timeline| *timeline > own).collect();
        if later.is_empty() {
            return Ok(false);
        }
        self.request_shutdown()?;
        while self.postmaster.pid().is_some() {
            wait(deadline, "shut down").await?;
        }
        for timeline in later {
            let path = self.setup().wal_dir().join(format!("{timeline:08X}.history"));
            files::remove(&path)?;
            files::sync_parent(&path)?;
        }
        Ok(true)
    }
}

/// The command line of a running `restore_command`, with its process ID, unless it fetches a history file.
fn segment_request(pid: u32) -> Option<(u32, String)> {
    let command = proc::title(pid);
    (command.contains("RECOVERYXLOG") && !command.contains("RECOVERYHISTORY")).then_some((pid, command))
}
