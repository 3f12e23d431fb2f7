//! The state of a running server, read from its files and processes when SQL is unavailable.

use crate::datadir::control::{ControlData, State};
use crate::datadir::timelines::TimelineHistory;
use crate::error::Error;
use crate::handle::Postgres;
use crate::lsn::{Position, segment_name, segment_start_lsn};
use crate::names::STANDBY_SIGNAL;
use crate::process::children::{Child, Kind};
use crate::server::config::sync_standbys::SyncStandbys;
use crate::settings::Settings;
use crate::util::files;
use primacy_os::proc::{self, FileTarget};
use std::fs::File;
use std::io::ErrorKind;
use tokio::time::Instant;

/// The part of a running server's status that can be read without SQL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observation {
    /// The system identifier.
    pub system_id: u64,
    /// The server is a standby.
    pub in_recovery: bool,
    /// The end of the last complete WAL record. It is durable on a standby without a WAL receiver.
    pub position: Position,
    /// The history of the position's timeline.
    pub forks: TimelineHistory,
    /// The timeline of the latest checkpoint.
    pub checkpoint: u32,
    /// A standby has all the WAL that it needs to be promoted.
    pub consistent: bool,
    /// The start of the segment that is being replayed, if the process title shows it.
    pub replaying: Option<u64>,
    /// A WAL receiver has received WAL.
    pub streaming: bool,
    /// A WAL sender is running. Also true on a primary that has crashed, where their absence says nothing about the standbys.
    pub has_senders: bool,
    /// The synchronous standbys that the agent has configured.
    pub acks: Option<SyncStandbys>,
}

impl Postgres {
    /// Reads the state of the running server without SQL.
    ///
    /// # Errors
    /// If no postmaster runs, the files cannot be read, or the server is neither a standby nor out of recovery.
    pub async fn observe(&self, deadline: Instant) -> Result<Observation, Error> {
        self.end_silent_senders();
        let children = self.postmaster.children()?;
        let child = |kind| children.iter().find(|child| child.kind == kind);
        // A base backup has the state of its source until recovery begins, and may become a ready standby during the scan.
        let was_ready = self.postmaster.is_ready();
        let (control, position) = live_wal_end(&self.setup(), deadline).await?;
        let in_recovery = !(control.state == State::Production && was_ready && self.postmaster.is_ready());
        if in_recovery && !files::exists(&self.setup().data_dir.join(STANDBY_SIGNAL))? {
            return Err(Error::Unfit("PostgreSQL is starting up or shutting down".to_owned()));
        }
        if in_recovery && child(Kind::WalReceiver).is_none() {
            sync_segment(&self.setup(), position, control.segment).await?;
        }
        let complete = !control.in_backup && position.lsn >= control.recovery_end.lsn;
        let position = position.max(control.recovery_end);
        let segment = |startup: &Child| {
            startup.title.split(' ').find_map(|word| segment_start_lsn(word, control.segment))
        };
        Ok(Observation {
            system_id: control.system_id,
            in_recovery,
            position,
            forks: self.setup().timeline_history(position.timeline)?,
            checkpoint: control.checkpoint.timeline,
            consistent: control.state == State::ArchiveRecovery
                && (complete || self.postmaster.is_ready())
                && !self.postmaster.is_stopping()
                && !files::exists(&self.setup().data_dir.join("backup_label"))?,
            replaying: child(Kind::Startup).and_then(segment),
            streaming: child(Kind::WalReceiver).is_some_and(has_received),
            // The WAL writer is looked up last, because a crash may have ended the senders before it.
            has_senders: child(Kind::WalSender).is_some()
                || !in_recovery && self.postmaster.wal_writer().is_none(),
            acks: self.setup().written_sync_standbys()?,
        })
    }
}

/// Scans a running server's WAL for its end. The scan is repeated if a checkpoint completes meanwhile,
/// because that may remove the segment where the scan began.
async fn live_wal_end(settings: &Settings, deadline: Instant) -> Result<(ControlData, Position), Error> {
    let mut control = live_control(settings, deadline).await?;
    loop {
        let end = settings.wal_end_from(control.redo, control.segment, deadline).await;
        let after = live_control(settings, deadline).await?;
        // Recovery removes a segment before it renames the copy from the archive into place.
        if settings.wal_dir().join("RECOVERYXLOG").exists() && end.is_err() && Instant::now() < deadline {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        } else if after.redo == control.redo {
            return Ok((control, end?));
        }
        control = after;
    }
}

/// Reads a running server's `pg_control`. It retries once, because a read that overlaps a write by the
/// server fails the checksum.
async fn live_control(settings: &Settings, deadline: Instant) -> Result<ControlData, Error> {
    match settings.intact_control(deadline).await? {
        Ok(control) => Ok(control),
        Err(_) => settings.control(deadline).await,
    }
}

/// Syncs the segment in which the WAL ends, because a WAL receiver that crashed may not have flushed it.
async fn sync_segment(settings: &Settings, end: Position, segment: u64) -> Result<(), Error> {
    let path = settings.wal_dir().join(segment_name(end.timeline, end.lsn.saturating_sub(1), segment));
    let failed = Error::io(format!("sync {}", path.display()));
    let synced = primacy_os::spawn_blocking(move || match File::open(path) {
        // The segment does not exist yet if `end` is a timeline switch or a redo point whose WAL has not
        // arrived.
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        file => file?.sync_data(),
    });
    synced.await.unwrap_or_else(|why| Err(why.into())).map_err(failed)
}

/// Whether the WAL receiver has received any WAL. Its process title changes only when new WAL is flushed, so
/// an open segment file also counts.
pub(crate) fn has_received(receiver: &Child) -> bool {
    let open = proc::open_files(receiver.process.pid).unwrap_or_default();
    let mut segments = open.iter().filter_map(|file| {
        let FileTarget::Path(path) = &file.target else { return None };
        // Only the form of the name matters, so any segment size will do.
        segment_start_lsn(path.file_name()?.to_str()?, 1 << 20)
    });
    receiver.title.starts_with("walreceiver streaming") || segments.next().is_some()
}
