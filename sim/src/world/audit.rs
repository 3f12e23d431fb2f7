//! Audits the nodes' actions on data directories and leases, and records violations for the invariants.
//!
//! The ground truth comes from the timelines and the hosts that wrote them. A node's state is read only for what it has been told.

use super::event::{HostId, Site};
use super::ghost::DataViolation;
use super::host::Host;
use super::postgres::{Data, Timeline};
use super::state::World;
use primacy_core::event::{Eligibility, NeedsOperator};
use primacy_core::instance::{Op, Operation};
use primacy_core::pause::FOREVER;
use primacy_core::store::{QuorumRecord, Record, Request};
use primacy_core::{Epoch, Event, Lsn, Name, Role, lineage};

/// The allowance for a delayed watch event and a late timer, in microseconds.
const NOTICE_US: u64 = 1_000_000;

impl World {
    /// Audits a data directory that is about to be rewound or quarantined. Its commits in the elected history
    /// must exist elsewhere, its other acknowledged commits must be reported as lost, and it must really have
    /// diverged.
    pub(crate) fn audit_discard(&mut self, host: HostId, operation: &Operation) {
        let machine = &self.hosts[usize::from(host)];
        let Some(data) = &machine.postgres.data else { return };
        // The store of a standby cluster has no elected history. I33 covers its electable members.
        if data.torn || self.is_standby_cluster() {
            return;
        }
        if self.record.is_assumption_broken() {
            return self.audit_unique_commits(host, operation);
        }
        let left = operation.left.or_else(|| self.divergence_without_lineage(host));
        for ((epoch, by), end) in &self.record.acknowledged {
            let Some(reached) = data.reaches(*epoch, *by) else { continue };
            let (held, elected) = (reached.min(*end), self.elected_end(*epoch, *by));
            let start = self.record.promotions.get(epoch).map_or(Lsn(0), |timeline| timeline.start);
            let needed = held.min(elected);
            let elsewhere = self.is_elsewhere(host, *epoch, *by, needed);
            // In strict mode, a leader from a restored store is activated only after the operator has given up the newer commits.
            let is_accepted = machine.consents
                && machine.given_up == Some(machine.saved.copy)
                && self.record.forgotten.is_some();
            // A node cannot foresee that other hosts' storage loses writes. The quarantined directory still
            // has the commits.
            if needed > start && !elsewhere && !self.record.forgetful && !is_accepted {
                self.record.wrong = Some((host, DataViolation::Destroyed));
            }
            // A member that an operator re-clones cannot report a failover that it has not learned of.
            let is_uninformed = machine.given_up == Some(machine.saved.copy)
                && machine.node().is_some_and(|node| node.view().epoch() < self.store.view.epoch());
            // The agent compares the WAL of a member that has missed a promotion, and reports that result before the consent.
            let leader = self.store.view.lease.as_ref().and_then(|lease| self.setup.host(&lease.holder));
            let is_compared = machine.given_up == Some(machine.saved.copy)
                && leader.is_some_and(|leader| self.is_unrewindable(host, leader));
            // A rewind reports before it begins. Its source keeps the shared commits, and reports those that a later leader lacks.
            let shared = match operation.op {
                Op::Rewind(_) => held.min(self.end_in_history_of(operation.epoch, *epoch, *by)).max(needed),
                _ => needed,
            };
            let reported =
                is_compared || is_uninformed || left.is_some_and(|left| left.lsn <= shared.max(start));
            if held > shared.max(start) && !reported {
                self.record.wrong = Some((host, DataViolation::Unreported));
            }
        }
        self.audit_divergence(host, operation);
    }

    /// Whether an intact data directory on another host, or an accepted copy, has this timeline up to `end`.
    fn is_elsewhere(&self, host: HostId, epoch: Epoch, by: HostId, end: Lsn) -> bool {
        let others = (0..).zip(&self.hosts).filter(|(other, _)| *other != host);
        others.flat_map(|(_, it)| &it.postgres.data).any(|data| !data.torn && data.holds(epoch, by, end))
            || (0..)
                .zip(&self.hosts)
                .filter_map(|(it, _)| self.waiting_copy(it))
                .any(|copy| copy.holds(epoch, by, end))
    }

    /// While an assumption is broken, there may be no single elected history. The only copy of an acknowledged commit is still
    /// discarded only with an operator's consent or a report of the loss.
    fn audit_unique_commits(&mut self, host: HostId, operation: &Operation) {
        let machine = &self.hosts[usize::from(host)];
        let Some(data) = &machine.postgres.data else { return };
        let left = operation.left.or_else(|| self.divergence_without_lineage(host));
        let is_lost_silently = |&Timeline { epoch, by, start }: &Timeline| {
            let held = self.record.acknowledged.get(&(epoch, by)).copied().min(data.reaches(epoch, by));
            let unreported = held.map(|held| left.map_or(held, |left| left.lsn.min(held)));
            unreported.is_some_and(|end| end > start && !self.is_elsewhere(host, epoch, by, end))
        };
        let is_accepted = machine.given_up == Some(machine.saved.copy);
        if !is_accepted && !self.record.forgetful && data.timelines.iter().any(is_lost_silently) {
            self.record.wrong = Some((host, DataViolation::Unreported));
        }
    }

    /// Checks that a data directory which is about to be discarded could not have followed the leader.
    fn audit_divergence(&mut self, host: HostId, operation: &Operation) {
        let Some(data) = &self.hosts[usize::from(host)].postgres.data else { return };
        // In synchronous mode, a leader needs standbys with its WAL before it can be activated. A diverged
        // member may therefore rejoin it early: by quarantine and clone at once, or by rewind if no other
        // standby has attached. If the newest epoch has no timeline yet, the previous one counts.
        let leader = self.store.view.lease.as_ref().and_then(|lease| self.setup.host(&lease.holder));
        let is_synchronous =
            leader.into_iter().chain([host]).any(|member| self.setup.configs[usize::from(member)].acks > 0)
                || self.store.view.quorum_record.as_ref().is_some_and(|record| record.quorum.acks > 0);
        let last = if is_synchronous && self.may_precede_activation(operation) {
            // Another leader may have been elected while a rewind was running.
            let is_target = |epoch: &Epoch| {
                matches!(operation.op, Op::Rewind(_)) && lineage::path(&self.store.view, *epoch).is_some()
            };
            Some(operation.epoch).filter(is_target).or_else(|| self.newest_timeline())
        } else {
            None
        }
        .unwrap_or_else(|| self.activated_epoch());
        let elected = |at: &Timeline| {
            data.reaches(at.epoch, at.by)
                .is_some_and(|end| end <= self.end_in_history_of(last, at.epoch, at.by))
        };
        // A standby cannot follow if WAL that it needs has been recycled.
        let follows = self
            .hosts
            .iter()
            .all(|machine| machine.postgres.data.as_ref().is_none_or(|source| source.kept_from <= data.end));
        let machine = &self.hosts[usize::from(host)];
        // A damaged record hides where the WAL really ends.
        let is_damaged = data.apparent_end > data.end;
        let wanted = machine.given_up == Some(machine.saved.copy) || self.is_replaced(data) || is_damaged;
        // A clone of the other site cannot know whether the first leader began with another clone of it.
        let unknown = self.setup.remote_site().is_some() && machine.saved.lineage.is_empty();
        if data.end > Lsn(0) && !wanted && !unknown && follows && data.timelines.iter().all(elected) {
            self.record.wrong = Some((host, DataViolation::Needless));
        }
    }

    /// Whether this operation may rely on a leader that is not activated yet. A rewind overwrites data, so it
    /// may do so only after the standbys that need no rewind have had time to attach.
    fn may_precede_activation(&self, operation: &Operation) -> bool {
        let Op::Rewind(from) = &operation.op else { return true };
        let timeout =
            self.setup.host(from).map(|from| &self.setup.configs[usize::from(from)].handover_timeout);
        let late = |opened: &u64| timeout.is_some_and(|timeout| self.now >= opened + timeout.0 * 9 / 10);
        self.activated_epoch() < operation.epoch
            && (self.setup.instant || self.record.opened.get(&operation.epoch).is_some_and(late))
    }

    /// Called before `host` leaves synchronous mode. If it is a leader that has permitted rewinds before its activation, it cannot
    /// take that back, so the members that have diverged from it may still give up their data directories.
    pub(crate) fn keep_rewinds_permitted(&mut self, host: HostId) {
        let view = &self.store.view;
        let record =
            view.epochs.get(&view.epoch()).filter(|it| it.epoch > self.activated_epoch() && it.checkpointed);
        let is_synchronous = self.setup.configs[usize::from(host)].acks > 0;
        let Some(fork) =
            record.filter(|it| is_synchronous && it.holder == *self.setup.name(host)).and_then(|it| it.fork)
        else {
            return;
        };
        let epoch = view.epoch();
        for machine in &mut self.hosts {
            let position = machine.postgres.data.as_ref().map(Data::position);
            if position.is_some_and(|position| position > fork && position.epoch < epoch) {
                machine.given_up = Some(machine.saved.copy);
            }
        }
    }

    /// Checks that an intact data directory is not quarantined once the node could know that there is no
    /// primary to clone from.
    pub(crate) fn audit_quarantine(&mut self, host: HostId) {
        let machine = &self.hosts[usize::from(host)];
        let intact = machine.postgres.data.as_ref().is_some_and(|data| !data.torn);
        let unused = machine.saved.lineage.is_empty();
        let configured = self.setup.configs[usize::from(host)].ttl;
        let effective = machine.node().map_or(configured, |node| node.config().ttl);
        let lease = self.store.view.lease.as_ref().filter(|lease| lease.ttl != FOREVER);
        let ttl = lease.map_or(effective, |lease| lease.ttl.max(effective)).0;
        // An agent that has just started or resumed waits a full TTL before it treats the lease as expired.
        let since = self.record.beaten.max(machine.postgres.hangs_since).max(machine.heard_of_lease);
        // A standby leader clones the other site, also in failsafe mode.
        let leads = machine.node().is_some_and(|node| node.is_standby_leader(self.local(host)));
        let has_copy = self.waiting_copy(host).is_some();
        if intact
            && !unused
            && !leads
            && !has_copy
            && !self.setup.instant
            && self.now > since + ttl * 6 / 5 + NOTICE_US
        {
            self.record.wrong = Some((host, DataViolation::Abandoned));
        }
    }

    /// The end of this timeline within the history of the last activated leader, or 0 if it is not part of
    /// it. In asynchronous mode the newest leader's history counts, activated or not, since it may
    /// legitimately lack commits.
    fn elected_end(&self, epoch: Epoch, by: HostId) -> Lsn {
        // A quorum record without members allows no other leader, so it also guarantees that nothing is lost.
        let guarantees_no_loss = |quorum_record: &QuorumRecord| {
            quorum_record.quorum.acks > 0 || quorum_record.quorum.members.is_empty()
        };
        // Rebuilding the store from one data directory gives up the WAL that others have beyond it.
        let is_rebuilt = |quorum_record: &QuorumRecord| {
            let timeline = self.record.promotions.get(&quorum_record.epoch);
            timeline.is_some_and(|timeline| self.setup.host(&quorum_record.leader) != Some(timeline.by))
        };
        let promised = self
            .store
            .view
            .quorum_record
            .as_ref()
            .is_some_and(|quorum_record| guarantees_no_loss(quorum_record) && !is_rebuilt(quorum_record));
        let newest = self.end_in_history_of(
            self.newest_timeline().unwrap_or_else(|| self.activated_epoch()),
            epoch,
            by,
        );
        // An agent configured for asynchronous mode acknowledges commits before its epoch is activated.
        if !promised || epoch > self.activated_epoch() {
            return newest;
        }
        // Commits that skipped the synchronous wait came with a warning that standbys may lack them.
        let waited = self.record.promised.get(&(epoch, by)).copied().unwrap_or_default();
        self.end_in_history_of(self.activated_epoch(), epoch, by).min(newest.max(waited))
    }

    /// The newest epoch whose timeline has been created.
    fn newest_timeline(&self) -> Option<Epoch> {
        let leads = |epoch: &Epoch| lineage::path(&self.store.view, *epoch).is_some();
        (self.activated_epoch().0..=self.store.view.epoch().0).rev().map(Epoch).find(leads)
    }

    fn activated_epoch(&self) -> Epoch {
        self.store.view.quorum_record.as_ref().map_or(Epoch(0), |quorum_record| quorum_record.epoch)
    }

    /// The end of the timeline (`epoch`, `by`) within the history of the epoch `last`, or 0 if it is not part
    /// of it.
    fn end_in_history_of(&self, last: Epoch, epoch: Epoch, by: HostId) -> Lsn {
        let view = &self.store.view;
        let path = lineage::path(view, last).unwrap_or_default();
        let Some(at) = path.iter().position(|(step, _)| *step == epoch) else { return Lsn(0) };
        // The other site of a standby cluster may have reused the number of an abandoned timeline, even at the same position.
        let leader = view.epochs.get(&last).and_then(|record| self.setup.host(&record.holder));
        let data = leader.and_then(|leader| self.hosts[usize::from(leader)].postgres.data.as_ref());
        let is_remote = data.is_some_and(|data| {
            data.timelines
                .iter()
                .any(|it| it.epoch == epoch && epoch > Epoch(1) && it.by != by && self.is_remote(it.by))
        });
        let start = view.epochs.get(&epoch).and_then(|record| record.fork).map(|fork| fork.lsn);
        let is_reused = |timeline: &Timeline| {
            is_remote || self.setup.remote_site().is_some() && Some(timeline.start) != start
        };
        if self.record.promotions.get(&epoch).is_none_or(|timeline| timeline.by != by || is_reused(timeline))
        {
            return Lsn(0);
        }
        let next = path.get(at + 1).and_then(|(next, _)| view.epochs.get(next)?.fork);
        next.map_or(Lsn(u64::MAX), |fork| fork.lsn)
    }

    /// Checks that a new data directory's ID differs from all others, including that of the directory it
    /// replaces.
    pub(crate) fn audit_data_dir_id(&mut self, host: HostId, operation: &Operation) {
        let (new_id, view) = (operation.saved.copy, &self.store.view);
        let me = self.setup.name(host);
        let known = view.members.get(me).is_some_and(|member| member.copy == new_id);
        let listed = view.quorum_record.as_ref().is_some_and(|quorum_record| {
            quorum_record.leader_copy == new_id
                || quorum_record.quorum.members.values().any(|data_dir| *data_dir == new_id)
        });
        if known || listed || self.hosts.iter().any(|machine| machine.saved.copy == new_id) {
            self.record.wrong = Some((host, DataViolation::SameMark));
        }
    }

    /// Audits an event that a node emits.
    pub(crate) fn audit_event(&mut self, host: HostId, event: &Event) {
        match event {
            Event::ClaimsLease { epoch, right: eligibility, .. } => {
                let (machine, sealed) = (self.host(host), *eligibility == Eligibility::Sealed);
                machine.elected = if sealed { *epoch } else { Epoch(0) };
                machine.doubts = if sealed { machine.doubts } else { Epoch(0) };
                // In a seeded run, invariant I46 checks the consent, because a later request may have changed `consents`.
                let is_asked = self.hosts[usize::from(host)].consents || !self.setup.instant;
                match eligibility {
                    Eligibility::Consented if is_asked => self.record.consented = true,
                    Eligibility::Consented => self.record.wrong = Some((host, DataViolation::Unasked)),
                    _ => {}
                }
                self.audit_candidate(host, *epoch, *eligibility);
            }
            Event::LeaderAlive { .. } | Event::LeaseExpired { .. } => self.host(host).doubts = Epoch(0),
            // A cascaded standby may get the WAL from another standby before it has stopped for the re-clone.
            Event::WalMissing { .. } if self.setup.replicates_from(host).is_some() => {
                let machine = self.host(host);
                machine.given_up = Some(machine.saved.copy);
            }
            Event::DiskFull { to } if !self.is_standby_cluster() => self.audit_full_disk_target(host, to),
            Event::Reinitializes { .. } => self.audit_reinit(host),
            Event::LeaderUnresponsive { .. } => {
                let known = self.hosts[usize::from(host)].node().map(|node| node.view().epoch());
                self.host(host).doubts = known.unwrap_or_default();
            }
            Event::Elected { .. } | Event::Resumed { .. } => self.restart_hang_timer(host),
            Event::Consented { .. } if !self.hosts[usize::from(host)].consents => {
                self.record.wrong = Some((host, DataViolation::Unasked));
            }
            _ => {}
        }
    }

    /// A shutdown on a full disk may send no more WAL, so the target must have what the leader has published. Storage faults can
    /// shorten its WAL unnoticed.
    fn audit_full_disk_target(&mut self, host: HostId, to: &Name) {
        let end = |host: HostId| {
            let data = self.hosts[usize::from(host)].postgres.data.as_ref();
            data.filter(|data| !data.torn).map(|data| data.end)
        };
        let node = self.hosts[usize::from(host)].node();
        let published = node.and_then(|node| Some(node.view().heartbeat.as_ref()?.end)).min(end(host));
        // A directory that has just replaced the listed one cannot take the lease.
        let listed = node.and_then(|node| node.view().quorum_record.as_ref()?.quorum.members.get(to));
        let is_listed = |to: &HostId| listed.is_none_or(|id| self.hosts[usize::from(*to)].saved.copy == *id);
        let reached = self.setup.host(to).filter(is_listed).and_then(end);
        if reached.is_some() && reached < published && !self.record.forgetful {
            self.record.wrong = Some((host, DataViolation::Short));
        }
    }

    /// Even after a rollback, no member claims the number of an existing timeline once the store has a report of that epoch or a later one.
    pub(crate) fn audit_claimed_number(&mut self, request: &Request) {
        let (Request::Transact(txn), view) = (request, &self.store.view) else { return };
        for record in &txn.put {
            if let Record::Lease(next) = record
                && self.record.forgotten.is_some()
                && next.epoch > view.epoch()
                && view.epochs.range(next.epoch..).next().is_some()
                && self.record.promotions.contains_key(&next.epoch)
                && self.store.would_commit(txn)
            {
                self.record.reused = Some(next.epoch);
            }
        }
    }

    /// Counts the consecutive probes at which an agent could have reported an epoch lost in a rollback and
    /// did not. An agent with a pending store request is exempt, because the store may be unreachable for it.
    pub(crate) fn count_unreported_rollback(&mut self, host: HostId) {
        let idle = self.hosts[usize::from(host)].running().filter(|node| !node.awaits_store());
        let known = idle.and_then(|node| match node.role() {
            // Only the persisted epoch counts. Epochs known only from the store were lost with it.
            Role::Frozen(NeedsOperator::StoreWentBack { seen, found }) if seen > found => {
                Some(node.persistent_state().highest)
            }
            _ => None,
        });
        let (here, store) = (Site::Host(host), Site::Store);
        let reached = self.store.up && self.passes(here, store) && self.passes(store, here);
        let written = self.store.view.epochs.last_key_value().map(|(epoch, _)| *epoch);
        let probes = &mut self.host(host).quiet;
        *probes = if reached && known > written { probes.saturating_add(1) } else { 0 };
    }

    /// Audits a reinit. Unless the operator accepted data loss, another host must have all WAL of this data
    /// directory.
    fn audit_reinit(&mut self, host: HostId) {
        let machine = self.host(host);
        machine.given_up = Some(machine.saved.copy);
        let machine = &self.hosts[usize::from(host)];
        let Some(data) = machine.postgres.data.as_ref().filter(|data| !data.torn && !machine.consents) else {
            return;
        };
        // The other site of a standby cluster is responsible for the commits that it has acknowledged.
        let Some(last) = data.timeline().filter(|last| !self.is_remote(last.by)) else { return };
        // The node cannot know of a manual promotion since its last probe.
        let seen = machine.node().and_then(|node| node.instance().data()).map(|data| data.position.epoch);
        if seen < Some(last.epoch) {
            return;
        }
        let elsewhere = self.is_elsewhere(host, last.epoch, last.by, data.end);
        // Nor can it know that another host's storage has just lost writes.
        if !elsewhere && !self.record.forgetful {
            self.record.wrong = Some((host, DataViolation::Unasked));
        }
    }

    /// Audits a node that becomes a candidate.
    pub(crate) fn audit_candidate(&mut self, host: HostId, epoch: Epoch, eligibility: Eligibility) {
        self.record.handed = (eligibility == Eligibility::HandedOver).then_some((epoch, host));
        if self.hosts[usize::from(host)].postgres.replays {
            self.record.wrong = Some((host, DataViolation::Unready));
        }
        if matches!(eligibility, Eligibility::Listed | Eligibility::Leader) && self.exceeds_lag_limit(host) {
            self.record.wrong = Some((host, DataViolation::TooShort));
        }
    }

    /// Whether this host lags the published WAL position by more than its limit, while an eligible data
    /// directory has the missing WAL. The directory of a successor that was never activated does not count.
    fn exceeds_lag_limit(&self, host: HostId) -> bool {
        let machine = &self.hosts[usize::from(host)];
        let (Some(node), Some(data)) = (machine.node(), &machine.postgres.data) else { return false };
        let (Some(heartbeat), Some(quorum_record), Some(lease)) =
            (&node.view().heartbeat, &node.view().quorum_record, &node.view().lease)
        else {
            return false;
        };
        let may_lead = |name: &Name, machine: &Host| {
            let listed = quorum_record.quorum.members.get(name).filter(|_| lease.holder != *name);
            Some(&machine.saved.copy) == listed
                || (quorum_record.leader == *name && quorum_record.leader_copy == machine.saved.copy)
        };
        let data_dirs = self
            .setup
            .configs
            .iter()
            .zip(&self.hosts)
            .filter(|(config, machine)| may_lead(&config.me, machine));
        let intact =
            data_dirs.filter_map(|(_, machine)| machine.postgres.data.as_ref().filter(|data| !data.torn));
        // WAL written by successors that were never activated does not count as lag.
        let leader = self.setup.host(&quorum_record.leader);
        // Nor does WAL that a member has received from the other site after the promotion of the cluster began.
        let author = self.record.promotions.get(&quorum_record.epoch).map(|timeline| timeline.by);
        if self.setup.remote_site().is_some() && !self.is_standby_cluster() && author != leader {
            return false;
        }
        let end =
            |data: &Data| leader.and_then(|by| data.reaches(quorum_record.epoch, by)).unwrap_or(data.end);
        let available = intact.map(|data| end(data).min(heartbeat.end)).max();
        // A candidate finds a damaged record only in its promotion.
        let known_end = data.end.max(data.apparent_end);
        available
            .is_some_and(|available| available.0.saturating_sub(known_end.0) > node.config().lag_bytes_max)
    }

    /// Checks that the target of a switchover has all commits that the previous primary acknowledged.
    pub(crate) fn audit_switchover(&mut self, host: HostId, epoch: Epoch) {
        if self.record.handed.take_if(|handed| *handed == (epoch, host)).is_none() {
            return;
        }
        let before = self.record.promotions.range(..epoch).next_back().map(|(_, timeline)| *timeline);
        let data = &self.hosts[usize::from(host)].postgres.data;
        let short = before.is_some_and(|before| {
            let end = self.record.acknowledged.get(&(before.epoch, before.by)).copied();
            let held = data.as_ref().and_then(|data| data.reaches(before.epoch, before.by));
            // A switchover cannot pass on commits that the previous primary's own storage has lost.
            let own =
                self.hosts.get(usize::from(before.by)).and_then(|machine| machine.postgres.data.as_ref());
            let kept =
                own.filter(|_| self.record.forgetful).and_then(|own| own.reaches(before.epoch, before.by));
            let end = end.map(|end| end.min(kept.unwrap_or(end)));
            end.is_some_and(|end| held.is_none_or(|held| held < end))
        });
        if short {
            self.record.wrong = Some((host, DataViolation::Short));
        }
    }
}
