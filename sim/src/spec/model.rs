//! The abstract model of the protocol. `docs/development/proof.md` explains its scope and the subset of Rust that it may use.
//!
//! Each public method that changes the state is a step. Steps occur in any order and with any arguments that satisfy their conditions:
//! an agent must obey each `rule`, and its environment must satisfy each `assume`. Conditions named `wal-*` serve only durability.
//!
//! A write to the store is a step when the store applies it, however long ago it was sent. Lost messages, partitions and dead agents
//! are therefore only steps that do not occur. All times are true times, and a TTL is the shortest true time that a clock can take to
//! count it. Epoch 0 stands for none.

use super::sets::{Count, Epoch, MEMBERS, Member, Members, Time, Wal, all};

/// The state of a cluster. The default is the initial state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Model {
    pub now: Time,

    /// The lease record.
    pub epoch: Epoch,
    pub holder: Member,
    pub ttl: Time,
    /// The epoch that a member has claimed last, unless it has released it. The member may not know that it has been replaced.
    pub holds: [Epoch; MEMBERS],
    /// The time of a member's last heartbeat, plus its TTL.
    pub expiry: [Time; MEMBERS],
    /// The kill deadline plus the kill budget.
    pub deadline: [Time; MEMBERS],
    /// Whether a member has read the last heartbeat, and when.
    pub has_read: [bool; MEMBERS],
    pub read_at: [Time; MEMBERS],
    /// For each leader, the end of the failsafe grant that each member has given since that leader's last heartbeat.
    pub granted: [[Time; MEMBERS]; MEMBERS],

    /// The member whose quorum record is in the store.
    pub leader: Member,
    /// The last quorum record that each member has written: its epoch, the eligible standbys, and how many of them have each commit.
    pub activated: [Epoch; MEMBERS],
    pub listed: [Members; MEMBERS],
    pub acks: [Count; MEMBERS],
    /// The members that still have the data directory that the quorum record names.
    pub same_directory: Members,
    /// A member's WAL seals bind it in all epochs below this one.
    pub sealed_below: [Epoch; MEMBERS],
    pub sealed_wal: [Wal; MEMBERS],

    /// The epoch in which a member's PostgreSQL is writable, and the one from whose leader it streams.
    pub writes: [Epoch; MEMBERS],
    pub follows: [Epoch; MEMBERS],
    /// `synchronous_standby_names`: a commit waits for `needed` of `standbys`.
    pub standbys: [Members; MEMBERS],
    pub needed: [Count; MEMBERS],
    /// The flushed WAL.
    pub wal: [Wal; MEMBERS],
    /// For each primary, the WAL that each standby has reported as flushed.
    pub reported: [[Wal; MEMBERS]; MEMBERS],
    /// The epoch of a member's last claim, and whether it was eligible then.
    pub claimed: [Epoch; MEMBERS],
    pub was_eligible: [bool; MEMBERS],
    /// The WAL that a member had at its last claim or has acknowledged synchronously since.
    pub confirmed: [Wal; MEMBERS],

    /// History, which no condition reads: the commits that must not be lost, and standbys that have them.
    pub acknowledged: Wal,
    pub replicas: Members,
    /// History: the epoch of the last forced failover or asynchronous quorum record.
    pub guaranteed_from: Epoch,
    /// History: the members whose grants cover a leader's deadline, and those whose seals have replaced it.
    pub grantors: [Members; MEMBERS],
    pub electors: [Members; MEMBERS],

    /// The conditions that steps have broken. This is not part of the state.
    pub broken: Vec<&'static str>,
}

/// The lease, heartbeats and failsafe grants.
impl Model {
    /// Time passes.
    pub(crate) fn wait(&mut self, duration: Time) {
        self.now += duration;
        self.assume("guard-stops-primary", all(|m| self.writes[m] == 0 || self.now < self.deadline[m]));
    }

    /// The store returns from an outage with this lease record.
    pub(crate) fn recover_store(&mut self, holder: Member, epoch: Epoch) {
        self.assume("store-keeps-writes", holder == self.holder && epoch == self.epoch);
        self.holder = holder;
        self.epoch = epoch;
    }

    /// A member reads the lease and the heartbeat, and begins to wait for the expiry.
    pub(crate) fn read(&mut self, m: Member) {
        self.has_read[m] = true;
        self.read_at[m] = self.now;
    }

    /// A member acquires the lease.
    pub(crate) fn claim(&mut self, m: Member, epoch: Epoch, ttl: Time, electors: Members) {
        let old = self.holder;
        self.rule("epoch-increases", epoch > self.epoch);
        self.rule("claimant-is-not-writable", self.writes[m] == 0);
        self.rule("claim-compares-seals", all(|e| !electors.has(e) || self.is_sealed(e)));
        if m != old && self.holds[old] > 0 {
            let has_expired = self.now >= self.read_at[m] + self.ttl;
            self.rule("claim-compares-heartbeat", self.has_read[m]);
            self.rule("early-failover-is-synchronous", has_expired || self.acks[old] > 0);
            self.rule("early-failover-follows-activation", has_expired || self.is_activated(old));
            self.rule("enough-seals", !self.is_activated(old) || self.can_replace(electors, old));
        }
        self.was_eligible[m] = self.is_eligible(m, electors);
        self.confirmed[m] = self.wal[m].clone();
        self.claimed[m] = epoch;
        self.electors[old] = electors;
        self.epoch = epoch;
        self.holder = m;
        let deadline = self.deadline[m];
        self.deadline[m] = 0;
        self.heartbeat(m, ttl);
        // A primary that still runs keeps the deadline of its earlier epoch.
        if self.writes[m] > 0 {
            self.deadline[m] = deadline;
        }
    }

    /// An operator who forces a failover keeps the old primary stopped, and gives up the acknowledged commits.
    ///
    /// The claim writes a quorum record without standbys. No WAL of an earlier epoch then makes a member eligible, so the model
    /// gives that record the replaced epoch, where the store has the claimant's timeline.
    pub(crate) fn force_claim(&mut self, m: Member, epoch: Epoch, ttl: Time) {
        self.assume("operator-stops-primary", self.writes[self.holder] == 0);
        self.holds[self.holder] = 0;
        self.give_up_commits(epoch);
        self.leader = m;
        self.activated[m] = self.epoch;
        self.listed[m] = Members::default();
        self.acks[m] = 0;
        self.same_directory = Members::only(m);
        self.disconnect(m, m);
        self.claim(m, epoch, ttl, Members::default());
    }

    /// A leader renews or resumes its lease, possibly with another TTL. Maintenance mode is a very long TTL.
    pub(crate) fn heartbeat(&mut self, m: Member, ttl: Time) {
        self.rule("heartbeat-compares-lease", m == self.holder);
        self.rule("ttl-covers-deadline", self.deadline[m] <= self.now + ttl);
        self.ttl = ttl;
        self.holds[m] = self.epoch;
        self.expiry[m] = self.now + ttl;
        self.has_read = [false; MEMBERS];
        self.granted[m] = [0; MEMBERS];
    }

    /// A leader releases its lease.
    pub(crate) fn release(&mut self, m: Member) {
        self.rule("release-follows-stop", self.writes[m] == 0);
        self.holds[m] = 0;
        self.granted[m] = [0; MEMBERS];
    }

    /// A member gives a failsafe grant.
    pub(crate) fn grant(&mut self, m: Member, to: Member, until: Time) {
        self.rule("no-grant-while-sealed", self.sealed_below[m] <= self.holds[to]);
        if until > self.granted[to][m] {
            self.granted[to][m] = until;
        }
    }

    /// A guard accepts a deadline. A leader counts from before its heartbeat or its requests for grants, and so stays within these
    /// limits however late the replies are.
    pub(crate) fn arm(&mut self, m: Member, until: Time, grantors: Members) {
        if until <= self.now {
            self.stop(m);
        } else if until > self.expiry[m] {
            self.rule("grants-follow-activation", self.is_activated(m));
            self.rule("grants-cover-deadline", all(|g| !grantors.has(g) || until <= self.granted[m][g]));
            self.rule("enough-grants", self.can_prevent_election(grantors, m));
        }
        self.deadline[m] = until;
        self.grantors[m] = grantors;
    }

    /// PostgreSQL is promoted, or restarted as a primary.
    pub(crate) fn promote(&mut self, m: Member, epoch: Epoch, standbys: Members, needed: Count) {
        self.rule("promotion-needs-lease", epoch == self.holds[m]);
        self.rule("promotion-needs-guard", self.now < self.deadline[m]);
        self.write_in(m, epoch, standbys, needed);
    }

    /// A primary shuts down, crashes, is killed or is suspended.
    pub(crate) fn stop(&mut self, m: Member) {
        self.writes[m] = 0;
    }

    /// A guard resumes a primary that it has suspended at its deadline. The suspension itself is a `stop`, which keeps the settings
    /// and the standbys' reports.
    pub(crate) fn resume(&mut self, m: Member, epoch: Epoch) {
        self.rule("resumption-needs-lease", epoch == self.holds[m]);
        self.rule("resumption-needs-renewal", self.now < self.deadline[m]);
        self.write_in(m, epoch, self.standbys[m], self.needed[m]);
    }

    fn write_in(&mut self, m: Member, epoch: Epoch, standbys: Members, needed: Count) {
        self.rule("wal-promotion-needs-eligibility", self.was_eligible[m]);
        self.rule("wal-promotion-keeps-directory", self.wal[m].includes(&self.confirmed[m]));
        self.writes[m] = epoch;
        self.set_standbys(m, standbys, needed);
    }
}

/// WAL seals and quorum changes.
impl Model {
    /// A member sends a WAL seal that the store can apply. In asynchronous mode a candidate needs only its own.
    pub(crate) fn seal(&mut self, m: Member) {
        self.rule("no-seal-while-streaming", self.follows[m] == 0);
        self.rule("no-seal-while-granted", self.now >= self.granted[self.holder][m]);
        self.rule("wal-seal-from-listed-directory", self.same_directory.has(m));
        self.sealed_below[m] = self.epoch + 1;
        self.sealed_wal[m] = self.wal[m].clone();
    }

    /// A seal is withdrawn or lost, or the store names another data directory for its member.
    pub(crate) fn withdraw(&mut self, m: Member, epoch: Epoch) {
        self.rule("withdrawal-compares-lease", epoch == self.epoch);
        if epoch < self.sealed_below[m] {
            self.sealed_below[m] = epoch;
        }
    }

    /// A standby begins or ends streaming.
    pub(crate) fn follow(&mut self, m: Member, epoch: Epoch) {
        self.rule("no-streaming-while-sealed", epoch == 0 || epoch >= self.sealed_below[m]);
        self.follows[m] = epoch;
    }

    /// A heartbeat writes the quorum record. The first one activates the epoch, and an asynchronous one ends the guarantee for commits.
    pub(crate) fn set_quorum(
        &mut self,
        m: Member,
        listed: Members,
        acks: Count,
        same: Members,
        replicas: Members,
    ) {
        self.heartbeat(m, self.ttl);
        self.leader = m;
        self.activated[m] = self.epoch;
        self.listed[m] = listed;
        self.acks[m] = acks;
        self.same_directory = same;
        self.replicas = replicas;
        self.rule("quorum-covers-standbys", self.quorums_intersect(m));
        self.rule("wal-activation-needs-eligibility", self.was_eligible[m]);
        self.rule("wal-leader-keeps-directory", !same.has(m) || self.wal[m].includes(&self.confirmed[m]));
        self.rule("wal-replicas-caught-up", all(|r| !replicas.has(r) || self.keeps(r, &self.confirmed[m])));
        self.rule("wal-enough-replicas", listed.common(replicas) >= acks);
        self.assume("wal-reports-from-listed-directory", all(|r| self.keeps(r, &self.reported[m][r])));
        // Clients can now read the WAL that the primary began with.
        self.acknowledged = self.acknowledged.merge(&self.confirmed[m]);
        if self.is_asynchronous(m) {
            self.give_up_commits(self.epoch);
        }
    }

    /// `synchronous_standby_names` changes. While WAL senders reload it, the mixture of both settings counts as one of its own.
    pub(crate) fn set_standbys(&mut self, m: Member, standbys: Members, needed: Count) {
        self.standbys[m] = standbys;
        self.needed[m] = needed;
        self.rule("standbys-cover-quorum", self.quorums_intersect(m));
        self.rule("wal-commits-await-activation", self.awaits_activation(m));
    }
}

/// PostgreSQL and its storage.
impl Model {
    /// A primary flushes new WAL.
    pub(crate) fn write(&mut self, m: Member, wal: Wal) {
        self.assume("wal-written-on-own-timeline", wal.ends_by(self.writes[m]));
        self.flush(m, wal);
    }

    /// A member gets WAL by streaming, from the archive or in a backup.
    pub(crate) fn receive(&mut self, m: Member, source: Member, wal: Wal) {
        self.assume("wal-received-in-order", self.can_supply(source, &wal));
        self.flush(m, wal);
    }

    /// A data directory is lost, or is discarded for a clone, rewind or restore.
    pub(crate) fn discard(&mut self, m: Member) {
        self.stop(m);
        self.wal[m] = Wal::empty();
        self.same_directory = self.same_directory.without(m);
    }

    /// A standby tells a primary what it has flushed.
    pub(crate) fn report(&mut self, m: Member, to: Member, wal: Wal) {
        self.assume("wal-reported-while-streaming", self.can_stream(m, to));
        self.assume("wal-flushed-on-standby", self.wal[m].includes(&wal));
        self.reported[to][m] = wal;
    }

    /// A primary notices that a standby has gone.
    pub(crate) fn disconnect(&mut self, m: Member, from: Member) {
        self.reported[from][m] = Wal::empty();
    }

    /// A primary acknowledges the commits in `wal`. It may have been replaced since `replicas` reported them.
    pub(crate) fn acknowledge(&mut self, m: Member, wal: Wal, replicas: Members) {
        self.assume("wal-commits-wait-for-standbys", self.is_satisfied(m, replicas));
        self.assume(
            "wal-commits-wait-for-reports",
            all(|r| !replicas.has(r) || self.reported[m][r].includes(&wal)),
        );
        self.assume("wal-flushed-on-primary", self.wal[m].includes(&wal) && wal.ends_by(self.writes[m]));
        self.assume("wal-acknowledged-in-order", wal.includes(&self.confirmed[m]));
        if self.commits_synchronously(m) {
            if self.writes[m] >= self.guaranteed_from {
                self.acknowledged = self.acknowledged.merge(&wal);
            }
            self.confirmed[m] = wal;
            if m == self.leader {
                self.replicas = replicas;
            }
        }
    }

    fn give_up_commits(&mut self, epoch: Epoch) {
        self.acknowledged = Wal::empty();
        self.guaranteed_from = epoch;
    }

    fn flush(&mut self, m: Member, wal: Wal) {
        self.assume("wal-kept-by-storage", wal.includes(&self.wal[m]));
        self.wal[m] = wal;
    }
}

/// Definitions.
impl Model {
    /// The epoch of the quorum record.
    pub(crate) fn active(&self) -> Epoch {
        self.activated[self.leader]
    }

    pub(crate) fn is_activated(&self, m: Member) -> bool {
        self.holds[m] > 0 && self.activated[m] == self.holds[m]
    }

    pub(crate) fn is_sealed(&self, m: Member) -> bool {
        self.sealed_below[m] > self.epoch
    }

    /// A quorum record without standbys is not asynchronous, because only its leader is eligible.
    pub(crate) fn is_asynchronous(&self, m: Member) -> bool {
        self.acks[m] == 0 && self.listed[m].size() > 0
    }

    pub(crate) fn commits_synchronously(&self, m: Member) -> bool {
        if self.is_activated(m) { !self.is_asynchronous(m) } else { self.needed[m] > 0 }
    }

    /// A standby follows its upstream onto later timelines, but never onto earlier ones.
    pub(crate) fn can_stream(&self, m: Member, from: Member) -> bool {
        self.follows[m] > 0 && self.follows[m] <= self.writes[from]
    }

    /// Whether the reports of `replicas` suffice for a commit.
    pub(crate) fn is_satisfied(&self, m: Member, replicas: Members) -> bool {
        self.writes[m] > 0 && self.standbys[m].common(replicas) >= self.needed[m]
    }

    pub(crate) fn can_replace(&self, electors: Members, m: Member) -> bool {
        let seals = self.listed[m].common(electors);
        if self.acks[m] == 0 { seals > 0 } else { seals + self.acks[m] > self.listed[m].size() }
    }

    pub(crate) fn can_prevent_election(&self, grantors: Members, m: Member) -> bool {
        let grants = self.listed[m].common(grantors);
        if self.acks[m] == 0 { grants == self.listed[m].size() } else { grants >= self.acks[m] }
    }

    /// Whether each commit waits for `acks` listed standbys, even if all unlisted ones confirm it.
    pub(crate) fn quorums_intersect(&self, m: Member) -> bool {
        let listed = self.standbys[m].common(self.listed[m]);
        self.blocks_commits(m)
            || !self.is_activated(m)
            || self.acks[m] == 0
            || self.needed[m] + listed >= self.acks[m] + self.standbys[m].size()
    }

    /// Whether a primary acknowledges nothing synchronously before its activation.
    pub(crate) fn awaits_activation(&self, m: Member) -> bool {
        self.is_activated(m) || self.needed[m] == 0 || self.blocks_commits(m)
    }

    fn blocks_commits(&self, m: Member) -> bool {
        self.writes[m] == 0 || self.needed[m] > self.standbys[m].size()
    }

    /// Whether a member has no seal that lacks `wal`, and cannot send one under the current quorum record.
    pub(crate) fn keeps(&self, m: Member, wal: &Wal) -> bool {
        (!self.same_directory.has(m) || self.wal[m].includes(wal))
            && (!self.is_sealed(m) || self.sealed_wal[m].includes(wal))
    }

    /// WAL of an epoch after the last activation comes from a member that has it, and only after that member's earlier WAL.
    pub(crate) fn can_supply(&self, source: Member, wal: &Wal) -> bool {
        wal.ends_by(self.active())
            || (self.wal[source].includes(wal) && wal.includes_through(&self.wal[source], self.active()))
    }

    /// The kinds of eligibility in `docs/internals/protocol.md`.
    fn is_eligible(&self, m: Member, electors: Members) -> bool {
        let wal = &self.wal[m];
        let is_released = self.holds[self.holder] == 0 && self.epoch == self.active();
        let is_handed_over = is_released && wal.includes(&self.confirmed[self.holder]);
        let is_leader = m == self.leader && self.same_directory.has(m);
        let is_complete = !wal.ends_by(self.active());
        let was_elected =
            self.claimed[m] > self.active() && self.was_eligible[m] && wal.includes(&self.confirmed[m]);
        let is_best_sealed = self.can_replace(electors, self.leader)
            && all(|e| !electors.has(e) || wal.includes_through(&self.sealed_wal[e], self.active()));
        let may_lose_commits = self.active() == 0 || self.is_asynchronous(self.leader);
        is_handed_over || is_leader || is_complete || was_elected || is_best_sealed || may_lose_commits
    }
}
