//! Closing a standby's sources of WAL, and proving that they are closed.

use super::titles::{Kind, Process, children_of};
use super::{APART, LINGERS, restore, wait};
use crate::sources::Sources;
use crate::{Error, Instant, Postgres};
use rustix::process::Signal;
use std::time::Duration;

/// After this time a `restore_command` is ended even if that shuts the server down. The next start has no sources.
const RESTORE_TIMEOUT: Duration = Duration::from_millis(1500);

/// A process that brings WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Carrier {
    Receiver(Process),
    /// The shell of a `restore_command`.
    Restore(Process),
}

impl Postgres {
    /// Closes every source of WAL and proves it, with or without SQL. A later probe reports the final position.
    ///
    /// The proof: the postmaster has reloaded, the settings are empty, and for a while the process table shows neither a WAL receiver
    /// nor a `restore_command`. From here on nothing is archived either.
    ///
    /// # Errors
    /// If it can't be proved by the deadline; WAL may go on arriving then.
    pub async fn stop_wal_sources(&self, by: Instant) -> Result<(), Error> {
        let by = self.step_deadline(by);
        self.clean_auto_conf().await?;
        self.setup().write_sources(&Sources::Closed).await?;
        self.reload_and_wait(by).await?;
        if !self.setting("primary_conninfo", by).await?.is_empty()
            || !self.setting("restore_command", by).await?.is_empty()
        {
            let log = self.log_path();
            let why = format!("PostgreSQL did not apply its configuration files; see {}", log.display());
            return Err(Error::Unfit(why));
        }
        let closed = Instant::now();
        let mut current = (self.carrier()?, Instant::now());
        loop {
            let lasted = current.1.elapsed();
            let carrier = self.carrier()?;
            match carrier {
                _ if carrier != current.0 => current = (carrier, Instant::now()),
                // Promotion reads the last record again, and panics if it finds a partly streamed copy of that segment.
                None if lasted >= APART => return self.setup().remove_half_segments(by).await,
                _ if closed.elapsed() < LINGERS => {}
                // The startup process does not stop the receiver while replay is paused or waits for a query. When it continues, it
                // reads its settings before it requests another one.
                Some(Carrier::Receiver(receiver)) => receiver.signal(Signal::TERM),
                Some(Carrier::Restore(shell))
                    if restore::is_interruptible(shell) || lasted >= RESTORE_TIMEOUT =>
                {
                    tracing::warn!("interrupting restore_command, which delays the election");
                    restore::interrupt_shell(shell);
                }
                Some(Carrier::Restore(_)) | None => {}
            }
            wait(by, "stop what brings WAL").await?;
        }
    }

    fn carrier(&self) -> Result<Option<Carrier>, Error> {
        for child in self.children()? {
            if child.kind == Kind::WalReceiver {
                return Ok(Some(Carrier::Receiver(child.process)));
            }
            if child.kind == Kind::Startup
                && let Some(shell) = children_of(child.process.pid)?.unwrap_or_default().pop()
            {
                return Ok(Some(Carrier::Restore(shell)));
            }
        }
        Ok(None)
    }
}
