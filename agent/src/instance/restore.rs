//! Keeps a hanging `restore_command` from blocking replication.
//!
//! PostgreSQL tries the archive before it streams. If that takes long, the command is suspended until the standby streams, or until
//! [`InstanceManager::keep_following`] finds that it cannot. The archive may then be the only source, so the command gets more time.

use super::{InstanceManager, LOOK};
use crate::host::clock::{instant, now};
use primacy_core::instance::Instance;
use primacy_core::{Span, Time};

const FIRST_TIMEOUT: Span = Span::millis(500);

/// The timeout grows by this much each time that streaming has not worked either.
const TIMEOUT_STEP: Span = Span::secs(60);

#[derive(Default)]
pub(super) struct Watch {
    /// The running command's process, and when it was first seen.
    command: Option<(u32, Time)>,
    /// Suspensions since the standby last streamed.
    suspensions: u64,
}

impl Watch {
    /// Whether the next probe may have to suspend the command.
    pub fn is_urgent(&self) -> bool {
        self.command.is_some() && self.suspensions == 0
    }

    fn is_overdue(&mut self, running: Option<u32>, now: Time) -> bool {
        self.command =
            running.map(|pid| self.command.filter(|(known, _)| *known == pid).unwrap_or((pid, now)));
        let timeout = FIRST_TIMEOUT + TIMEOUT_STEP.times(self.suspensions);
        self.command.is_some_and(|(_, since)| now.since(since) >= timeout)
    }
}

impl InstanceManager {
    /// Called between operations only, since an operation may close the sources.
    pub(super) async fn watch_restore(&self, instance: &Instance) {
        let command = &self.settings.postgres.restore_command;
        let (Instance::Standby { source: Some((name, _)), streaming, .. }, Some(_)) = (instance, command)
        else {
            self.restore_watch.borrow_mut().command = None;
            return;
        };
        let by = instant(now() + LOOK);
        if self.restore_watch.borrow_mut().is_overdue(self.postgres.running_restore(), now()) {
            tracing::warn!("restore_command is slow; interrupting it to try streaming from {name} first");
            self.restore_watch.borrow_mut().suspensions += 1;
            if let Err(error) = self.postgres.suspend_restore(by).await {
                tracing::warn!(%error, "could not interrupt restore_command");
            }
        } else if *streaming
            && !self.drought.borrow().is_on()
            && self.restore_watch.borrow().suspensions > 0
            && let Ok(source) = self.upstream(name)
            && self.postgres.follow(&source, &self.history(), by).await.is_ok()
        {
            self.restore_watch.take();
        }
    }
}
