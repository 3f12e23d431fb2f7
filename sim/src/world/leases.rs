//! Which lease the invariants treat as valid, and when two leaders may legitimately overlap.

use super::event::HostId;
use super::state::World;
use primacy_core::Guard;
use primacy_core::store::{LeaseRecord, View};
use primacy_core::{Epoch, Name};

impl World {
    /// The store's contents, or those from before a rollback if that has lost a later epoch.
    pub fn history(&self) -> &View {
        let now = &self.store.view;
        self.record.forgotten.as_ref().filter(|before| before.epoch() > now.epoch()).unwrap_or(now)
    }

    /// The store's lease record.
    pub fn lease_record(&self) -> Option<&LeaseRecord> {
        self.store.view.lease.as_deref()
    }

    /// Whether this leader was replaced before its lease expired and may be writable until its kill deadline.
    /// That is safe only in synchronous mode: its commits block, because the standbys have sealed their WAL.
    pub(crate) fn is_replaced_early(&self, me: &Name, epoch: Epoch) -> bool {
        let host = self.record.outvoted.filter(|(_, lost)| epoch <= *lost).and_then(|_| self.setup.host(me));
        let Some(host) = host.filter(|host| self.record.is_outvoted(*host, epoch)) else { return false };
        let machine = &self.hosts[usize::from(host)];
        let budget = self.setup.configs[usize::from(host)].stop_budget;
        let fenced = matches!(machine.guard.status(), Guard::Armed { until, .. } if self.local(host) <= until + budget);
        // Sessions that outlive their guard exit by themselves.
        (fenced || machine.postgres.orphans) && machine.postgres.acks.needed > 0
    }

    /// Records a forced failover. The operator has given up the commits that the new leader lacks, and has declared the old one
    /// stopped. That matters in failsafe mode, where the expiry of a lease does not stop a primary.
    pub(crate) fn audit_forced_failover(&mut self, before: Option<&LeaseRecord>, by: HostId) {
        let is_forced = |it: &&LeaseRecord| self.record.consented && it.epoch < self.store.view.epoch();
        let Some(before) = before.filter(is_forced) else { return };
        let runs = |leader: HostId| {
            let machine = &self.hosts[usize::from(leader)];
            let is_armed =
                matches!(machine.guard.status(), Guard::Armed { until, .. } if self.local(leader) < until);
            let may_resume =
                machine.postgres.is_suspended() && machine.node().is_some_and(|it| it.config().failsafe);
            leader != by && (is_armed || may_resume || machine.postgres.can_acknowledge())
        };
        if before.released.is_none() && self.setup.host(&before.holder).is_some_and(runs) {
            self.record.break_assumption(Some(before));
        }
        self.excuse_commits_missing_on(by);
    }

    /// Records an early failover: the new leader replaced an unresponsive one whose lease had not expired.
    /// `last_heartbeat` is the true time of the last heartbeat.
    pub(crate) fn audit_early_failover(&mut self, before: Option<&LeaseRecord>, last_heartbeat: u64) {
        let (Some(before), Some(now)) = (before, self.store.view.lease.as_ref()) else { return };
        let Some(by) = self.setup.host(&now.holder) else { return };
        let expired = !self.setup.instant && self.now >= last_heartbeat + before.ttl.0;
        if now.epoch > before.epoch
            && !expired
            && before.released.is_none()
            && self.hosts[usize::from(by)].doubts == before.epoch
        {
            self.record.outvoted = self.setup.host(&before.holder).map(|host| (host, before.epoch));
        }
    }
}
