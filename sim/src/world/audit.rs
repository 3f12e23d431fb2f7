//! Audits the nodes' actions on data directories and leases, and records violations for the invariants.
//!
//! The ground truth comes from the timelines and the hosts that wrote them, never from the nodes' own
//! beliefs.

use super::event::{HostId, Site};
use super::ghost::DataViolation;
use super::host::Host;
use super::postgres::{Data, Timeline};
use super::state::World;
use primacy_core::event::{Eligibility, NeedsOperator};
use primacy_core::instance::{Op, Operation};
use primacy_core::pause::FOREVER;
use primacy_core::store::QuorumRecord;
use primacy_core::{Epoch, Event, Lsn, Name, Node, Role, lineage};

/// The allowance for a delayed watch event and a late timer, in microseconds.
const NOTICE_US: u64 = 1_000_000;

impl World {
    /// Audits a data directory that is about to be rewound or quarantined. Its commits in the elected history
    /// must exist elsewhere, its other acknowledged commits must be reported as lost, and it must really have
    /// diverged. A directory whose history or lineage includes an epoch that a store rollback reused is
    /// exempt.
    pub(crate) fn audit_discard(&mut self, host: HostId, operation: &Operation) {
        let machine = &self.hosts[usize::from(host)];
        let Some(data) = &machine.postgres.data else { return };
        let timelines = data.timelines.iter().map(|at| at.epoch);
        let mut epochs = timelines.chain(machine.saved.lineage.iter().map(|(epoch, _)| *epoch));
        // The store of a standby cluster has no elected history. I33 covers its electable members.
        if data.torn || self.is_standby_cluster() || epochs.any(|epoch| self.record.unwarned.contains(&epoch))
        {
            return;
        }
        let left = operation.left.or_else(|| self.divergence_without_lineage(host));
        for ((epoch, by), end) in &self.record.acknowledged {
            let Some(reached) = data.reaches(*epoch, *by) else { continue };
            let (held, elected) = (reached.min(*end), self.elected_end(*epoch, *by));
            let start = self.record.promotions.get(epoch).map_or(Lsn(0), |timeline| timeline.start);
            let needed = held.min(elected);
            let elsewhere = (0..).zip(&self.hosts).any(|(other, machine)| {
                let data_dir =
                    machine.postgres.data.as_ref().filter(|data_dir| other != host && !data_dir.torn);
                data_dir.is_some_and(|data_dir| data_dir.holds(*epoch, *by, needed))
            });
            // In strict mode, a leader from a restored store is activated only after the operator has given up the newer commits.
            let is_accepted = machine.consents
                && machine.given_up == Some(machine.saved.copy)
                && self.record.unwarned.contains(&self.store.view.epoch());
            // A node cannot foresee that other hosts' storage loses writes. The quarantined directory still
            // has the commits.
            if needed > start && !elsewhere && !self.record.forgetful && !is_accepted {
                self.record.wrong = Some((host, DataViolation::Destroyed));
            }
            // A member that an operator re-clones cannot report a failover that it has not learned of.
            let is_uninformed = machine.given_up == Some(machine.saved.copy)
                && machine.node().is_some_and(|node| node.view().epoch() < self.store.view.epoch());
            // The agent compares the WAL of a member that has missed a promotion, and reports that result before the consent.
            let leader = self.store.view.reign.as_ref().and_then(|lease| self.setup.host(&lease.holder));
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

    /// Checks that a data directory which is about to be discarded could not have followed the leader.
    fn audit_divergence(&mut self, host: HostId, operation: &Operation) {
        let Some(data) = &self.hosts[usize::from(host)].postgres.data else { return };
        // In synchronous mode, a leader needs standbys with its WAL before it can be activated. A diverged
        // member may therefore rejoin it early: by quarantine and clone at once, or by rewind if no other
        // standby has attached. If the newest epoch has no timeline yet, the previous one counts.
        let leader = self.store.view.reign.as_ref().and_then(|lease| self.setup.host(&lease.holder));
        let is_synchronous =
            leader.into_iter().chain([host]).any(|member| self.setup.configs[usize::from(member)].acks > 0)
                || self.history().rule.as_ref().is_some_and(|record| record.quorum.acks > 0);
        let last = if is_synchronous && self.may_precede_activation(operation) {
            // Another leader may have been elected while a rewind was running.
            let is_target = |epoch: &Epoch| {
                matches!(operation.op, Op::Rewind(_)) && lineage::path(self.history(), *epoch).is_some()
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
        let wanted = machine.given_up == Some(machine.saved.copy);
        // In synchronous mode, a leader that is never activated may still send WAL. A standby that received
        // some and was then pointed at another leader does not know that timeline's origin.
        let followed = |at: &Timeline| machine.saved.lineage.iter().any(|(epoch, _)| *epoch == at.epoch);
        // Nor does a clone of the other site know whether the first leader began with another clone of it.
        let is_external = self.setup.remote_site().is_some() && machine.saved.lineage.is_empty();
        let unknown = (is_synchronous || is_external) && !data.timelines.iter().all(followed);
        if data.end > Lsn(0) && !wanted && !unknown && follows && data.timelines.iter().all(elected) {
            self.record.wrong = Some((host, DataViolation::Needless));
        }
    }

    /// Whether this operation may rely on a leader that is not activated yet. A rewind overwrites data, so it
    /// may do so only after the standbys that need no rewind have had time to attach.
    fn may_precede_activation(&self, operation: &Operation) -> bool {
        let Op::Rewind(from) = &operation.op else { return true };
        let timeout =
            self.setup.host(from).map(|from| &self.setup.configs[usize::from(from)].handover_patience);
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
        let lease = self.store.view.reign.as_ref().filter(|lease| lease.ttl != FOREVER);
        let ttl = lease.map_or(effective, |lease| lease.ttl.max(effective)).0;
        // An agent that has just started or resumed waits a full TTL before it treats the lease as expired.
        let since = self.record.beaten.max(machine.postgres.hangs_since).max(machine.heard_of_lease);
        // A standby leader clones the other site, also in failsafe mode.
        let leads = machine.node().is_some_and(|node| node.is_standby_leader(self.local(host)));
        // A grant extends the lease by the TTL that the leader had then, which can exceed that of the record and of this member.
        let has_granted = machine.node().is_some_and(|node| self.local(host) < node.granted_until());
        let may_have_source = leads || has_granted;
        if intact
            && !unused
            && !may_have_source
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
            .history()
            .rule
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
        let leads = |epoch: &Epoch| lineage::path(self.history(), *epoch).is_some();
        (self.activated_epoch().0..=self.history().epoch().0).rev().map(Epoch).find(leads)
    }

    fn activated_epoch(&self) -> Epoch {
        self.history().rule.as_ref().map_or(Epoch(0), |quorum_record| quorum_record.epoch)
    }

    /// The end of the timeline (`epoch`, `by`) within the history of the epoch `last`, or 0 if it is not part
    /// of it.
    fn end_in_history_of(&self, last: Epoch, epoch: Epoch, by: HostId) -> Lsn {
        let view = self.history();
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
        let listed = view.rule.as_ref().is_some_and(|quorum_record| {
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
            Event::Stands { epoch, right: eligibility, .. } => {
                let (machine, sealed) = (self.host(host), *eligibility == Eligibility::Pledged);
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
            Event::HolderIsBack { .. } | Event::Lapsed { .. } => self.host(host).doubts = Epoch(0),
            // A cascaded standby may get the WAL from another standby before it has stopped for the re-clone.
            Event::Starved { .. } if self.setup.replicates_from(host).is_some() => {
                let machine = self.host(host);
                machine.given_up = Some(machine.saved.copy);
            }
            Event::LacksRoom { to } if !self.is_standby_cluster() => self.audit_full_disk_target(host, to),
            Event::Reinitializes { .. } => self.audit_reinit(host),
            Event::HolderIsSilent { .. } => {
                let known = self.hosts[usize::from(host)].node().map(|node| node.view().epoch());
                self.host(host).doubts = known.unwrap_or_default();
            }
            Event::Took { epoch, .. } | Event::Resumed { epoch } => {
                self.restart_hang_timer(host);
                let (me, boot) = (self.setup.name(host), self.hosts[usize::from(host)].boot);
                let lease = self.store.view.reign.as_ref();
                let is_current = lease.is_some_and(|lease| {
                    lease.holder == *me
                        && lease.boot == boot
                        && lease.epoch == *epoch
                        && lease.released.is_none()
                });
                // Exempt the epoch from the invariants only if the store holds this lease now. If it names
                // another lease, the node acted on a delayed response from before the rollback.
                if is_current && self.is_unwarned() {
                    self.record.unwarned.insert(*epoch);
                    self.record.retaken = true;
                }
            }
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
        let published = node.and_then(|node| Some(node.view().beat.as_ref()?.end)).min(end(host));
        // A directory that has just replaced the listed one cannot take the lease.
        let listed = node.and_then(|node| node.view().rule.as_ref()?.quorum.members.get(to));
        let is_listed = |to: &HostId| listed.is_none_or(|id| self.hosts[usize::from(*to)].saved.copy == *id);
        let reached = self.setup.host(to).filter(is_listed).and_then(end);
        if reached.is_some() && reached < published && !self.record.forgetful {
            self.record.wrong = Some((host, DataViolation::Short));
        }
    }

    /// Whether the current lease was acquired from a rolled-back store before any node reported the rollback
    /// or could have done so.
    fn is_unwarned(&self) -> bool {
        let view = &self.store.view;
        let Some(lease) = view.reign.as_ref().filter(|_| self.record.forgotten.is_some()) else {
            return false;
        };
        let mut warnings = view.epochs.range(lease.epoch.next()..).map(|(_, record)| record.revision);
        let warned = warnings.clone().any(|revision| revision < lease.revision);
        !warned && (warnings.next().is_some() || !self.record.kept_quiet)
    }

    /// Audits the grant of a lease. A node that knows of a later, lost epoch must have reported it or be
    /// about to.
    pub(crate) fn audit_lease_grant(&mut self) {
        let has_not_reported = |machine: &Host| {
            // A node that only saw revisions decrease knows of no lost epoch to report.
            let frozen = |node: &Node| matches!(node.role(), Role::Frozen(NeedsOperator::StoreWentBack { seen, found }) if seen > found);
            machine.running().is_some_and(|node| frozen(node) && !node.awaits_store())
        };
        self.record.kept_quiet = self.record.forgotten.is_some() && self.hosts.iter().any(has_not_reported);
        let before = self.record.forgotten.as_ref().and_then(|before| before.reign.as_ref());
        // A leader that succeeds itself knows of it.
        let holder = self.store.view.reign.as_ref().map(|lease| &lease.holder);
        if let Some(before) = before.filter(|before| Some(&before.holder) != holder && self.is_unwarned()) {
            let known = self.record.overruled.as_ref().filter(|(_, epoch, _)| *epoch == before.epoch);
            let until = known.map_or(self.now + before.ttl.0 * 6 / 5, |(_, _, until)| *until);
            self.record.overruled = Some((before.holder.clone(), before.epoch, until));
        }
    }

    /// Audits a heartbeat. If a rollback has undone an early failover, the replaced leader regains its lease without a claim.
    pub(crate) fn audit_renewal(&mut self, host: HostId) {
        let epoch = self.store.view.epoch();
        if self.record.is_outvoted(host, epoch) && self.history().epoch() > epoch {
            self.audit_lease_grant();
            self.record.retaken |= self.is_unwarned();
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
        let elsewhere = (0..).zip(&self.hosts).any(|(other, machine)| {
            let data_dir = machine.postgres.data.as_ref().filter(|data_dir| other != host && !data_dir.torn);
            data_dir.is_some_and(|data_dir| data_dir.holds(last.epoch, last.by, data.end))
        });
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
            (&node.view().beat, &node.view().rule, &node.view().reign)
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
        available
            .is_some_and(|available| available.0.saturating_sub(data.end.0) > node.config().lag_bytes_max)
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

#[cfg(test)]
mod tests {
    use crate::world::fixtures::{epoch, lease_record, with_primary};
    use primacy_core::{Epoch, Event, Incarnation, Span};

    /// The response to a claim from before a store rollback may arrive after it.
    #[test]
    fn exempts_only_the_current_lease_after_rollback() {
        let mut world = with_primary();
        world.record.forgotten = Some(world.store.view.clone());
        let took = Event::Took { epoch: Epoch(2), fence_in: Span::secs(4) };
        world.audit_event(1, &took);
        assert!(world.record.unwarned.is_empty() && !world.record.retaken);
        lease_record(&mut world, 2, "b");
        world.host(1).boot = Incarnation(world.lease_record().unwrap().boot.0 + 1);
        world.audit_event(1, &took);
        assert!(!world.record.retaken, "the lease belongs to another incarnation of the agent");
        world.host(1).boot = world.lease_record().unwrap().boot;
        world.audit_event(1, &took);
        assert!(world.record.unwarned.contains(&Epoch(2)) && world.record.retaken);
    }

    /// A claim is not exempt if the store already had a record of a later epoch.
    #[test]
    fn warned_claim_is_not_exempt() {
        let mut world = with_primary();
        world.record.forgotten = Some(world.store.view.clone());
        world.host(1).boot = world.lease_record().unwrap().boot;
        epoch(&mut world, 9, None);
        lease_record(&mut world, 2, "b");
        world.audit_event(1, &Event::Resumed { epoch: Epoch(2) });
        assert!(!world.record.retaken);
        epoch(&mut world, 9, None);
        world.audit_event(1, &Event::Resumed { epoch: Epoch(2) });
        assert!(world.record.retaken, "the warning was written after the claim");
    }
}
