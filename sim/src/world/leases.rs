//! Which lease the invariants treat as valid, and when two leaders may legitimately overlap.

use super::event::HostId;
use super::host::Host;
use super::host::SimGuard;
use super::state::World;
use primacy_core::event::Eligibility;
use primacy_core::pause::NEVER;
use primacy_core::role::ClaimKind;
use primacy_core::store::{LeaseRecord, View};
use primacy_core::{Epoch, Name, Node, Role};

impl World {
    /// The store contents that the invariants treat as the truth. These are normally the current contents.
    /// After a rollback that lost the last epoch, they are the contents from before the rollback, with two
    /// exceptions: the store still holds the same lease, or a node has acquired an epoch before any node
    /// could report the rollback. In the second case the previous leader must be gone by then, however low
    /// the new epoch's number is.
    pub fn history(&self) -> &View {
        let now = &self.store.view;
        let before = self.record.forgotten.as_ref().filter(|_| !self.record.retaken);
        let nonce = |view: &View| view.reign.as_ref().map(|lease| lease.nonce);
        let activated_epoch = |view: &View| view.rule.as_ref().map(|quorum_record| quorum_record.epoch);
        // A leader keeps its nonce when it resumes a lease that it has released, so a backup can bring that release back.
        let is_released_again = |before: &View| {
            before.reign.as_ref().zip(now.reign.as_ref()).is_some_and(|(lost, restored)| {
                lost.released.is_none() && restored.released.is_some() && restored.revision < lost.revision
            })
        };
        let is_unchanged = |before: &View| {
            nonce(before) == nonce(now)
                && activated_epoch(before) <= activated_epoch(now)
                && !is_released_again(before)
        };
        before.filter(|before| before.epoch() >= now.epoch() && !is_unchanged(before)).unwrap_or(now)
    }

    /// The last lease record that the store granted, even if a rollback has removed it.
    pub fn lease_record(&self) -> Option<&LeaseRecord> {
        self.history().reign.as_ref().map(|lease| &*lease.value)
    }

    /// Whether this leader's lease was reassigned by a store rollback or a forced failover, and the leader
    /// cannot know yet. It finds out when it next hears from the store or when its lease expires. In failsafe
    /// mode that lease need not expire, so the window lasts as long as the leader is cut off from the store. No
    /// protocol can close it, so the invariants exempt it.
    pub fn is_unknowingly_replaced(&self, me: &Name, epoch: Epoch) -> bool {
        let overruled = self.record.overruled.as_ref();
        overruled.is_some_and(|(leader, lost, until)| leader == me && *lost == epoch && self.now < *until)
    }

    /// Extends that window while the replaced leader is in failsafe mode and has not heard of the change.
    pub(crate) fn extend_unknowing_leadership(&mut self) {
        let Some((name, epoch, until)) = &self.record.overruled else { return };
        let leader = self.setup.host(name).and_then(|host| self.hosts[usize::from(host)].node());
        let Some(node) = leader.filter(|node| node.is_in_failsafe() && self.now < *until) else { return };
        let cached = node.view().reign.as_ref().filter(|cached| cached.holder == *name);
        if node
            .lease()
            .is_some_and(|own| own.epoch == *epoch && cached.is_some_and(|it| it.nonce == own.nonce))
        {
            let extended = (*until).max(self.now + node.config().ttl.0 * 6 / 5);
            self.record.overruled = Some((name.clone(), *epoch, extended));
        }
    }

    /// Whether this leader was replaced before its lease expired and may be writable until its kill deadline.
    /// That is safe only in synchronous mode: its commits block, because the standbys have sealed their WAL.
    pub fn is_replaced_early(&self, me: &Name, epoch: Epoch) -> bool {
        let host = self.record.outvoted.filter(|(_, lost)| epoch <= *lost).and_then(|_| self.setup.host(me));
        let Some(host) = host.filter(|host| self.record.is_outvoted(*host, epoch)) else { return false };
        let machine = &self.hosts[usize::from(host)];
        let budget = self.setup.configs[usize::from(host)].stop_budget;
        let fenced =
            matches!(machine.guard, SimGuard::Armed { until, .. } if self.local(host) <= until + budget);
        // Sessions that outlive their guard exit by themselves.
        (fenced || machine.postgres.orphans) && machine.postgres.acks.needed > 0
    }

    /// Records a forced failover. The operator gave up the commits that the new leader lacks, and asserted that the old one was
    /// stopped, so the invariants exempt the overlap with one in failsafe mode.
    pub(crate) fn audit_forced_failover(
        &mut self,
        before: Option<&LeaseRecord>,
        by: HostId,
        last_heartbeat: u64,
    ) {
        let Some(before) = before else { return };
        let consented = |role: &Role| matches!(role, Role::Claiming(claim) if claim.kind == ClaimKind::Takeover(Eligibility::Consented));
        let forced = self.hosts[usize::from(by)].node().is_some_and(|node| consented(node.role()));
        let leader =
            self.setup.host(&before.holder).and_then(|leader| self.hosts[usize::from(leader)].node());
        // If the leader's agent has died, its guard keeps the deadline that the last grants gave it.
        let has_granted = |(host, machine): (HostId, &Host)| {
            host != by && machine.node().is_some_and(|node| self.local(host) < node.granted_until())
        };
        // So it does if that agent has been restarted, or has needed no grants.
        let is_extended = |leader: HostId| {
            let machine = &self.hosts[usize::from(leader)];
            let expiry = machine.clock.at(last_heartbeat) + before.ttl;
            !self.setup.instant
                && matches!(machine.guard, SimGuard::Armed { until, .. } if expiry < until && until < NEVER)
        };
        let is_in_failsafe = || {
            leader.map_or_else(|| (0..).zip(&self.hosts).any(has_granted), Node::is_in_failsafe)
                || self.setup.host(&before.holder).is_some_and(is_extended)
        };
        // The agent that has sent the claim may have died since.
        let claimant = &self.hosts[usize::from(by)];
        let is_gone = claimant.node().is_none()
            || self.store.view.reign.as_ref().is_some_and(|lease| lease.boot != claimant.boot);
        let was_forced = !self.setup.instant && is_gone && claimant.consents && self.record.consented;
        if (forced || was_forced) && is_in_failsafe() {
            self.record.overruled =
                Some((before.holder.clone(), before.epoch, self.now + before.ttl.0 * 6 / 5));
        }
        if forced {
            self.excuse_commits_missing_on(by);
        }
    }

    /// Records an early failover: the new leader replaced an unresponsive one whose lease had not expired.
    /// `last_heartbeat` is the true time of the last heartbeat.
    pub(crate) fn audit_early_failover(&mut self, before: Option<&LeaseRecord>, last_heartbeat: u64) {
        let (Some(before), Some(now)) = (before, self.store.view.reign.as_ref()) else { return };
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
