//! Ends the exemptions from the durability invariants, and finds the promotions to which one applied.

use super::losses::{Commit, LostWrites};
use super::state::Run;
use crate::invariants::{Violation, progress};
use crate::world::event::HostId;
use crate::world::host::Host;
use crate::world::{CHECKED_PROMOTION, EXCUSED_PROMOTION, FORCED_PROMOTION, World};
use primacy_core::Node;
use primacy_core::store::Record;

/// Whether as many listed members have a commit as must acknowledge one.
fn is_on_quorum(world: &World, commit: &Commit) -> bool {
    let Some(quorum) = world.store.view.quorum_record.as_ref().map(|record| &record.quorum) else {
        return false;
    };
    let listed = quorum.members.iter().filter_map(|(name, copy)| {
        world.setup.host(name).filter(|host| world.hosts[usize::from(*host)].saved.copy == *copy)
    });
    quorum.acks > 0 && listed.filter(|host| commit.is_on(world, *host)).count() >= quorum.acks
}

impl Run {
    /// Applies a fault that may remove WAL from `host`, and notes the synchronous commits that it has removed.
    pub(super) fn lose_writes(&mut self, host: HostId, fault: impl FnOnce(&mut World) -> bool) -> bool {
        let before = self.world.record.promised.clone();
        // An earlier loss on another host may have lowered the required position below commits that this one has.
        let earlier = self.lost_writes.commits.iter().map(|commit| Commit { host, ..*commit });
        let held: Vec<_> = earlier.filter(|commit| commit.is_on(&self.world, host)).collect();
        let happened = fault(&mut self.world);
        let (world, lost) = (&self.world, &mut self.lost_writes);
        let lowered = before.into_iter().filter(|(key, end)| world.record.promised.get(key) < Some(end));
        lost.commits.extend(lowered.map(|((epoch, by), lsn)| Commit { host, epoch, by, lsn }));
        lost.commits.extend(held.into_iter().filter(|commit| !commit.is_on(world, host)));
        lost.is_at_risk |= !lost.commits.iter().all(|commit| is_on_quorum(world, commit));
        happened
    }

    /// The label under which a write is counted. For a promotion after lost writes, this also checks invariant I4: a commit that
    /// enough members have kept may be missing only if a host that has lost it became leader again.
    pub(super) fn audit_promotion(&mut self, label: &'static str) -> &'static str {
        if ![CHECKED_PROMOTION, EXCUSED_PROMOTION, FORCED_PROMOTION].contains(&label) {
            return label;
        }
        let (world, lost) = (&self.world, std::mem::take(&mut self.lost_writes));
        let leader =
            world.store.view.quorum_record.as_ref().and_then(|record| world.setup.host(&record.leader));
        let Some(leader) = leader.filter(|_| label == CHECKED_PROMOTION) else { return label };
        let has_led = |commit: &Commit| {
            let later = world.store.view.epochs.range(commit.epoch.next()..);
            later.map(|(_, record)| &record.holder).any(|holder| holder == world.setup.name(commit.host))
        };
        if lost.is_at_risk || lost.commits.iter().any(has_led) {
            self.note_lost_by_leader(leader, &lost.commits);
            return EXCUSED_PROMOTION;
        }
        if !lost.commits.iter().all(|commit| commit.is_on(world, leader)) {
            let name = world.setup.name(leader);
            let what = format!("synchronous durability: {name} lacks a commit that enough members have kept");
            self.record_violation(Violation { id: "I4", what });
        }
        label
    }

    /// Resumes all checks once the cluster has recovered from lost writes, a forced failover or a rollback that no node has detected.
    pub(super) fn end_excuses(&mut self) {
        let world = &self.world;
        let is_claim = |record: &Record| matches!(record, Record::Lease(_));
        // No node will detect a rollback any more once all have seen a heartbeat from after it.
        let is_current =
            |node: &Node| !node.is_store_stale() && node.view().heartbeat == world.store.view.heartbeat;
        if world.record.loss_is_excused()
            && world.record.beaten > self.restored_at
            && let Ok(leader) = progress::healthy(world)
            && progress::is_replicated(world, leader)
            && world.hosts.iter().filter_map(Host::node).all(is_current)
            && !world.pending_writes().any(|(_, txn)| txn.put.iter().any(is_claim))
        {
            self.world.end_excuses(leader);
            self.lost_writes = LostWrites::default();
        }
    }
}

/// Fixed scenarios for the limits that the manual gives for a broken assumption.
#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::{single_writer, writer_lease};
    use crate::plan::{FaultKind, Plan, PlanSettings};
    use crate::regressions::{self, SavedPlan};

    /// The times at which two servers are writable, each with whether a link is cut.
    fn overlaps(mut run: Run) -> Vec<(u64, bool)> {
        let mut times = Vec::new();
        while run.due().is_some() {
            run.next();
            times.extend(
                single_writer::check(&run.world).map(|_| (run.world.now, !run.world.cuts.is_empty())),
            );
        }
        assert!(!run.world.record.is_assumption_broken(), "all checks resume");
        assert_eq!((writer_lease::check(&run.world), run.end().violation), (None, None));
        times
    }

    fn quiet_run(seed: u64) -> Run {
        let plan = Plan {
            settings: PlanSettings::quiet(5_000),
            faults: Vec::new(),
            length_ms: 60_000,
            loses_leader: false,
        };
        Run::new(seed, &plan, false, false)
    }

    #[test]
    fn second_primary_ends_with_its_lease_or_in_failsafe_mode_with_the_partition() {
        for name in ["forced-failover-partition.json", "restored-etcd-partition.json"] {
            let SavedPlan { seed, mut plan, .. } =
                SavedPlan::read(&regressions::directory().join(name)).unwrap();
            // Members that outlive the backup for long would detect the restore.
            for fault in &mut plan.faults {
                if name.starts_with("restored") && matches!(fault.what, FaultKind::HostDies(_)) {
                    fault.at_ms = 20_001;
                }
            }
            let bound = plan.settings.ttl_ms * 1_200;
            let times = overlaps(Run::new(seed, &plan, false, false));
            let (healed, _) = times.iter().rfind(|(_, is_cut)| *is_cut).expect(name);
            assert!(times.iter().all(|(at, _)| *at <= healed + bound), "{name}");
            plan.settings.failsafe = false;
            let times = overlaps(Run::new(seed, &plan, false, false));
            assert!(times.iter().all(|(at, _)| *at <= times[0].0 + bound), "{name}");
        }
    }

    #[test]
    fn restore_that_all_members_see_leaves_one_writer() {
        for age_s in 1..20 {
            let mut run = quiet_run(age_s);
            run.schedule_fault(10_000_000, age_s * 1_000_000, FaultKind::StoreRestored);
            run.schedule_fault(15_000_000, 0, FaultKind::Switchover(0, None));
            assert_eq!(overlaps(run), [], "a backup of {age_s} s");
        }
    }

    #[test]
    fn restore_breaks_an_assumption_only_beside_a_running_member() {
        for stopped in [2, 3] {
            let mut run = quiet_run(0);
            run.schedule_fault(10_000_000, 5_000_000, FaultKind::StoreRestored);
            (0..stopped)
                .for_each(|host| run.schedule_fault(14_000_000, 5_000_000, FaultKind::HostDies(host)));
            run.advance_to(16_000_000);
            assert!(run.world.record.forgotten.is_some());
            assert_eq!(run.world.record.is_assumption_broken(), stopped < 3);
        }
    }
}
