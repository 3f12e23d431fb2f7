//! Ghost state: history that is recorded only for the invariants.

use super::event::HostId;
use super::postgres::{Data, Timeline};
use primacy_core::store::{LeaseRecord, View};
use primacy_core::{Epoch, Lsn, Name};
use std::collections::BTreeMap;
use std::sync::Arc;

/// History that no node can see, recorded only for the invariants.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct GhostState {
    /// Every promotion so far: the timeline that it created, by number.
    pub promotions: BTreeMap<Epoch, Timeline>,
    /// The true time of each promotion. Empty in a model.
    pub opened: BTreeMap<Epoch, u64>,
    /// A timeline number that was used twice.
    pub reused: Option<Epoch>,
    /// The last acknowledged commit of each timeline.
    pub acknowledged: BTreeMap<(Epoch, HostId), Lsn>,
    /// The last synchronous commit of each timeline, which must never be lost.
    pub promised: BTreeMap<(Epoch, HostId), Lsn>,
    /// An operator has forced a failover or a rebuild that may lose commits, and no leader has been activated since.
    pub consented: bool,
    /// A host that received WAL from an upstream with a diverged history.
    pub misjoined: Option<HostId>,
    /// The epoch and host of a candidate to which the leader is switching over.
    pub handed: Option<(Epoch, HostId)>,
    /// The store's contents before it was wiped or restored, until an operator rebuilds it or the cluster is healthy.
    pub forgotten: Option<Arc<View>>,
    /// Set while [an assumption is broken](GhostState::is_assumption_broken): the leader at that moment, its epoch, and `u64::MAX`.
    pub overruled: Option<(Name, Epoch, u64)>,
    /// The host and epoch of a leader that was replaced before its lease expired.
    pub outvoted: Option<(HostId, Epoch)>,
    /// The true time at which the store last committed a lease record or heartbeat.
    pub beaten: u64,
    /// Storage has lost writes that it had confirmed, and the cluster has not been healthy since.
    pub forgetful: bool,
    /// The timeline on which a primary was restarted without all of that timeline's synchronous commits.
    pub restarted_short: Option<Timeline>,
    /// The last violation detected during a step, and the host that caused it.
    pub wrong: Option<(HostId, DataViolation)>,
}

impl GhostState {
    /// Whether an operator has done something that can cause split brain, and the cluster has not been healthy since: a rollback
    /// of the store beside running members, or a forced failover beside a running primary.
    pub fn is_assumption_broken(&self) -> bool {
        self.overruled.is_some()
    }

    /// Sets that flag. `lease` is the one that was valid until now.
    pub(crate) fn break_assumption(&mut self, lease: Option<&LeaseRecord>) {
        let (holder, epoch) = lease.map_or(("".into(), Epoch(0)), |it| (it.holder.clone(), it.epoch));
        self.overruled = Some((holder, epoch, u64::MAX));
    }

    /// Whether an early failover has replaced this primary. One of an older epoch can still be running only if it was replaced in
    /// the same way.
    pub(crate) fn is_outvoted(&self, host: HostId, epoch: Epoch) -> bool {
        self.outvoted.is_some_and(|(loser, lost)| (loser, lost) == (host, epoch) || epoch < lost)
    }

    /// Whether some synchronous commits may legitimately be lost now: storage lost writes, the store was rolled back,
    /// or an operator accepted data loss.
    pub(crate) fn loss_is_excused(&self) -> bool {
        self.forgetful || self.may_elect_any_member()
    }

    /// Whether the next leader may lack commits in `promised`, because an operator or a rolled-back store chooses it.
    pub(crate) fn may_elect_any_member(&self) -> bool {
        self.consented || self.forgotten.is_some() || self.is_assumption_broken()
    }

    /// Records that no later primary may lack the timeline `key` up to `end`.
    pub(crate) fn require(&mut self, key: (Epoch, HostId), end: Lsn) {
        let known = self.promised.entry(key).or_default();
        *known = end.max(*known);
    }

    /// Excuses the synchronous commits that a data directory loses when it changes from `before` to `after`. The next commit that
    /// is acknowledged on top of them makes them required again.
    pub(crate) fn excuse_lost_writes(&mut self, before: &Data, after: &Data) {
        self.promised.retain(|&(epoch, by), end| {
            let (had, has) = (before.reaches(epoch, by), after.reaches(epoch, by));
            let is_lost = has < had.min(Some(*end));
            *end = has.filter(|_| is_lost).unwrap_or(*end);
            !is_lost || has.is_some()
        });
    }
}

/// A violation that is detected during a step and reported by an invariant afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DataViolation {
    /// The last copy of commits in the elected history was discarded.
    Destroyed,
    /// An intact data directory was discarded although there was no primary to clone from.
    Abandoned,
    /// A data directory was discarded although it had not diverged from the elected history.
    Needless,
    /// Acknowledged commits were discarded without a loss report.
    Unreported,
    /// A leader was activated without all synchronous commits.
    Forgotten,
    /// A candidate acquired the lease with too few WAL seals.
    Unelected,
    /// A new data directory has the ID of another one.
    SameMark,
    /// After a switchover, the new primary lacks commits of the old one.
    Short,
    /// A node became a candidate while it was still replaying its local WAL.
    Unready,
    /// A node accepted data loss without an operator's consent.
    Unasked,
    /// A node became a candidate, without consent, although it lags by more than its configured limit.
    TooShort,
}
