//! The state of a running server, read from its files and processes when SQL is unavailable.

use super::titles::{Child, Kind};
use crate::control::{Control, State};
use crate::data::SIGNAL;
use crate::wal::{begin_of, segment_name};
use crate::{Error, Instant, Position, Postgres, SyncStandbys, TimelineHistory, files};
use std::fs::{self, File};
use std::io::ErrorKind;

/// What is known about a running server without SQL.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Observation {
    /// The system identifier.
    pub system_id: u64,
    /// It is a standby.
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
    /// A WAL sender is running.
    pub has_senders: bool,
    /// The synchronous standbys that the agent has configured.
    pub acks: Option<SyncStandbys>,
}

impl Postgres {
    /// Reads the state of the running server without SQL.
    ///
    /// # Errors
    /// If no postmaster runs, the files cannot be read, or the server is neither a standby nor out of recovery.
    pub async fn observe(&self, by: Instant) -> Result<Observation, Error> {
        let children = self.children()?;
        let child = |kind| children.iter().find(|child| child.kind == kind);
        let (control, position) = self.live_wal_end(by).await?;
        let in_recovery = !(control.state == State::Production && self.is_ready());
        if in_recovery && !files::is_there(&self.setup().data_dir.join(SIGNAL))? {
            return Err(Error::Unfit("PostgreSQL is starting up or shutting down".to_owned()));
        }
        if in_recovery && child(Kind::WalReceiver).is_none() {
            self.sync_segment(position, control.segment).await?;
        }
        let complete = !control.in_backup && position.lsn >= control.recovery_end.lsn;
        let position = position.max(control.recovery_end);
        let segment =
            |startup: &Child| startup.title.split(' ').find_map(|word| begin_of(word, control.segment));
        Ok(Observation {
            system_id: control.system_id,
            in_recovery,
            position,
            forks: self.setup().forks(position.timeline)?,
            checkpoint: control.checkpoint.timeline,
            consistent: control.state == State::ArchiveRecovery
                && (complete || self.is_ready())
                && !self.is_stopping()
                && !files::is_there(&self.setup().data_dir.join("backup_label"))?,
            replaying: child(Kind::Startup).and_then(segment),
            streaming: child(Kind::WalReceiver)
                .is_some_and(|receiver| has_received(receiver, control.segment)),
            has_senders: child(Kind::WalSender).is_some(),
            acks: self.setup().written_acks()?,
        })
    }

    /// A checkpoint that completes during the scan may remove the segment where it began, so the scan is then repeated.
    async fn live_wal_end(&self, by: Instant) -> Result<(Control, Position), Error> {
        let mut control = self.live_control(by).await?;
        loop {
            let end = self.setup().wal_end_from(control.redo, control.segment, by).await;
            let after = self.live_control(by).await?;
            if after.redo == control.redo {
                return Ok((control, end?));
            }
            control = after;
        }
    }

    /// A read that overlaps a write by the server fails the checksum.
    async fn live_control(&self, by: Instant) -> Result<Control, Error> {
        match self.setup().intact_control(by).await? {
            Ok(control) => Ok(control),
            Err(_) => self.setup().control(by).await,
        }
    }

    /// A WAL receiver that crashed has not flushed its last segment.
    async fn sync_segment(&self, end: Position, segment: u64) -> Result<(), Error> {
        let path =
            self.setup().wal_dir().join(segment_name(end.timeline, end.lsn.saturating_sub(1), segment));
        let failed = Error::io(format!("sync {}", path.display()));
        let synced = tokio::task::spawn_blocking(move || match File::open(path) {
            // The position is a timeline switch or a redo point whose WAL has yet to arrive.
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            file => file?.sync_data(),
        });
        synced.await.unwrap_or_else(|why| Err(why.into())).map_err(failed)
    }
}

/// The title changes only when new WAL is flushed, but a segment is open from the first write on.
fn has_received(receiver: &Child, segment: u64) -> bool {
    let open = fs::read_dir(format!("/proc/{}/fd", receiver.process.pid)).into_iter().flatten().flatten();
    let mut segments =
        open.filter_map(|fd| begin_of(fs::read_link(fd.path()).ok()?.file_name()?.to_str()?, segment));
    receiver.title.starts_with("walreceiver streaming") || segments.next().is_some()
}
