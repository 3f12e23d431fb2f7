//! Verifies that a recovery has ended at its target.
//!
//! PostgreSQL stops at the first record beyond a target time or LSN, and reports success. It does so even if the backup was already
//! beyond the target, or if the chosen timeline omits commits before the target. A transaction ID or a name must match exactly.

use crate::archive::config::{blocking, history_name};
use crate::datadir::commit_times::commit_time;
use crate::datadir::control::ControlData;
use crate::datadir::wal_end::end_before;
use crate::error::Error;
use crate::handle::Postgres;
use crate::lsn::{Position, format_lsn, parse_lsn};
use crate::names::BACKUP_LABEL;
use crate::util::files;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

const OLDER_BACKUP: &str = "make the method's command restore a backup that ended before the target (pgBackRest: add \
                            --type=time --target=TIME or --set=LABEL; other tools: name the backup instead of the latest)";

/// The number of segments before a backup in which its last commit is sought.
const SEARCHED_SEGMENTS: usize = 8;

/// The time limit for that search.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(120);

/// The facts about a backup that its recovery overwrites.
pub(super) struct Backup {
    /// The position at which replay starts.
    redo: Position,
    /// The start of its latest checkpoint, rounded down to a second. The commits before `redo` precede that checkpoint.
    checkpoint_time: Timestamp,
}

impl Backup {
    /// Fails if `parameters` have a target LSN before this backup.
    pub(super) fn check_lsn(&self, parameters: &BTreeMap<String, String>) -> Result<(), Error> {
        match parameters.get("recovery_target_lsn").and_then(|lsn| parse_lsn(lsn)) {
            Some(target) if target < self.redo.lsn => {
                Err(too_new(&format_lsn(target), &format!("it begins at {}", format_lsn(self.redo.lsn))))
            }
            _ => Ok(()),
        }
    }
}

fn too_new(target: &str, evidence: &str) -> Error {
    Error::Unfit(format!("the backup is newer than the recovery target {target}: {evidence}; {OLDER_BACKUP}"))
}

/// The error for a failed recovery, with the remedy if PostgreSQL's messages are known ones.
pub(super) fn failure(messages: &str) -> Error {
    let has = |text| messages.contains(text);
    let advice = if has("stop point is before consistent recovery point") {
        format!("the backup is newer than the recovery target; {OLDER_BACKUP}")
    } else if has("before configured recovery target was reached") {
        format!(
            "the WAL after the backup does not contain the recovery target. Check the target and recovery_target_timeline, and \
             that the WAL is archived; a target time needs a later commit. If the backup is newer than the target, {OLDER_BACKUP}"
        )
    } else if has("requested timeline") || has("target timeline") || has("required checkpoint record") {
        format!(
            "the archive has no WAL that leads from the backup to the target timeline. Check restore_command and \
             recovery_target_timeline, or {OLDER_BACKUP}"
        )
    } else {
        return Error::Unfit(format!("recovery failed: {messages}"));
    };
    Error::Unfit(format!("recovery failed: {advice}. PostgreSQL reported: {messages}"))
}

/// The rest of the last line of `text` that contains `label`.
fn after<'a>(text: &'a str, label: &str) -> Option<&'a str> {
    text.rsplit_once(label)?.1.lines().next().map(str::trim)
}

/// The position at which replay starts according to a backup label. The backup's `pg_control` may have a later one.
fn label_start(label: &str) -> Option<Position> {
    let (lsn, file) = label.strip_prefix("START WAL LOCATION: ")?.split_once(" (file ")?;
    Some(Position { timeline: u32::from_str_radix(file.get(..8)?, 16).ok()?, lsn: parse_lsn(lsn)? })
}

/// The switch points in a history file at which a recovery to a time has stopped, each with the time of the first omitted transaction.
fn omissions(history: &str) -> impl Iterator<Item = (Position, Timestamp)> {
    history.lines().filter_map(|line| {
        let mut fields = line.split('\t');
        let fork = Position { timeline: fields.next()?.parse().ok()?, lsn: parse_lsn(fields.next()?)? };
        Some((fork, fields.next()?.strip_prefix("before ")?.parse().ok()?))
    })
}

/// Whether a Boolean that PostgreSQL has accepted is false.
fn is_false(value: &str) -> bool {
    ["f", "n", "of", "0"].iter().any(|prefix| value.to_ascii_lowercase().starts_with(prefix))
}

impl Postgres {
    pub(super) async fn describe_backup(
        &self,
        control: &ControlData,
        deadline: Instant,
    ) -> Result<Backup, Error> {
        let settings = self.setup();
        let label = files::read_bytes(&settings.data_dir.join(BACKUP_LABEL))?;
        let output =
            settings.program("pg_controldata").arg("-D").arg(&settings.data_dir).run(deadline).await?;
        let checkpoint_time = after(&output, "Time of latest checkpoint:")
            .and_then(|time| DateTime::strptime("%a %b %e %H:%M:%S %Y", time).ok())
            .and_then(|time| Offset::UTC.to_timestamp(time).ok())
            .ok_or_else(|| Error::Unfit("cannot parse the checkpoint time of pg_controldata".to_owned()))?;
        Ok(Backup {
            redo: label_start(&String::from_utf8_lossy(&label)).unwrap_or(control.redo),
            checkpoint_time,
        })
    }

    /// Fails if the recovered data is not that of the target time. `log` is the server's output, which has the target in ISO format,
    /// whatever notation and time zone were configured.
    pub(super) async fn check_target_time(
        &self,
        backup: &Backup,
        parameters: &BTreeMap<String, String>,
        log: &str,
        environment: &[(String, String)],
        deadline: Instant,
    ) -> Result<(), Error> {
        let Some(configured) = parameters.get("recovery_target_time") else { return Ok(()) };
        let logged = |label| after(log, label)?.parse::<Timestamp>().ok();
        let replayed = logged("last completed transaction was at log time ");
        let Some(target) = logged("starting point-in-time recovery to ") else {
            // The log of a long recovery may have been rotated.
            return replayed.map(drop).ok_or_else(|| too_new(configured, "no transaction was replayed"));
        };
        let is_exclusive = parameters.get("recovery_target_inclusive").is_some_and(|it| is_false(it));
        let is_wanted = |commit: Timestamp| commit < target || commit == target && !is_exclusive;
        let timeline = self.setup().control(deadline).await?.checkpoint.timeline;
        let history = files::read_bytes(&self.setup().wal_dir().join(history_name(timeline)))?;
        let missed = omissions(&String::from_utf8_lossy(&history))
            .find(|(fork, at)| fork.lsn >= backup.redo.lsn && is_wanted(*at) && replayed < Some(*at));
        if let Some((Position { timeline, .. }, at)) = missed {
            return Err(Error::Unfit(format!(
                "the chosen timeline lacks the transactions from {at} to the recovery target {target}, because an earlier \
                 recovery has omitted them; set recovery_target_timeline to {timeline} in the method's recovery_conf"
            )));
        }
        if replayed.is_some() || target.as_second() > backup.checkpoint_time.as_second() {
            return Ok(());
        }
        let command = parameters.get("restore_command").map_or("", String::as_str);
        let deadline = deadline.min(Instant::now() + SEARCH_TIMEOUT);
        let last = self.last_commit_before(backup.redo, command, environment, deadline).await;
        let evidence =
            match last.inspect_err(|error| tracing::warn!(%error, "cannot find the backup's last commit")) {
                Ok(Some(commit)) if is_wanted(commit) => return Ok(()),
                Ok(Some(commit)) => format!("it contains a commit of {commit}"),
                Ok(None) | Err(_) => format!("it contains a checkpoint of {}", backup.checkpoint_time),
            };
        Err(too_new(&target.to_string(), &evidence))
    }

    /// The time of the last commit before `end`; `None` if the nearest archived segments of that timeline have none.
    async fn last_commit_before(
        &self,
        end: Position,
        restore_command: &str,
        environment: &[(String, String)],
        deadline: Instant,
    ) -> Result<Option<Timestamp>, Error> {
        let archive = self.archive(environment.to_vec(), deadline).await?.read_with(restore_command);
        let stage = archive.stage().await?;
        let size = archive.segment_size();
        let end = Position { lsn: end_before(end.lsn, size), ..end };
        for number in (0..end.lsn.div_ceil(size)).rev().take(SEARCHED_SEGMENTS) {
            let name = archive.segment_name(end.timeline, number);
            let Some(bytes) = archive.read(&name, deadline).await? else { break };
            let path = stage.directory.join(name);
            blocking(move || std::fs::write(path, bytes).map_err(Error::io("copy a WAL segment"))).await?;
            // Each run reads up to `end`, because a record can span segments. It fails if no record begins in the range.
            let from = Position { lsn: number * size, ..end };
            let mut last = None;
            let dump = self.setup().dump_transactions(&stage.directory, from, end.lsn, size);
            let output = dump.stream_lines(deadline, |line| last = last.max(commit_time(line))).await?;
            if last.is_some() {
                return output.success().map(|()| last);
            }
        }
        Ok(None)
    }
}
