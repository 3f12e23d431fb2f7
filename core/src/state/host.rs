//! The last measurements of the host.

use crate::protocol::conditions::{Conditions, Finding, Level, LocalAddress, Standbys};
use crate::rules::address::{Reachability, Verdict};
use crate::rules::disk_space::FullDisk;
use crate::types::{Epoch, Fitness, Position, Time};
use alloc::boxed::Box;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct Host {
    conditions: Conditions,
    full: FullDisk,
    /// Set while the address at which PostgreSQL is reached is missing.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Option::is_none"))]
    missing_address: Option<MissingAddress>,
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "core::ops::Not::not"))]
    storage_fails: bool,
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Option::is_none"))]
    findings: Option<Box<Findings>>,
}

/// The last [`Finding`] of each kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(default))]
pub(crate) struct Findings {
    pub commit_free_wal: Option<(Position, Position)>,
    pub archived_timeline: Epoch,
    pub is_demotion_pending: bool,
    pub is_other_site_promoted: bool,
    pub fitness: Fitness,
    pub holds_clients: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
struct MissingAddress {
    reachability: Reachability,
    verdict: Verdict,
    has_successor: bool,
}

impl Host {
    pub(crate) fn findings(&self) -> Findings {
        self.findings.as_deref().copied().unwrap_or_default()
    }

    pub(crate) fn note_finding(&mut self, finding: Finding) {
        let findings = self.findings.get_or_insert_default();
        match finding {
            Finding::CommitFreeWal(from, end) => findings.commit_free_wal = Some((from, end)),
            Finding::ArchivedTimeline(timeline) => findings.archived_timeline = timeline,
            Finding::DemotionPending(is_pending) => findings.is_demotion_pending = is_pending,
            Finding::OtherSitePromoted(is_promoted) => findings.is_other_site_promoted = is_promoted,
            Finding::Fitness(fitness) => findings.fitness = fitness,
            Finding::HoldsClients(holds) => findings.holds_clients = holds,
        }
    }

    pub(crate) fn conditions(&self) -> &Conditions {
        &self.conditions
    }

    pub(crate) fn set_conditions(&mut self, conditions: Conditions) {
        self.conditions = conditions;
    }

    pub(crate) fn storage_fails(&self) -> bool {
        self.storage_fails
    }

    pub(crate) fn set_storage_fails(&mut self, fails: bool) {
        self.storage_fails = fails;
    }

    pub(crate) fn observe_address(&mut self, now: Time, address: LocalAddress, standbys: Standbys) {
        let mut reachability = self.missing_address.take().map(|it| it.reachability).unwrap_or_default();
        if address != LocalAddress::Present {
            let verdict = reachability.observe(now, address, standbys);
            let has_successor = standbys != Standbys::Absent;
            self.missing_address = Some(MissingAddress { reachability, verdict, has_successor });
        }
    }

    pub(crate) fn address_verdict(&self) -> Verdict {
        self.missing_address.as_ref().map_or(Verdict::Continue, |it| it.verdict)
    }

    /// Whether the address is missing, and a standby could take over.
    pub(crate) fn may_hand_over(&self) -> bool {
        self.missing_address.as_ref().is_some_and(|it| it.has_successor)
    }

    /// See [`FullDisk::observe`].
    pub(crate) fn is_full(
        &mut self,
        now: Time,
        leads: bool,
        leader: Option<Level>,
        others: &[Level],
        acks: usize,
    ) -> bool {
        self.full.observe(now, self.conditions.space, leads, leader, others, acks)
    }
}
