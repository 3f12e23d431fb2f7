//! Decides whether a failover replaces crash recovery. See [`crate::policy::crash`].

use super::{failsafe, health, lease, successor};
use crate::protocol::event::RecoveryReason;
use crate::protocol::instance::Instance;
use crate::protocol::peer::Candidacy;
use crate::protocol::quorum::Quorum;
use crate::rules::crash::Crash;
use crate::state::State;
use crate::state::crash::Examination;
use crate::types::{Name, Position, Time};
use alloc::collections::BTreeMap;

/// The end of the crashed server's WAL, if a failover is worth considering: the leader reaches the store, has enough synchronous
/// standbys, and no operator is at work.
pub(crate) fn examinable_end(state: &State, now: Time) -> Option<Position> {
    let Instance::Stopped { data, clean: false, .. } = state.instance() else { return None };
    let leads = state.role.is_primary()
        && state.lease.epoch() == Some(state.store.active_epoch())
        && state.lease.is_fenced()
        && !lease::is_kill_deadline_near(state, now)
        && !failsafe::is_active(state);
    let undisturbed =
        state.operations.is_idle() && !state.maintenance.is_requested() && !state.requests.is_restarting();
    let has_standbys = Crash::new(u64::MAX, false).may_fail_over(state.store.quorum()?);
    if state.config().crash_failover && leads && undisturbed && has_standbys {
        Some(data.position)
    } else {
        None
    }
}

/// The bytes of replay that a failover saves, or the reason why there must be none.
pub(crate) fn judge(state: &State, found: &Examination) -> Result<u64, RecoveryReason> {
    let (replay_bytes, quorum) =
        found.replay_bytes().zip(state.store.quorum()).ok_or(RecoveryReason::Unknown)?;
    if !Crash::new(replay_bytes, false).prefers_failover(quorum, found.candidacies())
        || !successor::can_elect(state, &with_flushed_ends(found))
    {
        return Err(RecoveryReason::Standbys);
    }
    // A change of the quorum preserves the synchronous commits, but no others, and no slots.
    let differs = |other: &Quorum| other != quorum;
    if state.lease.get().is_none_or(|lease| lease.unconfirmed_quorums().any(differs)) {
        return Err(RecoveryReason::QuorumChanges);
    }
    found.inventory().loss(quorum).map_or(Ok(replay_bytes), Err)
}

/// The standbys' answers, with the ends of their WAL from the inventory. An agent reports the end that its last probe has found, so a
/// standby that may not lead can seem to be ahead of the others although all have the same WAL.
fn with_flushed_ends(found: &Examination) -> BTreeMap<Name, Candidacy> {
    let mut answers = found.candidacies().clone();
    for (name, answer) in &mut answers {
        answer.end = answer.end.max(found.inventory().flushed.get(name).copied().unwrap_or_default());
    }
    answers
}

/// Whether a leader that is about to exit or to hand over must first recover its server. Only a clean shutdown sends all WAL to the
/// standbys. On a full disk the recovery would fail.
pub(crate) fn recovers_before_release(state: &State) -> bool {
    matches!(state.instance(), Instance::Stopped { clean: false, .. })
        && !state.local.is_disk_full()
        && health::may_have_successor(state)
}
