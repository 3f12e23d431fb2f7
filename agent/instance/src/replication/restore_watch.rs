//! Keeps a hanging `restore_command` from blocking replication.
//!
//! PostgreSQL tries the archive before it streams. If that takes long, the command is suspended until the
//! standby streams, or until replication is found to be stalled. The archive may then be the only source, so
//! the command gets more time.

use primacy_core::{Span, Time};

/// How long the command may run before it is suspended for the first time.
const FIRST_TIMEOUT: Span = Span::millis(500);

/// The timeout grows by this much each time that streaming has not worked either.
const TIMEOUT_STEP: Span = Span::secs(60);

/// The timer of the running `restore_command`.
#[derive(Default)]
pub(super) struct RestoreWatch {
    /// The running command's process, and when it was first seen.
    command: Option<(u32, Time)>,
    /// Suspensions since the standby last streamed.
    suspensions: u64,
}

impl RestoreWatch {
    /// Whether the next probe may have to suspend the command.
    pub(super) fn is_urgent(&self) -> bool {
        self.command.is_some() && self.suspensions == 0
    }

    /// Whether the command was suspended and has not been enabled again.
    pub(super) fn is_suspended(&self) -> bool {
        self.suspensions > 0
    }

    /// Records the pid of the running command, if any. Returns whether the command has timed out and must be suspended.
    pub(super) fn observe(&mut self, running: Option<u32>, now: Time) -> bool {
        self.command =
            running.map(|pid| self.command.filter(|(known, _)| *known == pid).unwrap_or((pid, now)));
        let timeout = FIRST_TIMEOUT + TIMEOUT_STEP.times(self.suspensions);
        let overdue = self.command.is_some_and(|(_, since)| now.since(since) >= timeout);
        self.suspensions += u64::from(overdue);
        overdue
    }
}
