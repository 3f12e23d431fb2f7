//! Derives the steps of the lease, of guards and of elections.

use super::execution::Execution;
use super::projection::{self, hosts};
use crate::invariants::protocol::Grant;
use crate::spec::model::Model;
use crate::spec::sets::{MEMBERS, Member, Members, Time};
use crate::world::World;
use primacy_core::pause::FOREVER;
use primacy_core::store::{Key, LeaseRecord};

impl Execution {
    pub(crate) fn pass_time(&mut self, world: &World) {
        let mut late = self.model.holder;
        for (m, host) in hosts(world) {
            if self.model.writes[m] > 0 && world.now >= self.model.deadline[m] {
                late = m;
                // A suspended host runs nothing, and its guard acts first when it resumes.
                if host.suspended || self.seen[m].is_suspended {
                    self.model.stop(m);
                }
            }
            self.seen[m].is_suspended = host.suspended;
        }
        self.step("wait", late, |model| model.wait(world.now - model.now));
    }

    /// The store has applied a write of the lease or of the heartbeat.
    pub(crate) fn write_lease(&mut self, world: &World, lease: &LeaseRecord, m: Member, is_forced: bool) {
        let (view, ttl) = (&world.store.view, self.true_time(lease.ttl));
        if is_forced {
            self.step("force_claim", m, |model| model.force_claim(m, lease.epoch.0, ttl));
        } else if (lease.epoch.0, m) != (self.model.epoch, self.model.holder) {
            let electors = electors(&self.model, m);
            self.step("claim", m, |model| model.claim(m, lease.epoch.0, ttl, electors));
        } else if lease.released.is_some() {
            self.step("release", m, |model| model.release(m));
        } else {
            let stale = view.heartbeat.as_ref().filter(|heartbeat| heartbeat.epoch != lease.epoch);
            let sender = stale.and_then(|it| projection::member(world, &view.epochs.get(&it.epoch)?.holder));
            let m = sender.unwrap_or(m);
            self.step("heartbeat", m, |model| model.heartbeat(m, ttl));
        }
    }

    pub(crate) fn read_lease(&mut self, world: &World) {
        for (m, host) in hosts(world) {
            let is_current =
                |key| host.node().map(|it| it.view().revision(key)) == Some(world.store.view.revision(key));
            if !self.model.has_read[m] && is_current(&Key::Heartbeat) && is_current(&Key::Lease) {
                self.step("read", m, |model| model.read(m));
            }
        }
    }

    pub(crate) fn arm_guards(&mut self, world: &World) {
        for (m, host) in hosts(world) {
            let (epoch, runs) = (self.model.holds[m], projection::writes(host) > 0);
            if self.seen[m].guard.replace((host.guard.status(), epoch, runs))
                == Some((host.guard.status(), epoch, runs))
            {
                continue;
            }
            // The longest lease has a TTL of 136 years, of which no run uses half.
            let never = world.now + self.true_time(FOREVER) / 2;
            let until = match projection::deadline(world, m, epoch) {
                Some(Time::MAX) => never,
                Some(until) => until,
                // Sessions that outlive their guard must end by its deadline.
                None if self.model.writes[m] > 0 => continue,
                None if runs && epoch > 0 => never,
                None => 0,
            };
            let grantors = Members::matching(|grantor| until <= self.model.granted[m][grantor]);
            self.step("arm", m, |model| model.arm(m, until, grantors));
        }
    }

    /// A grant counts for at most the TTL of the lease, which is what an agent assumes after a restart. It adds nothing to a lease
    /// that never expires, and the heartbeat that ends maintenance mode ends all grants. A leader that relies on it breaks
    /// `grants-cover-deadline`.
    pub(crate) fn give_grant(&mut self, grant: &Grant) {
        let Some(to) = (0..MEMBERS).find(|m| self.model.holds[*m] == grant.epoch.0) else { return };
        let longest = if to != self.model.holder {
            Time::MAX
        } else if self.model.ttl == self.true_time(FOREVER) {
            0
        } else {
            self.model.ttl
        };
        let (m, until) = (grant.member.into(), self.model.now + self.true_time(grant.duration).min(longest));
        self.step("grant", m, |model| model.grant(m, to, until));
    }

    pub(crate) fn change_seals(&mut self, world: &World) {
        let sealed = projection::sealed(world);
        for (m, _) in hosts(world) {
            match (self.model.is_sealed(m), sealed.has(m)) {
                (true, false) => self.step("withdraw", m, |model| model.withdraw(m, model.epoch)),
                (false, true) if self.model.same_directory.has(m) => {
                    self.step("seal", m, |model| model.seal(m))
                }
                _ => {}
            }
        }
    }
}

/// The sealed members that are not ahead of a claimant, if they suffice. Otherwise all of them, who can replace the leader but do not
/// make the claimant eligible.
fn electors(model: &Model, claimant: Member) -> Members {
    let is_behind = |m: Member| model.wal[claimant].includes_through(&model.sealed_wal[m], model.active());
    let behind = Members::matching(|m| model.is_sealed(m) && is_behind(m));
    if model.can_replace(behind, model.leader) { behind } else { Members::matching(|m| model.is_sealed(m)) }
}
