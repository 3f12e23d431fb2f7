//! The properties of the [model](super::model), and the inductive invariants that imply them.

use super::model::Model;
use super::sets::{Member, Wal, all, any_set};

/// The properties.
impl Model {
    /// At most one member can acknowledge new commits.
    pub(crate) fn one_writer(&self) -> bool {
        all(|a| all(|b| a == b || !self.is_writer(a) || !self.is_writer(b)))
    }

    /// A primary that has been replaced, even early, stops within one TTL of its last heartbeat.
    pub(crate) fn fencing(&self) -> bool {
        all(|m| m == self.holder || self.writes[m] == 0 || self.now < self.expiry[m])
    }

    /// The current primary has every commit that any primary has acknowledged synchronously.
    pub(crate) fn durability(&self) -> bool {
        self.writes[self.holder] == 0 || self.wal[self.holder].includes(&self.acknowledged)
    }

    /// A new commit needs reports from enough standbys, which only those that stream can send.
    fn is_writer(&self, m: Member) -> bool {
        any_set(|replicas| {
            self.is_satisfied(m, replicas) && all(|r| !replicas.has(r) || self.can_stream(r, m))
        })
    }
}

/// The invariants. The solver checks them, so a reader need not.
impl Model {
    /// Implies `one_writer` and `fencing`, and needs no condition named `wal-*`.
    pub(crate) fn lease_invariant(&self) -> bool {
        let holder = self.holder;
        self.active() <= self.epoch
            && (self.epoch == 0 || self.active() < self.epoch || self.leader == holder)
            && (self.holds[holder] == 0 || self.holds[holder] == self.epoch)
            && self.expiry[holder] <= self.now + self.ttl
            && all(|m| self.activated[m] <= self.active() && self.sealed_below[m] <= self.epoch + 1)
            && all(|m| {
                self.writes[m] == 0 || (self.writes[m] == self.holds[m] && self.now < self.deadline[m])
            })
            && all(|m| !self.has_read[m] || self.expiry[holder] <= self.read_at[m] + self.ttl)
            && all(|m| self.follows[m] == 0 || self.follows[m] >= self.sealed_below[m])
            && all(|m| !self.is_sealed(m) || self.granted[holder][m] <= self.now)
            && all(|m| self.quorums_intersect(m))
            && all(|m| self.holds[m] == 0 || self.is_deadline_covered(m))
            && all(|m| self.holds[m] == 0 || m == holder || self.is_replaced(m))
    }

    /// Together with `lease_invariant`, implies `durability`.
    pub(crate) fn wal_invariant(&self) -> bool {
        let holder = self.holder;
        let leader = self.leader;
        let commits = &self.acknowledged;
        commits.ends_by(self.active())
            && (Wal::empty().includes(commits) || (self.active() > 0 && !self.is_asynchronous(leader)))
            && all(|m| self.wal[m].ends_by(self.epoch) && self.awaits_activation(m))
            && all(|m| self.wal[m].ends_by(self.active()) || self.is_complete(&self.wal[m]))
            && (!self.was_eligible[holder] || self.is_complete(&self.confirmed[holder]))
            && (self.was_eligible[holder] || self.epoch == 0 || self.active() < self.epoch)
            && (self.was_eligible[holder] || self.writes[holder] == 0)
            && (!self.same_directory.has(leader) || self.wal[leader].includes(commits))
            && self.listed[leader].common(self.replicas) >= self.acks[leader]
            && all(|m| !self.replicas.has(m) || self.keeps(m, commits))
            && (self.writes[holder] == 0 || self.wal[holder].includes(&self.confirmed[holder]))
            && self.confirmed[holder].ends_by(self.epoch)
            && self.guaranteed_from <= self.epoch
            && (!self.is_asynchronous(leader) || self.guaranteed_from >= self.active())
            && (!self.is_activated(leader) || self.confirmed[leader].includes(commits))
            && all(|m| self.keeps(m, &self.reported[leader][m]))
            && all(|m| self.claimed[m] <= self.epoch)
            && all(|m| {
                self.claimed[m] <= self.active()
                    || !self.was_eligible[m]
                    || self.is_complete(&self.confirmed[m])
            })
            && all(|m| m == leader || self.has_late_commits(commits, m))
    }

    fn is_complete(&self, wal: &Wal) -> bool {
        wal.includes(&self.acknowledged) && self.has_late_commits(wal, self.leader)
    }

    /// Whether `wal` has all that a replaced leader can still acknowledge: the last reports of enough sealed standbys.
    fn has_late_commits(&self, wal: &Wal, m: Member) -> bool {
        let epoch = self.holds[m];
        let has_reports = any_set(|sealed| {
            self.can_replace(sealed, m)
                && all(|s| {
                    !sealed.has(s)
                        || (self.sealed_below[s] > epoch && wal.includes_through(&self.reported[m][s], epoch))
                })
        });
        m == self.holder
            || !self.is_activated(m)
            || self.acks[m] == 0
            || epoch < self.guaranteed_from
            || has_reports
    }

    /// A deadline in the future rests on a heartbeat or on enough grants.
    fn is_deadline_covered(&self, m: Member) -> bool {
        let is_granted = self.is_activated(m)
            && self.can_prevent_election(self.grantors[m], m)
            && all(|g| !self.grantors[m].has(g) || self.deadline[m] <= self.granted[m][g]);
        self.deadline[m] <= self.now || self.deadline[m] <= self.expiry[m] || is_granted
    }

    /// A former leader's lease has expired or its commits need standbys. Too few of them are left for a commit or for grants.
    fn is_replaced(&self, m: Member) -> bool {
        let electors = self.electors[m];
        let is_outvoted = self.can_replace(electors, m)
            && all(|e| {
                !electors.has(e) || (self.sealed_below[e] > self.holds[m] && self.granted[m][e] <= self.now)
            });
        self.holds[m] < self.epoch
            && (self.expiry[m] <= self.now || (self.is_activated(m) && self.acks[m] > 0))
            && (!self.is_activated(m) || is_outvoted)
    }
}
