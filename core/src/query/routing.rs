//! Computes the [`Offer`] that a member makes to proxies.

use super::{early_failover, fitness, lease, status};
use crate::protocol::instance::Instance;
use crate::protocol::operation::Op;
use crate::rules::offer::Offer;
use crate::state::State;
use crate::state::role::Role;
use crate::types::{Lsn, NEVER, Time};

pub(crate) fn offer(state: &State, now: Time) -> Offer {
    let own_end = state.local.data().map_or(Lsn(0), |data| data.position.lsn);
    if let Some(lease) = state.lease.get().filter(|lease| now < lease.authority)
        && *state.role.get() != Role::Stopped
    {
        return Offer::Leader {
            epoch: lease.epoch,
            admits_until: admits_until(state, now),
            wal_end: own_end,
        };
    }
    match (state.role.get(), state.instance()) {
        (Role::Starting | Role::Claiming(_) | Role::Stopped, _) => Offer::Unknown,
        (Role::Standby | Role::Candidate(_), Instance::Standby { source, ready: true, .. })
            if !is_stopping(state) =>
        {
            Offer::Standby {
                follows: source.as_ref().map(|(_, epoch)| *epoch),
                replayed: own_end,
                wal_end: lease::published_wal_end(state),
                noloadbalance: !fitness::serves_reads(state),
            }
        }
        _ => Offer::Down,
    }
}

fn admits_until(state: &State, now: Time) -> Option<Time> {
    let leads_standbys = status::is_standby_leader(state, now)
        && matches!(state.instance(), Instance::Standby { ready: true, .. });
    if is_stopping(state) || !(status::is_primary(state, now) || leads_standbys) {
        return None;
    }
    if state.lease.is_unfenced() { Some(NEVER) } else { early_failover::leader_until(state) }
}

/// Whether an operation is stopping the server, which the last probe does not show yet.
fn is_stopping(state: &State) -> bool {
    state.operations.running().is_some_and(|op| matches!(op, Op::Stop | Op::Kill) || op.replaces_data())
}
