//! Follows a run with the model, for as long as the model's assumptions hold.

use super::execution::{Execution, IllegalStep};
use super::projection;
use crate::invariants::protocol::Grant;
use crate::plan::Plan;
use crate::spec::sets::{Epoch, MEMBERS};
use crate::world::World;
use crate::world::event::HostId;
use primacy_core::event::Eligibility;
use primacy_core::pause::FOREVER;
use primacy_core::store::{Key, QuorumRecord, Record};
use primacy_core::{Event, Revision};
use std::collections::BTreeMap;

/// The labels of lease writes that were checked against all conditions, against those for one writer, and not at all.
pub(crate) const LABELS: [&str; 3] =
    ["lease write in model", "lease write in model without WAL", "lease write outside model"];

/// The default checks nothing.
#[derive(Clone, Default)]
pub(crate) struct Monitor {
    /// The clock error that the members are configured for; `None` if a clock exceeds it.
    rate_ppm: Option<u64>,
    /// `None` after a rollback of the store, in a standby cluster, and after an operator has broken an assumption.
    execution: Option<Box<Execution>>,
    /// The last revisions of the lease, the heartbeat and the quorum record.
    revisions: [Revision; 3],
    /// The last epoch that each member has claimed with an operator's consent.
    forced: [Epoch; MEMBERS],
    /// The counts for [`LABELS`].
    lease_writes: [u64; 3],
}

impl Monitor {
    pub(crate) fn new(plan: &Plan) -> Monitor {
        let settings = &plan.settings;
        let rate_ppm = Some(settings.rate_ppm)
            .filter(|most| settings.clock_ppm.iter().all(|it| it.unsigned_abs() <= *most));
        // A cluster with a second site begins as a standby cluster.
        let execution = rate_ppm
            .filter(|_| !plan.has_remote_site())
            .map(|rate_ppm| Box::new(Execution { rate_ppm, ..Execution::default() }));
        Monitor { rate_ppm, execution, ..Monitor::default() }
    }

    /// Catches up with commits and replication, which are too frequent to follow one by one. Call this before any other change
    /// of a server.
    pub(crate) fn extend_wal(&mut self, world: &World) {
        if let Some(execution) = &mut self.execution {
            execution.has_lost_wal |= world.record.forgetful;
            execution.extend_wal(world);
        }
    }

    /// An operator has started the primary without a kill deadline. The model assumes that no write can still end maintenance mode then.
    pub(crate) fn note_manual_start(&mut self, world: &World) {
        let expires = |record: &Record| matches!(record, Record::Lease(lease) if lease.ttl != FOREVER || lease.released.is_some());
        self.execution.take_if(|_| world.pending_writes().any(|(_, txn)| txn.put.iter().any(expires)));
    }

    /// A restore replaces the history, which the model has no step for. The checks resume with its first primary.
    pub(crate) fn suspend(&mut self) {
        self.execution = None;
    }

    /// A backup of `host` has been taken. In the model, each `number` of a backup is a member without a host, which only receives WAL.
    pub(crate) fn take_backup(&mut self, world: &World, host: HostId, number: usize) {
        self.extend_wal(world);
        let backup = MEMBERS - 1 - number;
        if let Some(execution) = &mut self.execution
            && backup >= world.hosts.len()
        {
            execution.copy_directory(host.into(), backup);
        }
    }

    /// An operator has replaced a data directory, possibly by one with the same ID.
    pub(crate) fn replace_directory(&mut self, host: HostId) {
        if let Some(execution) = &mut self.execution {
            execution.discard(host.into());
        }
    }

    /// Checks the changes since the last call. `may_differ` is false if no server and no record but the heartbeat has changed.
    pub(crate) fn advance(
        &mut self,
        world: &World,
        told: &[(HostId, Event)],
        grants: &[Grant],
        may_differ: bool,
    ) -> Result<(), String> {
        for (host, event) in told {
            if let Event::ClaimsLease { epoch, right: Eligibility::Consented, .. } = event {
                self.forced[usize::from(*host)] = epoch.0;
            }
        }
        let revisions = [Key::Lease, Key::Heartbeat, Key::Quorum].map(|key| world.store.view.revision(&key));
        let before = std::mem::replace(&mut self.revisions, revisions);
        let (has_new_lease, has_new_quorum) = (before[..2] != revisions[..2], before[2] != revisions[2]);
        let is_modelled = world.record.forgotten.is_none() && !world.is_standby_cluster();
        self.execution.take_if(|_| !is_modelled);
        if let Some(execution) = &mut self.execution {
            execution.has_lost_wal |= world.record.forgetful;
            execution.pass_time(world);
            let mut is_forced = false;
            if let Some(lease) = world.store.view.lease.as_ref().filter(|_| has_new_lease) {
                let m = projection::member(world, &lease.holder).ok_or("the lease names no member")?;
                let is_reset = |record: &QuorumRecord| {
                    record.epoch < lease.epoch
                        && record.leader == lease.holder
                        && record.quorum.members.is_empty()
                };
                is_forced = self.forced[m] == lease.epoch.0
                    && has_new_quorum
                    && world.store.view.quorum_record.as_deref().is_some_and(is_reset);
                execution.write_lease(world, lease, m, is_forced);
            }
            if let Some(record) =
                world.store.view.quorum_record.as_ref().filter(|_| has_new_quorum && !is_forced)
            {
                let m =
                    projection::member(world, &record.leader).ok_or("the quorum record names no leader")?;
                execution.write_quorum(world, record, m);
            }
            if may_differ {
                execution.arm_guards(world);
                execution.promote_servers(world);
                execution.extend_wal(world);
                execution.stop_servers(world);
                execution.configure_servers(world);
            }
            execution.stop_servers(world);
            execution.arm_guards(world);
            execution.change_seals(world);
            execution.read_lease(world);
            grants.iter().for_each(|grant| execution.give_grant(grant));
        }
        match self.execution.as_ref().and_then(|execution| execution.illegal) {
            Some(IllegalStep { condition: "operator-stops-primary", .. }) => self.execution = None,
            Some(IllegalStep { step, member, condition }) => {
                let name = world.setup.name(member as HostId);
                return Err(format!("the step `{step}` of {name} breaks the condition `{condition}`"));
            }
            None => {}
        }
        if has_new_lease {
            self.lease_writes[self.execution.as_ref().map_or(2, |it| it.has_lost_wal.into())] += 1;
            self.resume(world, is_modelled);
        }
        Ok(())
    }

    fn resume(&mut self, world: &World, is_modelled: bool) {
        let is_due = self.execution.as_ref().is_none_or(|it| it.has_lost_wal && !world.record.forgetful);
        if let Some(resumed) =
            self.rate_ppm.filter(|_| is_due && is_modelled).and_then(|it| Execution::resume(world, it))
        {
            self.execution = Some(Box::new(resumed));
        }
    }

    /// Adds how much of the run was checked to its statistics.
    pub(crate) fn count(&mut self, counts: &mut BTreeMap<&'static str, u64>) {
        counts
            .extend(LABELS.into_iter().zip(std::mem::take(&mut self.lease_writes)).filter(|(_, it)| *it > 0));
    }
}
