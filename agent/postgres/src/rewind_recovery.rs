//! Crash recovery before a rewind, and the local WAL that it writes.
//!
//! Single-user recovery ends with checkpoints on the current timeline. On a standby they occupy positions at which the
//! timeline's primary may have written other records. The end of the received WAL is therefore recorded first. A data
//! directory with WAL beyond it may be rewound to that position or an earlier one, but must not run as a standby.

use crate::data::{LIFTED, SIGNAL};
use crate::{Error, Instant, Position, Postgres, files, format};
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::Path;

/// The marker, in the data directory.
pub(crate) const RECOVERED: &str = "primacy-recovered.json";

#[derive(Serialize, Deserialize)]
struct Marker {
    /// The end of the WAL before the first recovery.
    received: Position,
}

impl Postgres {
    /// Recovers to the end of the local WAL and shuts down cleanly.
    pub(crate) async fn recover(&self, by: Instant) -> Result<(), Error> {
        let (settings, dir) = (&self.setup(), &self.setup().data_dir);
        let is_standby = settings.is_standby()?;
        if is_standby && self.end_before_recovery()?.is_none() {
            let received = self.crash_recovery_end(by).await?;
            let marker = serde_json::json!(format::versioned(&Marker { received }));
            files::write(dir.join(RECOVERED), marker.to_string().into_bytes()).await?;
        }
        // No server runs, and PostgreSQL would refuse to start if the process ID had been reused.
        files::remove(&dir.join("postmaster.pid"))?;
        let _signal = Lifted::lift(dir)?;
        // The final checkpoints must not remove WAL. A prepared transaction may hold a lock on a catalog.
        let options = ["--single", "-c", "wal_keep_size=1000TB", "-c", "lock_timeout=1s"];
        // The shutdown would queue the segment with the local WAL for the archive, under the name of the real one.
        let no_archive = is_standby.then_some("--archive_mode=off");
        let single =
            settings.program("postgres").args(options).args(no_archive).arg("-D").arg(dir).arg("template1");
        let mut work = self.begin("recover to the end of the WAL");
        let ended = single.watch(&mut work, by, |_, _| false).await?;
        // The session starts after recovery. If it fails, as without template1, the shutdown is still clean.
        if ended.succeeded || settings.control(by).await?.at_rest {
            return Ok(());
        }
        Err(Error::Unrecovered(ended.into_error().to_string()))
    }

    /// Crash recovery stays on the newest timeline that `pg_control` names, even if WAL of a later one was received.
    async fn crash_recovery_end(&self, by: Instant) -> Result<Position, Error> {
        let control = self.setup().control(by).await?;
        let timeline = control.redo.timeline.max(control.recovery_end.timeline);
        let lsn =
            self.setup().forks(timeline)?.get(&timeline).map_or(0, |fork| fork.lsn).max(control.redo.lsn);
        self.setup().scan(Position { timeline, lsn }, control.segment, by).await
    }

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
    pub(crate) async fn refuse_local_wal(&self, by: Instant) -> Result<(), Error> {
        let Some(received) = self.end_before_recovery()? else { return Ok(()) };
        let (settings, dir) = (&self.setup(), &self.setup().data_dir);
        // Without the signal file, the caller has seen that report and has decided to start it.
        if !settings.is_standby()? || settings.wal_end(&settings.control(by).await?, by).await? <= received {
            return self.accept_local_wal();
        }
        files::remove(&dir.join(LIFTED))?;
        files::remove(&dir.join(SIGNAL))?;
        files::sync_parent(&dir.join(SIGNAL))?;
        Err(Error::Unfit(format!(
            "recovery for an abandoned rewind wrote local WAL after {received}, so this data directory cannot be a \
             standby; it will be re-cloned once there is a leader. If it is the last one, see docs/operations/rejoin.md"
        )))
    }
}

/// `standby.signal` is away for as long as this lives, and there afterwards: single-user mode refuses to start with it, and
/// without it a recovered directory would pass for that of a primary that was stopped in order, or of a standby that
/// somebody promoted. So another file stands for it meanwhile, should nobody be left to put it back.
struct Lifted<'a>(&'a Path);

impl Lifted<'_> {
    fn lift(data_dir: &Path) -> Result<Lifted<'_>, Error> {
        files::replace(&data_dir.join(LIFTED), b"")?;
        files::remove(&data_dir.join(SIGNAL))?;
        Ok(Lifted(data_dir))
    }
}

impl Drop for Lifted<'_> {
    fn drop(&mut self) {
        let signal = self.0.join(SIGNAL);
        let back = fs::rename(self.0.join(LIFTED), &signal).map_err(Error::io("put standby.signal back"));
        if let Err(error) = back.and_then(|()| files::sync_parent(&signal)) {
            tracing::warn!(%error, "a file is not where it was");
        }
    }
}
