//! Tracks the local WAL that crash recovery before a rewind writes on a standby.
//!
//! Single-user recovery ends with checkpoints on the current timeline. On a standby they occupy positions at which the
//! timeline's primary may have written other records. The end of the received WAL is therefore recorded first. A data
//! directory with WAL beyond it may be rewound to that position or an earlier one, but must not run as a standby.

use crate::error::Error;
use crate::handle::Postgres;
use crate::lsn::Position;
use crate::names::{RECOVERED, STANDBY_SIGNAL, SUSPENDED_SIGNAL};
use crate::settings::Settings;
use crate::util::files;
use primacy_os::format;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// The contents of the marker file.
#[derive(Serialize, Deserialize)]
struct Marker {
    /// The end of the WAL before the first recovery.
    received: Position,
}

impl Postgres {
    /// Where the received WAL ends, if this standby was recovered for a rewind that has not happened.
    ///
    /// # Errors
    /// If the marker cannot be read.
    pub fn end_before_recovery(&self) -> Result<Option<Position>, Error> {
        let path = self.setup().data_dir.join(RECOVERED);
        let Some(text) = files::read(&path)? else { return Ok(None) };
        match format::decode(text.as_bytes()) {
            Ok(Marker { received }) => Ok(Some(received)),
            Err(_) => Err(Error::Unfit(format!(
                "{} is damaged or from a newer version: upgrade the agent, or run primacy reinit for this member",
                path.display()
            ))),
        }
    }

    /// Accepts the WAL written by recovery as part of the timeline. That is only right on the timeline's former primary,
    /// because no other server has WAL beyond its end.
    ///
    /// # Errors
    /// If the marker cannot be removed.
    pub fn accept_local_wal(&self) -> Result<(), Error> {
        let path = self.setup().data_dir.join(RECOVERED);
        files::remove(&path)?;
        files::sync_parent(&path)
    }

    /// Fails if recovery has appended WAL to that of a standby. `standby.signal` is removed then, so that the data
    /// directory is from now on reported, and handled, like that of a standby promoted by hand.
    pub(crate) async fn refuse_local_wal(&self, deadline: Instant) -> Result<(), Error> {
        let Some(received) = self.end_before_recovery()? else { return Ok(()) };
        let settings = &self.setup();
        let dir = &self.setup().data_dir;
        // If `standby.signal` is already gone, the caller has seen the directory reported as promoted and has
        // decided to start it anyway.
        if !settings.is_standby()?
            || settings.wal_end(&settings.control(deadline).await?, deadline).await? <= received
        {
            return self.accept_local_wal();
        }
        files::remove(&dir.join(SUSPENDED_SIGNAL))?;
        files::remove(&dir.join(STANDBY_SIGNAL))?;
        files::sync_parent(&dir.join(STANDBY_SIGNAL))?;
        Err(Error::Unfit(format!(
            "recovery for an abandoned rewind wrote local WAL after {received}, so this data directory cannot be a \
             standby; it will be re-cloned once there is a leader. If it is the last one, see /usr/share/primacy/docs/operations/runbook.md"
        )))
    }
}

impl Settings {
    /// Writes the marker with the current end of the WAL.
    pub(crate) async fn record_received_end(&self, deadline: Instant) -> Result<(), Error> {
        let received = crash_recovery_end(self, deadline).await?;
        let marker = serde_json::json!(format::versioned(&Marker { received }));
        files::write(self.data_dir.join(RECOVERED), marker.to_string().into_bytes()).await
    }
}

/// The position at which crash recovery will end. It stays on the newest timeline that `pg_control`
/// names, even if WAL of a later timeline was received.
async fn crash_recovery_end(settings: &Settings, deadline: Instant) -> Result<Position, Error> {
    let control = settings.control(deadline).await?;
    let timeline = control.redo.timeline.max(control.recovery_end.timeline);
    let lsn =
        settings.timeline_history(timeline)?.get(&timeline).map_or(0, |fork| fork.lsn).max(control.redo.lsn);
    settings.scan(Position { timeline, lsn }, control.segment, deadline).await
}
