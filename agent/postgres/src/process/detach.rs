//! Closing a standby's sources of WAL, and proving that they are closed.

use super::titles::children;
use super::{APART, LINGERS, wait};
use crate::sources::Sources;
use crate::{Error, Instant, Postgres};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

/// What brings WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Carrier {
    /// The walreceiver of this number.
    Stream(u32),
    /// A command that fetches it from an archive.
    Command,
}

impl Postgres {
    /// Closes every source of WAL and proves it. How far the WAL goes is to be asked afterwards.
    ///
    /// Proved is: a fresh session shows the empty settings and another time of loading; and at two looks there is no
    /// walreceiver among the processes (one that is just connecting is in no view), and nothing is being fetched from an
    /// archive. From here on nothing is archived either.
    ///
    /// # Errors
    /// If it can't be proved by the deadline; WAL may go on arriving then.
    pub async fn close_sources(&self, by: Instant) -> Result<(), Error> {
        let before = self.loaded_at(by).await?;
        self.settings.write_sources(&Sources::Closed).await?;
        self.reload()?;
        while !self.sources_are_closed(&before, by).await? {
            wait(by, "close the sources of WAL").await?;
        }
        let closed = Instant::now();
        let mut clear_since: Option<Instant> = None;
        loop {
            let carrier = self.carrier()?;
            match (carrier, clear_since) {
                (None, Some(since)) if Instant::now() >= since + APART => return Ok(()),
                (None, Some(_)) => {}
                (None, None) => clear_since = Some(Instant::now()),
                (Some(carrier), _) => {
                    clear_since = None;
                    if closed.elapsed() >= LINGERS {
                        self.end_stream(carrier)?;
                    }
                }
            }
            wait(by, "stop what brings WAL").await?;
        }
    }

    /// What still brings WAL: a walreceiver, by the title PostgreSQL gives its processes, or the process that replays, if it
    /// is running a command.
    fn carrier(&self) -> Result<Option<Carrier>, Error> {
        let none = || Error::Unfit("no postmaster runs".to_owned());
        let postmaster = self.postmaster().ok_or_else(none)?;
        for (child, title) in children(postmaster)?.ok_or_else(none)? {
            if title.contains("walreceiver") {
                return Ok(Some(Carrier::Stream(child)));
            }
            // One that has ended meanwhile runs nothing any more.
            if title.contains(": startup") && children(child)?.is_some_and(|own| !own.is_empty()) {
                return Ok(Some(Carrier::Command));
            }
        }
        Ok(None)
    }

    /// The process that replays ends the walreceiver when its settings change; but not while it is paused, or waits for
    /// somebody who reads old rows. When it goes on, it reads its settings before it asks for another one.
    fn end_stream(&self, carrier: Carrier) -> Result<(), Error> {
        let Carrier::Stream(child) = carrier else { return Ok(()) };
        let pid = i32::try_from(child).ok().and_then(Pid::from_raw);
        // The number may be another's by now: the handle comes first, and then whose it is.
        let Some(handle) = pid.and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok()) else {
            return Ok(());
        };
        if self.carrier()? == Some(carrier) {
            pidfd_send_signal(&handle, Signal::TERM).unwrap_or_default();
        }
        Ok(())
    }
}
