//! Plans with a second site, in which the cluster is demoted and promoted. They have seeds of their own, so that all other seeds keep
//! their plans.

use super::definition::Plan;
use super::fault::{FaultKind, HOSTS, PlannedFault};
use crate::world::event::{HostId, Site};
use proptest::prelude::*;

/// The first seed whose plan has a second site.
pub const STANDBY_SEEDS: u64 = 1_000_000_000_000;

/// The host that stands for the second site.
const REMOTE_SITE: HostId = HOSTS;

/// The seed with a second site that a sweep runs after `seed`. One in eight has one.
pub fn standby_seed(seed: u64) -> Option<u64> {
    (seed < STANDBY_SEEDS && seed % 8 == 7).then_some(STANDBY_SEEDS + seed / 8)
}

impl Plan {
    /// Whether a fault of the plan involves the second site.
    pub(crate) fn has_remote_site(&self) -> bool {
        let remote = Site::Host(REMOTE_SITE);
        self.settings.hosts() == HOSTS
            && self.faults.iter().any(|fault| match fault.what {
                FaultKind::ModeChanged(host)
                | FaultKind::HostDies(host)
                | FaultKind::PromotedByHand(host) => host == REMOTE_SITE,
                FaultKind::LinkCut(from, to) => from == remote || to == remote,
                _ => false,
            })
    }
}

/// Adds the second site to the plans of `base`.
pub(super) fn with_remote_site(
    base: impl Strategy<Value = Plan>,
    length_ms: u64,
) -> impl Strategy<Value = Plan> {
    let kind = prop_oneof![
        5 => Just(FaultKind::ModeChanged(REMOTE_SITE)),
        3 => Just(FaultKind::PromotedByHand(REMOTE_SITE)),
        1 => Just(FaultKind::HostDies(REMOTE_SITE)),
        2 => Just(FaultKind::LinkCut(Site::Store, Site::Host(REMOTE_SITE))),
        2 => (0..HOSTS).prop_map(|host| FaultKind::LinkCut(Site::Host(REMOTE_SITE), Site::Host(host))),
    ];
    let fault = (5_000..length_ms, 1_000..60_000u64, kind);
    let faults = prop::collection::vec(
        fault.prop_map(|(at_ms, for_ms, what)| PlannedFault { at_ms, for_ms, what }),
        4..16,
    );
    (base, faults, any::<bool>()).prop_map(|(mut plan, faults, starts_as_standby)| {
        // A store rollback also reverts the configuration, which the world does not model. A standby cluster cannot tell a manual
        // promotion from one at the other site.
        plan.faults.retain(|fault| {
            !matches!(
                fault.what,
                FaultKind::StoreWiped | FaultKind::StoreRestored | FaultKind::PromotedByHand(_)
            )
        });
        let first = PlannedFault { at_ms: 0, for_ms: 0, what: FaultKind::ModeChanged(REMOTE_SITE) };
        plan.faults.extend(starts_as_standby.then_some(first).into_iter().chain(faults));
        plan
    })
}
