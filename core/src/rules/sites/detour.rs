//! Orders a change of the synchronous standbys so that the leader's site can be lost after each step.
//!
//! [`quorum::next`](crate::policy::quorum::next) passes through a record that lists the old and the new standbys with `acks: 1`.
//! If one of them is local, an election then needs its seal. A site often fails one host after another, so the failure of a
//! standby must not lead to such a record. The count therefore rises before a local standby is added, and falls after it is removed.

use super::Home;
use crate::protocol::quorum::{Quorum, SyncStandbys};
use crate::rules::quorum::{self, Step, is_safe};
use crate::types::Name;

impl Home<'_> {
    /// Like [`quorum::next`], but avoids records that do not [survive the loss](Home::survives_loss) of the site.
    pub(crate) fn next_step(
        &self,
        current: &SyncStandbys,
        stored: &Quorum,
        wanted: &Quorum,
        has_all: &dyn Fn(&Name) -> bool,
    ) -> Option<Step> {
        let direct = quorum::next(current, stored, wanted, has_all);
        let is_harmful = matches!(&direct, Some(Step::Store(next)) if !self.survives_loss(next));
        if !is_harmful
            || !self.survives_loss(stored)
            || !self.survives_loss(wanted)
            || !is_safe(current, stored)
        {
            return direct;
        }
        let target = wanted.sync_standbys();
        let mixed = current.during_change_to(&target);
        let mut both = Quorum { acks: mixed.needed, ..stored.clone() };
        both.members.extend(wanted.members.clone());
        let with_both =
            if self.survives_loss(&both) && is_safe(&mixed, &both) { Some(Step::Store(both)) } else { None };
        match raise(current, stored, target.needed)
            .or(with_both)
            .or_else(|| self.lower(current, stored, wanted))
        {
            Some(Step::Store(next)) if next.is_backed(has_all) => Some(Step::Store(next)),
            Some(Step::Server(next)) => Some(Step::Server(next)),
            // Commits under the new setting would wait for the same WAL.
            _ if !wanted.is_backed(has_all) => None,
            Some(Step::Store(_)) | None => self.extend(current, stored, wanted, has_all).or(direct),
        }
    }

    /// Lists the new standbys at the present count. They can then stand in for a listed one that lags while the count falls.
    fn extend(
        &self,
        current: &SyncStandbys,
        stored: &Quorum,
        wanted: &Quorum,
        has_all: &dyn Fn(&Name) -> bool,
    ) -> Option<Step> {
        let mut next = stored.clone();
        next.members.extend(wanted.members.clone());
        let is_usable = self.survives_loss(&next) && is_safe(current, &next) && next.is_backed(has_all);
        if next != *stored && is_usable { Some(Step::Store(next)) } else { None }
    }

    /// The next step towards the lower count of `wanted`, with those of its members that are listed already. If they are too few,
    /// all listed remote standbys stay until the count has fallen. The record changes before the local standby is removed, so that
    /// commits wait for a failed standby only between two reloads.
    fn lower(&self, current: &SyncStandbys, stored: &Quorum, wanted: &Quorum) -> Option<Step> {
        let mut goal = wanted.clone();
        goal.members.retain(|name, data_dir| stored.lists(name, *data_dir));
        if goal.members.len() < goal.acks {
            let remote = stored.members.iter().filter(|(name, _)| self.is_remote(name));
            goal.members.extend(remote.map(|(name, data_dir)| (name.clone(), *data_dir)));
        }
        if current.needed <= goal.acks || goal.members.len() < goal.acks || !self.survives_loss(&goal) {
            return None;
        }
        let narrowed = SyncStandbys { needed: current.needed, ..goal.sync_standbys() };
        let next = if is_safe(&current.during_change_to(&narrowed), &goal) {
            if *stored != goal {
                return Some(Step::Store(goal));
            }
            if *current == narrowed { goal.sync_standbys() } else { narrowed }
        } else {
            // With more local standbys than the count falls by, a commit could reach fewer remote ones than `goal` requires.
            let local = current.members.iter().filter(|name| !self.is_remote(name));
            let mut with_local = narrowed;
            with_local.members.extend(local.take(current.needed - goal.acks).cloned());
            with_local
        };
        if next != *current && is_safe(&current.during_change_to(&next), stored) {
            Some(Step::Server(next))
        } else {
            None
        }
    }
}

/// Makes commits wait for `needed` of the listed standbys, if that is more than now.
fn raise(current: &SyncStandbys, stored: &Quorum, needed: usize) -> Option<Step> {
    let raised = SyncStandbys { needed, ..stored.sync_standbys() };
    let is_possible = (current.needed + 1..=stored.members.len()).contains(&needed);
    if is_possible && is_safe(&current.during_change_to(&raised), stored) {
        Some(Step::Server(raised))
    } else {
        None
    }
}
