//! Acts on the free space of the members. See [`policy::disk_space`](crate::policy::disk_space).

use super::outputs::Outputs;
use super::{operation, restart};
use crate::protocol::event::Event;
use crate::protocol::operation::{Failure, Op};
use crate::query::{early_failover, maintenance};
use crate::rules::disk_space::{Restriction, restriction};
use crate::state::State;
use crate::types::{Name, Time};
use alloc::vec::Vec;

/// Whether this member should leave the primary's role to another one.
pub(crate) fn is_unfit(state: &mut State, now: Time) -> bool {
    let conditions = state.host.conditions();
    let acks = state.config().acks;
    let holder = state.store.lease_record().map(|record| &record.holder);
    let can_take_over = |name: &Name| {
        let member = if Some(name) == holder { None } else { state.store.member(name) };
        member.is_some_and(|it| if acks > 0 { it.may_acknowledge() } else { it.priority > 0 })
    };
    let others: Vec<_> =
        conditions.others.iter().filter(|(name, _)| can_take_over(name)).map(|(_, level)| *level).collect();
    let leader = holder.and_then(|name| conditions.others.get(name)).copied();
    let leads = state.lease.is_held();
    state.host.is_full(now, leads, leader, &others, acks)
}

/// Stops a standby that has used up its part of the reserve, or keeps it stopped. Returns whether it does. An election may need the
/// standby, and in maintenance mode the operator decides.
pub(crate) fn keep_standby_stopped(state: &mut State, out: &mut Outputs) -> bool {
    let conditions = state.host.conditions();
    let is_exhausted =
        conditions.has_reserve && restriction(conditions.space, false, &[]) == Restriction::Stopped;
    if !is_exhausted || maintenance::is_paused(state) || !early_failover::is_leader_current(state, out.now) {
        return false;
    }
    if state.local.is_stopped() {
        let failure =
            Failure::Other("the disk is full, so this standby stays stopped; free space first".into());
        restart::on_start_result(state, out, Some(&failure));
    } else if operation::can_start(state, out.now, &Op::Stop)
        // These may hang, and the standby keeps using space meanwhile.
        || matches!(state.operations.running(), Some(Op::Probe | Op::Follow(_) | Op::CloseSources))
    {
        out.emit(Event::StoppedForSpace);
        operation::preempt(state, out, Op::Stop);
    }
    true
}
