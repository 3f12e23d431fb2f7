//! Decides from several health signals whether a running PostgreSQL server is working.
//!
//! A failed probe alone does not show that a server hangs: a lock wait, a fork failure or crash recovery also make it fail. The agent
//! and the simulator collect [`Signals`] and report a primary as before for as long as [`Signals::is_working`] holds. Otherwise they
//! report [`Instance::Unknown`](crate::instance::Instance::Unknown), and [`Config::health_age`](crate::Config::health_age) runs.

/// What was observed of a server since the previous probe. Start from `Signals::default()`, which means no sign of life.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Signals {
    /// A new or persistent session answered a statement, with a result or an error.
    pub session_answered: bool,
    /// The server replied to a connection attempt in any way, including an error.
    pub server_replied: bool,
    /// The end of the WAL advanced.
    pub wal_advanced: bool,
    /// The server is in crash recovery or is shutting down, and rejects all connections.
    pub recovering: bool,
    /// That recovery or shutdown made progress.
    pub recovery_advanced: bool,
    /// A test write to the server's storage has exceeded its timeout.
    pub storage_stalled: bool,
    /// The postmaster does not reply to new connections at all.
    pub postmaster_stalled: bool,
    /// The postmaster is not stopped, and far more of its processes are ready to run than the host has processors.
    pub waits_for_cpu: bool,
}

impl Signals {
    /// Whether these signals show that the server is working.
    ///
    /// Progress always does. A reply does not if storage, recovery or the postmaster has stalled: new clients cannot commit then.
    /// A server that waits for the CPU may be too slow to reply, and its load would follow it to a successor.
    pub fn is_working(&self) -> bool {
        let replied = self.session_answered || self.server_replied;
        self.wal_advanced
            || self.recovery_advanced
            || (self.waits_for_cpu && !self.storage_stalled && !self.recovering)
            || (replied && !self.storage_stalled && !self.postmaster_stalled && !self.recovering)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_counts_unless_storage_or_recovery_has_stalled() {
        let none = Signals::default();
        assert!(!none.is_working());
        for reply in [Signals { session_answered: true, ..none }, Signals { server_replied: true, ..none }] {
            assert!(reply.is_working());
            assert!(!Signals { storage_stalled: true, ..reply }.is_working());
            assert!(!Signals { postmaster_stalled: true, ..reply }.is_working());
            assert!(!Signals { recovering: true, ..reply }.is_working());
        }
    }

    #[test]
    fn a_server_that_waits_for_the_cpu_works_unless_its_storage_has_stalled() {
        let busy = Signals { waits_for_cpu: true, postmaster_stalled: true, ..Signals::default() };
        assert!(busy.is_working());
        assert!(!Signals { storage_stalled: true, ..busy }.is_working());
    }

    #[test]
    fn progress_counts_even_if_a_test_write_is_slow() {
        let slow = Signals { storage_stalled: true, ..Signals::default() };
        assert!(Signals { wal_advanced: true, ..slow }.is_working());
        assert!(Signals { recovering: true, recovery_advanced: true, ..slow }.is_working());
    }
}
